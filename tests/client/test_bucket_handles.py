"""A bucket handle is its client with another default bucket."""

import asyncio
import copy
import pickle

import pytest

from zdynamo import Client
from zdynamo.errors import RequestError


@pytest.mark.zdynamo(partitions=4, buckets={"carts": {"conflict": "set"}, "exact": {"consistency": "linearizable"}})
def test_a_handle_changes_the_default_bucket_and_shares_the_connection(zdynamo_simulation):
    db = zdynamo_simulation.client()
    carts, exact = db.bucket("carts"), db.bucket("carts").bucket("exact")

    carts.set_update("ada", add=["tea"])
    carts.set_update("bob", remove=[])
    carts.put("k", 1, bucket="default")

    assert (list(carts.keys("")), list(db.keys(prefix=""))) == ([b"ada"], [b"k"])
    assert carts.watch("ada").next().value == db.get("ada", bucket="carts").value == ["tea"]
    with exact.lock("job", owner="ada"):
        assert db.lock_holder("job", bucket="exact").owner == "ada"
    with pytest.raises(TypeError, match="name it with bucket="):
        db.clear()
    assert carts.clear() == 1
    db.close()
    with pytest.raises(RequestError, match="closed"):
        carts.get("ada")


@pytest.mark.zdynamo(nodes=1, partitions=4)
def test_a_handle_keeps_its_client_open_and_does_not_close_it_when_it_is_dropped(zdynamo_cluster):
    notes = Client(*zdynamo_cluster.addresses, context=zdynamo_cluster.context).bucket("notes")
    notes.bucket("dropped")

    async def read():
        async with zdynamo_cluster.async_client("a") as db:
            return [key async for key in db.bucket("notes").keys(prefix="")]

    with notes, copy.copy(notes) as copied:
        notes.put("k", 1)
        assert (copied.get("k").value, asyncio.run(read())) == (1, [b"k"])


def test_a_pickled_handle_keeps_its_bucket():
    with pytest.raises(TypeError, match="must be a str"):
        Client("127.0.0.1:7400").bucket(None)

    assert pickle.loads(pickle.dumps(Client("127.0.0.1:7400").bucket("notes")))._bucket == "notes"


def test_the_repr_shows_only_the_addresses_and_the_bucket():
    handle = Client("127.0.0.1:7400,127.0.0.1:7410", token="none").bucket("notes")

    assert repr(handle) == "<Client addresses=['127.0.0.1:7400', '127.0.0.1:7410'] bucket='notes'>"
