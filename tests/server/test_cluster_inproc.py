"""In-process clusters with real threads and sockets form and serve requests."""

from collections.abc import Iterator

import pytest
from support.clusters import (
    delete,
    eventually,
    get,
    leak_checked_context,
    new_request,
    put,
    raw_client,
    running,
    standalone_node,
)
from support.deadlines import growing_deadline, require_in_time

from zdynamo.protocol.client import (
    Absent,
    DescribeCluster,
    Done,
    Found,
    OutcomeUnknown,
    Overloaded,
    QuorumNotMet,
    Refused,
)
from zdynamo.testkit.cluster import InProcessCluster
from zdynamo.testkit.shape import Shape


def values_of(answer: object) -> list[bytes]:
    assert isinstance(answer, Found)
    return [sibling.value for sibling in answer.siblings]


@pytest.fixture(scope="module")
def cluster() -> Iterator[InProcessCluster]:
    """Yield a shared cluster. Tests must use distinct keys and leave all nodes running."""
    with running() as cluster:
        yield cluster


@pytest.mark.slow
def test_all_nodes_serve_all_keys_and_agree_on_the_member_table() -> None:
    with running(5) as cluster:
        clients = {name: raw_client(cluster, name) for name in cluster.names}

        for name, client in clients.items():
            for number in range(20):
                assert isinstance(client.ask(put(b"%s-%d" % (name.encode(), number), name.encode())), Done)

        for client in clients.values():
            for name in clients:
                for number in range(20):
                    key = b"%s-%d" % (name.encode(), number)
                    assert values_of(client.ask(get(key))) == [name.encode()]
        seen = [client.topology() for client in clients.values()]
        assert len({(each.table_digest, each.layout, each.owners) for each in seen if each}) == 1
        for client in clients.values():
            client.close()


@pytest.mark.slow
def test_a_node_reports_request_and_turn_latencies() -> None:
    with running() as cluster, raw_client(cluster, "a") as a, raw_client(cluster, "b") as b:
        for number in range(20):
            a.ask(put(b"%d" % number))
        a.ask(get(b"0"))
        a.ask(get(b"none"))

        described, other = a.description(), b.description()

        statistics, of_other = described.statistics, other.statistics
        served = {requests.kind: requests for requests in statistics.requests}
        assert served["put"].outcomes == {"done": 20}
        assert served["get"].outcomes == {"found": 1, "absent": 1}
        assert sum(served["put"].durations.counts) == 20
        assert 20 * 20 < served["put"].durations.sum_us < 20 * 5_000_000
        assert not any(requests.outcomes for requests in of_other.requests)
        assert sum(statistics.turns.counts) > 22
        assert statistics.turns.sum_us < described.uptime_ms * 1000
        assert statistics.digests == of_other.digests
        assert statistics.store.keys >= 20
        assert described.counters["requests.taken"] >= 22


def test_a_key_deleted_on_one_node_is_absent_on_all(cluster: InProcessCluster) -> None:
    with raw_client(cluster, "a") as a, raw_client(cluster, "b") as b, raw_client(cluster, "c") as c:
        assert isinstance(a.ask(put(b"deleted")), Done)

        deleted = b.ask(delete(b"deleted"))
        again = c.ask(delete(b"deleted"))

        assert isinstance(deleted, Done)
        assert deleted.changed
        assert isinstance(again, Done)
        assert not again.changed
        assert [type(client.ask(get(b"deleted", r=3))) for client in (a, b, c)] == [Absent] * 3


def test_puts_without_a_context_through_different_nodes_in_a_row_leave_one_value(cluster: InProcessCluster) -> None:
    clients = [raw_client(cluster, name) for name in "abc"]

    for number in range(60):
        assert isinstance(clients[number % 3].ask(put(b"in a row", b"%d" % number)), Done)

    assert [values_of(client.ask(get(b"in a row"))) for client in clients] == [[b"59"]] * 3
    for client in clients:
        client.close()


def test_puts_with_a_context_read_before_a_concurrent_one_leave_both(cluster: InProcessCluster) -> None:
    with raw_client(cluster, "a") as client:
        client.ask(put(b"read before", b"old"))
        found = client.ask(get(b"read before"))
        assert isinstance(found, Found)

        client.ask(put(b"read before", b"one", context=found.context))
        client.ask(put(b"read before", b"two", context=found.context))

        both = client.ask(get(b"read before"))
        assert sorted(values_of(both)) == [b"one", b"two"]
        assert isinstance(both, Found)
        client.ask(put(b"read before", b"merged", context=both.context))
        assert values_of(client.ask(get(b"read before"))) == [b"merged"]


