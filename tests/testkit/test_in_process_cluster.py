"""The in-process cluster of the test kit: formation, restarts and membership changes."""

import asyncio
import re
from collections import Counter
from collections.abc import Callable

import pytest
from support.clusters import eventually

from zdynamo.errors import RequestError
from zdynamo.testkit.cluster import InProcessCluster, NotReady

Factory = Callable[..., InProcessCluster]


@pytest.mark.slow
@pytest.mark.zdynamo(n=3, w=2)
def test_acknowledged_writes_survive_stopping_or_killing_every_node(
    zdynamo_cluster: InProcessCluster,
) -> None:
    db = zdynamo_cluster.client()
    for number in range(50):
        db.put(f"k{number}", number)

    zdynamo_cluster.stop("a")
    zdynamo_cluster.kill("b")
    zdynamo_cluster.kill("c")
    with pytest.raises(RequestError):
        db.get("k0", deadline_ms=100)
    for name in "abc":
        zdynamo_cluster.start(name)
    zdynamo_cluster.wait_until_ready()

    assert [db.get(f"k{number}", r=3).value for number in range(50)] == list(range(50))


@pytest.mark.slow
@pytest.mark.zdynamo(nodes=5, sloppy=True)
def test_sloppy_requests_succeed_right_after_two_of_five_nodes_are_killed(zdynamo_cluster: InProcessCluster) -> None:
    db = zdynamo_cluster.client()
    db.put("k", "before")

    zdynamo_cluster.kill("a")
    zdynamo_cluster.kill("b")
    for number in range(300):
        db.put(f"k{number}", number)

    assert [db.get(f"k{number}").value for number in range(300)] == list(range(300))


@pytest.mark.slow
def test_a_wiped_node_has_recovered_when_the_cluster_is_ready(zdynamo_cluster: InProcessCluster) -> None:
    db = zdynamo_cluster.client()
    for number in range(50):
        db.put(f"k{number}", number, w=3)

    zdynamo_cluster.kill("c")
    zdynamo_cluster.start("c", empty=True)
    zdynamo_cluster.wait_until_ready()
    zdynamo_cluster.kill("a")
    zdynamo_cluster.kill("b")
    alone = zdynamo_cluster.client("c")

    assert [alone.get(f"k{number}", r=1).value for number in range(50)] == list(range(50))


@pytest.mark.slow
def test_existing_clients_use_a_restarted_node(zdynamo_cluster: InProcessCluster) -> None:
    only_a = zdynamo_cluster.client("a")
    only_a.put("k", "v")

    for name in "abc":
        zdynamo_cluster.kill(name)
        zdynamo_cluster.start(name)
    zdynamo_cluster.wait_until_ready()

    assert only_a.get("k").value == "v"
    assert only_a.node_status(zdynamo_cluster.address("b")).name == "b"


@pytest.mark.slow
def test_an_unsent_write_is_not_applied_when_the_node_returns(
    zdynamo_cluster_factory: Factory,
) -> None:
    with zdynamo_cluster_factory(nodes=1) as cluster:
        db = cluster.client(deadline_ms=200)
        db.put("k", "before", deadline_ms=5_000)
        cluster.stop("a")

        with pytest.raises(RequestError):
            db.put("k", "while it is down")
        with pytest.raises(RequestError):
            cluster.client(deadline_ms=200).put("k", "by a client that has never reached it")
        cluster.start("a")
        cluster.wait_until_ready()

        assert db.get("k", deadline_ms=5_000).siblings == ["before"]


@pytest.mark.slow
def test_an_added_node_owns_its_share_when_the_cluster_is_ready(
    zdynamo_cluster: InProcessCluster,
) -> None:
    db = zdynamo_cluster.client()
    db.put_many({f"k{number}": number for number in range(50)})

    zdynamo_cluster.join("d")
    zdynamo_cluster.wait_until_ready()

    topology = db.topology()
    owned = Counter(owner for owners in topology.owners for owner in owners)
    assert zdynamo_cluster.names == ("a", "b", "c", "d")
    assert {member.record.name: owned[member.record.id] for member in topology.members} == dict.fromkeys("abcd", 12)
    assert [zdynamo_cluster.client("d").get(f"k{number}", r=3).value for number in range(50)] == list(range(50))


