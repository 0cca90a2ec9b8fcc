"""Clients that know only the addresses of an in-process cluster, as in an unchanged application."""

import asyncio
import os

import pytest

from zdynamo import AsyncClient, Client
from zdynamo.errors import OutcomeUnknown, RequestError, Unreachable

EXACT = {"exact": {"consistency": "linearizable"}}


@pytest.mark.zdynamo(nodes=1)
def test_both_clients_reach_the_cluster_through_the_environment_and_need_no_close(zdynamo_cluster, monkeypatch):
    monkeypatch.setenv("ZDYNAMO_NODES", ",".join(zdynamo_cluster.addresses))
    zdynamo_cluster.lose_response()

    with pytest.raises(OutcomeUnknown):
        Client().bucket("carts").put("k", "v")

    assert asyncio.run(AsyncClient().get("k", bucket="carts")).value == "v"


@pytest.mark.slow
def test_a_client_that_outlives_a_cluster_reaches_the_next_one(zdynamo_cluster_factory):
    with zdynamo_cluster_factory(nodes=1, buckets=EXACT) as first:
        db, closed = Client(first.addresses), Client(first.addresses)
        db.bucket("exact").put("k", "first")
        lock = db.lock("job", bucket="exact")
        lock.acquire()
        closed.get("k")
        closed.close()
    with pytest.raises(Unreachable, match="no test cluster"):
        db.get("k")

    with zdynamo_cluster_factory(nodes=1, buckets=EXACT):
        assert not db.get("k", bucket="exact")
        with pytest.raises(RequestError, match="the client is closed"):
            closed.get("k")
    db.close()


@pytest.mark.slow
def test_clusters_that_are_open_together_have_their_own_addresses(zdynamo_cluster, zdynamo_cluster_factory):
    with zdynamo_cluster_factory() as other:
        Client(zdynamo_cluster.addresses).put("k", "one")
        Client(other.addresses).put("k", "other")

        assert [each.client().get("k").value for each in (zdynamo_cluster, other)] == ["one", "other"]


def test_an_address_that_no_cluster_serves_is_refused_before_anything_is_sent():
    problem = "no test cluster in this process serves inproc://nobody: use .* zdynamo_cluster, or pass .* context="

    with pytest.raises(Unreachable, match=problem) as refusal:
        Client("inproc://nobody").put("k", "v")
    with pytest.raises(Unreachable, match=problem):
        asyncio.run(AsyncClient("inproc://nobody").get("k"))

    assert not refusal.value.may_be_applied


@pytest.mark.slow
@pytest.mark.skipif(not hasattr(os, "fork"), reason="this system cannot fork")
@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
@pytest.mark.zdynamo(nodes=1)
def test_a_forked_child_is_refused(zdynamo_cluster):
    db = Client(zdynamo_cluster.addresses)
    db.put("k", "v")

    if not (child := os.fork()):
        try:
            db.get("k")
        except Unreachable:
            os._exit(0)
        finally:
            os._exit(1)

    assert os.waitpid(child, 0)[1] == 0