@pytest.mark.slow
def test_pipelining_clients_get_exactly_one_response_per_request(cluster: InProcessCluster) -> None:
    clients = [raw_client(cluster, "abc"[number % 3]) for number in range(12)]
    requests = [[put(b"%d-%d" % (who, number), b"x" * 100) for number in range(100)] for who in range(12)]

    for client, batch in zip(clients, requests, strict=True):
        for request in batch:
            client.send(request)
    answers = [client.responses_to(batch) for client, batch in zip(clients, requests, strict=True)]

    kinds = {type(answer) for each in answers for several in each.values() for answer in several}
    assert [len(each) for each in answers] == [100] * 12
    assert kinds == {Done}
    assert all(client.receive(0.05) == [] for client in clients)
    for client in clients:
        client.close()


def test_many_requests_in_one_frame_are_all_answered(cluster: InProcessCluster) -> None:
    with raw_client(cluster, "b") as client:
        puts = [put(b"%d" % number) for number in range(500)]
        client.send(*puts)
        done = client.responses_to(puts)
        gets = [get(b"%d" % number) for number in range(500)]
        client.send(*gets)
        found = client.responses_to(gets)

        assert {type(answer) for answers in done.values() for answer in answers} == {Done}
        assert {type(answer) for answers in found.values() for answer in answers} == {Found}
        assert (len(done), len(found)) == (500, 500)


@pytest.mark.slow
def test_puts_and_gets_succeed_with_one_of_three_nodes_stopped() -> None:
    with running() as cluster, raw_client(cluster, "a") as client:
        client.ask(put(b"before"))
        cluster.stop("c")

        at_once = [client.ask(put(b"%d" % number)) for number in range(50)]
        cluster.wait_until_down("c")
        later = [client.ask(put(b"later-%d" % number)) for number in range(50)]
        found = [client.ask(get(b"%d" % number)) for number in range(50)]

        assert {type(answer) for answer in at_once + later} == {Done}
        assert {type(answer) for answer in found} == {Found}


@pytest.mark.slow
def test_quorum_not_met_names_the_nodes_that_are_down() -> None:
    with running() as cluster, raw_client(cluster, "a") as client:
        client.ask(put(b"k"))
        cluster.stop("b")
        cluster.stop("c")
        cluster.wait_until_down("b")
        cluster.wait_until_down("c")

        request = put(b"k")
        not_written = client.ask(request)
        not_read = client.ask(get(b"k"))

        assert isinstance(not_written, QuorumNotMet)
        assert (not_written.needed, not_written.got) == (2, 1)
        assert {"b", "c"} <= set(not_written.reason.removeprefix("down: ").split(", "))
        assert isinstance(not_read, QuorumNotMet)
        assert (not_read.needed, not_read.got) == (2, 1)


@growing_deadline
def test_a_write_that_misses_its_quorum_by_the_deadline_has_an_unknown_outcome(deadline_ms: int = 2_000) -> None:
    with running() as cluster, raw_client(cluster, "a") as client:
        cluster.stop("b")
        cluster.stop("c")

        answers = [client.ask(put(b"%d" % number, deadline_ms=deadline_ms)) for number in range(3)]

        states = {member.state for member in client.topology().members}
        require_in_time("down" not in states, "the writes arrived: a peer is already marked down")
        assert {type(answer) for answer in answers} <= {OutcomeUnknown, QuorumNotMet}
        assert isinstance(answers[0], OutcomeUnknown)
        assert (answers[0].needed, answers[0].got) == (2, 1)


def test_a_node_over_its_request_limit_returns_overloaded_and_recovers() -> None:
    with running(limits={"requests_max": 5}) as cluster, raw_client(cluster, "a") as client:
        requests = [put(b"%d" % number) for number in range(100)]
        client.send(*requests)
        answers = client.responses_to(requests)

        kinds = [type(answers[request.request][0]) for request in requests]
        assert len(answers) == 100
        assert set(kinds) == {Done, Overloaded}
        assert isinstance(client.ask(put(b"afterwards")), Done)