@pytest.mark.slow
def test_data_survives_leave_remove_and_replace(
    zdynamo_cluster_factory: Factory,
) -> None:
    with zdynamo_cluster_factory(nodes=5) as cluster:
        db = cluster.client()
        db.put_many({f"k{number}": number for number in range(50)})

        cluster.leave("a")
        cluster.kill("b")
        cluster.remove("b")
        cluster.wait_until_ready()
        cluster.kill("c")
        cluster.replace("c", by="f")
        cluster.wait_until_ready()

        assert cluster.names == ("d", "e", "f")
        assert {member.record.name for member in db.members()} == set("def")
        for name in cluster.names:
            assert [cluster.client(name).get(f"k{number}", r=3).value for number in range(50)] == list(range(50))


@pytest.mark.slow
def test_a_cluster_stops_while_a_node_is_leaving(zdynamo_cluster_factory: Factory) -> None:
    with zdynamo_cluster_factory(nodes=2) as cluster:
        cluster.leave("b", fewer_copies=True)

    assert cluster.context.closed


@pytest.mark.slow
def test_stopping_a_node_that_has_just_left_is_no_error(zdynamo_cluster_factory: Factory) -> None:
    with zdynamo_cluster_factory(nodes=2) as cluster:
        cluster.leave("b", fewer_copies=True)
        eventually(lambda: not all(thread.is_alive() for thread in cluster._servers["b"]._threads))

        cluster.stop("b")

        assert cluster.client("a").put("key", "value")


@pytest.mark.slow
def test_a_wait_that_times_out_reports_the_unmet_condition(zdynamo_cluster: InProcessCluster) -> None:
    seen = "a sees c as alive; b sees c as alive; c sees c as alive"
    with pytest.raises(NotReady, match=rf"^timed out after 0\.05 s: {seen}$"):
        zdynamo_cluster.wait_until_down("c", within_s=0.05)

    zdynamo_cluster.stop("c")
    message = ""
    try:
        zdynamo_cluster.wait_until_ready(within_s=0)
    except NotReady as error:
        message = str(error)  # both may have noticed it before c had stopped
    assert re.fullmatch(r"|timed out after 0 s: ([ab] has not yet detected that c is down(; )?)+", message)


@pytest.mark.slow
def test_a_node_reports_that_it_waits_for_members() -> None:
    with InProcessCluster() as cluster:
        cluster.wait_until_ready()
        cluster.kill("a")
        cluster.kill("b")
        cluster.kill("c")
        cluster.start("c", empty=True)

        with pytest.raises(NotReady, match=r"c needs more members|c: this node has not joined a cluster"):
            cluster.wait_until_ready(within_s=0.1)


def test_an_invalid_node_name_is_an_error_that_lists_the_valid_names(zdynamo_cluster: InProcessCluster) -> None:
    zdynamo_cluster.stop("b")

    for call, problem in [
        (lambda: zdynamo_cluster.client("x"), r"no node x: its nodes are a, b, c"),
        (lambda: zdynamo_cluster.stop("b"), r"no node b: its nodes are a, c running"),
        (lambda: zdynamo_cluster.start("a"), r"the node a is running: stop it first"),
        (lambda: zdynamo_cluster.start("x"), r"no node x: its nodes are a, b, c"),
        (lambda: zdynamo_cluster.join("b"), r"a node named b already exists"),
        (lambda: zdynamo_cluster.leave("b"), r"no node b: its nodes are a, c running"),
        (lambda: zdynamo_cluster.remove("a"), r"the node a is running: use leave"),
        (lambda: zdynamo_cluster.replace("x", by="d"), r"no node x: its nodes are a, b, c"),
    ]:
        with pytest.raises(ValueError, match=problem):
            call()


@pytest.mark.slow
def test_an_asyncio_client_of_a_loop_that_has_ended_is_closed_with_the_cluster(
    zdynamo_cluster_factory: Factory,
) -> None:
    with zdynamo_cluster_factory() as cluster:
        db = cluster.async_client()
        asyncio.run(db.put("k", "v"))

    with pytest.raises(RequestError, match="the client is closed"):
        asyncio.run(db.get("k"))


def test_the_clients_of_the_test_kit_ignore_an_exported_token(zdynamo_cluster, zdynamo_simulation, monkeypatch):
    monkeypatch.setenv("ZDYNAMO_TOKEN", "not-a-token")

    for db in zdynamo_cluster.client(), zdynamo_simulation.client():
        db.put("key", 1)
        assert db.get("key").value == 1
