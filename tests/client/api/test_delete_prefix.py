"""Deleting all keys with a prefix or in a bucket."""

import asyncio

import pytest
from support.scripted_node import ScriptedCluster, ScriptedNode

from zdynamo import AsyncClient, Client, errors
from zdynamo.protocol.client import ClientAnswer, ClientRequest, Delete, Refused
from zdynamo.testkit.cluster import InProcessCluster
from zdynamo.testkit.simulated import SimulatedCluster


@pytest.mark.slow
def test_only_keys_with_the_prefix_are_deleted(zdynamo_simulation: SimulatedCluster) -> None:
    db = zdynamo_simulation.client()
    db.put_many({f"old/{number}": number for number in range(1_500)} | {"new/1": 1, "old": 1})
    db.put("old/1", 1, bucket="other")
    progress: list[int] = []

    gone = db.delete_prefix("old/", progress=progress.append)

    assert (gone, progress) == (1_500, [1_000, 1_500])
    assert sorted(db.keys()) == [b"new/1", b"old"]
    assert db.clear(bucket="default") == 2
    assert list(db.keys()) == []
    assert list(db.keys(bucket="other")) == [b"old/1"]


def test_an_empty_prefix_is_rejected(zdynamo_simulation: SimulatedCluster) -> None:
    with pytest.raises(errors.Refused, match="the prefix has 0 bytes"):
        zdynamo_simulation.client().delete_prefix("")


def test_after_an_error_the_same_call_deletes_the_rest() -> None:
    cluster = ScriptedCluster()
    refused = {b"k/3"}

    def answer(request: ClientRequest) -> ClientAnswer | None:
        if isinstance(request, Delete) and request.key in refused:
            return Refused(request.request, "not now")
        return cluster.answer(request)

    with ScriptedNode(cluster, answer) as node, Client(node.address) as client:
        client.put_many({f"k/{number}": number for number in range(5)})
        with pytest.raises(errors.Refused, match="not now"):
            client.delete_prefix("k/")
        refused.clear()
        assert client.delete_prefix("k/") == 1


def test_the_async_client_can_clear_a_bucket(zdynamo_cluster: InProcessCluster) -> None:
    async def clears() -> int:
        async with AsyncClient(*zdynamo_cluster.addresses, context=zdynamo_cluster.context) as client:
            await client.put_many({"a": 1, "b": 2})
            return int(await client.clear(bucket="default"))

    assert asyncio.run(clears()) == 2


def test_a_non_callable_progress_argument_is_rejected_before_deleting(
    zdynamo_simulation: SimulatedCluster,
) -> None:
    db = zdynamo_simulation.client()
    db.put("k", 1)

    with pytest.raises(TypeError, match="progress must be a function"):
        db.clear(bucket="default", progress=5)

    assert db.get("k").exists