def test_a_node_over_its_byte_limit_returns_overloaded() -> None:
    with running(limits={"in_flight_bytes_max": 10_000}) as cluster, raw_client(cluster, "a") as client:
        requests = [put(b"%d" % number, bytes(4_000)) for number in range(50)]
        client.send(*requests)
        answers = client.responses_to(requests)

        assert {type(several[0]) for several in answers.values()} == {Done, Overloaded}
        assert isinstance(client.ask(put(b"afterwards", bytes(4_000))), Done)


def test_large_responses_are_split_into_several_frames() -> None:
    with running(1) as cluster, raw_client(cluster, "a") as client:
        client.ask(put(b"large", bytes(300_000)))
        requests = [get(b"large") for _ in range(8)]

        client.send(*requests)
        frames = [client.receive() for _ in range(3)]

    assert [len(answers) for answers in frames] == [3, 3, 2]
    assert [answer.request for answers in frames for answer in answers] == [asked.request for asked in requests]


@pytest.fixture(scope="module")
def small_values() -> Iterator[InProcessCluster]:
    with running(limits={"value_bytes_max": 1000}) as cluster:
        yield cluster


@pytest.mark.parametrize(
    "request_",
    [
        put(b""),
        put(b"k" * 5000),
        put(b"k", w=4),
        put(b"k", w=-1),
        put(b"k", deadline_ms=0),
        put(b"k", deadline_ms=-5),
        put(b"k", bytes(1001)),
        put(b"k", context=b"not a context"),
        put(b"k", attempt=0),
        get(b"k", r=4),
        get(b"", r=1),
        delete(b"k", r=-1),
    ],
)
def test_every_node_rejects_invalid_requests_without_storing_them(
    small_values: InProcessCluster, request_: object
) -> None:
    for name in "abc":
        with raw_client(small_values, name) as client:
            refused = client.ask(request_)
            assert isinstance(refused, Refused)
            assert not refused.retry
            assert isinstance(client.ask(get(b"k")), Absent)


def test_a_client_of_another_cluster_is_refused(cluster: InProcessCluster) -> None:
    with raw_client(cluster, "a") as client:
        refused = client.ask(DescribeCluster(new_request(), "another"))

        assert isinstance(refused, Refused)
        assert "of cluster" in refused.reason


def test_a_node_that_has_not_joined_rejects_requests_with_the_reason() -> None:
    seeds = ("inproc://nobody-client",)
    with (
        leak_checked_context() as context,
        standalone_node(context, Shape(nodes=1).config("a", "inproc://a", seeds)) as client,
    ):
        refused = client.ask(put(b"k"))

    assert isinstance(refused, Refused)
    assert refused.retry
    assert "has not joined a cluster" in refused.reason


def test_a_forming_cluster_rejects_data_requests_until_enough_members_join() -> None:
    pair = Shape(nodes=2)
    with (
        leak_checked_context() as context,
        standalone_node(context, pair.config("a", "inproc://a", found=True)) as client,
    ):
        eventually(client.topology)
        refused = client.ask(put(b"k"))
        with standalone_node(context, pair.config("b", "inproc://b", ("inproc://a-client",))):
            done = eventually(lambda: isinstance(client.ask(put(b"k")), Done))

    assert isinstance(refused, Refused)
    assert "1 of 2 members" in refused.reason
    assert done


def test_a_single_node_accepts_its_first_put() -> None:
    with running(1) as cluster, raw_client(cluster, "a") as client:
        answers = [client.ask(request) for request in (get(b"k"), put(b"k", b"v"), get(b"k"))]

    assert [type(answer) for answer in answers] == [Absent, Done, Found]


@pytest.mark.slow
def test_a_node_restarted_at_its_address_is_the_same_member_and_serves() -> None:
    with running() as cluster, raw_client(cluster, "b") as b:
        b.ask(put(b"k", b"v"))
        before = b.topology()
        cluster.stop("a")
        cluster.wait_until_down("a")

        cluster.start("a", empty=True)
        cluster.wait_until_ready()

        after = b.topology()
        assert before is not None
        assert after is not None
        assert [member.record.id for member in after.members] == [member.record.id for member in before.members]
        with raw_client(cluster, "a") as a:
            assert values_of(a.ask(get(b"k"))) == [b"v"]
