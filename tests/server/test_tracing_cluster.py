"""A request produces one trace across the client, forwarding node, coordinator and replicas."""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager

import pytest
from opentelemetry import trace
from support.clusters import RawClient, delete, eventually, get, put, raw_client, running
from support.spans import Recorder, context, span_attribute

from zdynamo import AsyncClient, Client, Delete
from zdynamo.errors import Unreachable
from zdynamo.protocol import codec
from zdynamo.protocol.client import Done, Found
from zdynamo.protocol.keyspace import partition_of
from zdynamo.protocol.peer import FetchReplica, Frame
from zdynamo.testkit.cluster import InProcessCluster

STORE = ("zdynamo.replica.store", [])
FETCH = ("zdynamo.replica.fetch", [])


@pytest.fixture
def recorder() -> Recorder:
    return Recorder()


@contextmanager
def cluster_of(recorder: Recorder, nodes: int = 3) -> Iterator[InProcessCluster]:
    with running(nodes, spans=recorder.provider) as cluster:
        with raw_client(cluster, "a") as first:
            assert isinstance(first.ask(put(b"first", trace=context(sampled=False))), Done)
        assert recorder.spans == []
        yield cluster


@contextmanager
def client_of(cluster: InProcessCluster, recorder: Recorder) -> Iterator[Client]:
    with Client(*cluster.addresses, context=cluster.context, tracing=recorder.provider) as client:
        client.topology()
        yield client


def not_owned_by(cluster: InProcessCluster, name: str) -> bytes:
    """Return a key that the node does not own."""
    with raw_client(cluster, name) as client:
        topology = client.topology()
    assert topology
    me = topology.answered_by
    count = topology.constants.partitions
    return next(
        key
        for key in (f"key/{number}".encode() for number in range(1_000))
        if me not in topology.owners[partition_of(b"default", key, count)]
    )


@pytest.mark.slow
def test_a_put_is_one_trace_of_client_coordinator_and_replicas(recorder: Recorder) -> None:
    with cluster_of(recorder) as cluster, client_of(cluster, recorder) as client:
        client.put("key", b"value")

        whole = [("zdynamo.client.put", [("zdynamo.put", [STORE, STORE])])]
        eventually(lambda: recorder.trees() == whole)
        coordinator = recorder.named("zdynamo.put")[0]
        replicas = recorder.named("zdynamo.replica.store")
        assert sorted(
            [span_attribute(coordinator, "node"), *(span_attribute(replica, "node") for replica in replicas)]
        ) == ["a", "b", "c"]
        assert [span_attribute(span, "outcome") for span in recorder.spans] == ["done", "done", "stored", "stored"]
        assert len({span_attribute(span, "key_hash") for span in recorder.spans}) == 1
        assert (span_attribute(coordinator, "bucket"), span_attribute(coordinator, "attempt")) == ("default", 1)
        assert not any("key" in str(dict(span.attributes or {}).values()) for span in recorder.spans)


@pytest.mark.slow
def test_a_client_span_is_a_child_of_the_current_span(recorder: Recorder) -> None:
    with cluster_of(recorder) as cluster, client_of(cluster, recorder) as client:
        with trace.get_tracer("test", tracer_provider=recorder.provider).start_as_current_span("order"):
            client.put("key", b"value")
            client.get("key")

        eventually(lambda: len(recorder.spans) == 9)
        put_tree = ("zdynamo.client.put", [("zdynamo.put", [STORE, STORE])])
        get_tree = ("zdynamo.client.get", [("zdynamo.get", [FETCH, FETCH])])
        assert recorder.trees() == [("order", [get_tree, put_tree])]


@pytest.mark.slow
def test_async_calls_are_traced(recorder: Recorder) -> None:
    async def work(cluster: InProcessCluster) -> None:
        async with AsyncClient(*cluster.addresses, context=cluster.context, tracing=recorder.provider) as client:
            await client.put("key", b"value")

    with cluster_of(recorder) as cluster:
        asyncio.run(work(cluster))

        eventually(lambda: recorder.trees() == [("zdynamo.client.put", [("zdynamo.put", [STORE, STORE])])])


@pytest.mark.slow
def test_a_batch_is_one_trace(recorder: Recorder) -> None:
    with cluster_of(recorder) as cluster, client_of(cluster, recorder) as client:
        client.put_many({"a": 1, "b": 2})

        below = ("zdynamo.put", [STORE, STORE])
        eventually(lambda: recorder.trees() == [("zdynamo.client.many", [below, below])])


@pytest.mark.slow
def test_a_transaction_has_a_span_without_its_keys(recorder: Recorder) -> None:
    with cluster_of(recorder) as cluster, client_of(cluster, recorder) as client:
        client.create_bucket("bank", consistency="linearizable")

        client.transact([Delete("alice"), Delete("bob")], bucket="bank")

        [span] = recorder.named("zdynamo.client.transact")
        assert dict(span.attributes or {}) == {
            "zdynamo.bucket": "bank",
            "zdynamo.requests": 2,
            "zdynamo.outcome": "done",
        }


@pytest.mark.slow
def test_a_delete_reads_and_writes_in_one_trace(recorder: Recorder) -> None:
    with cluster_of(recorder) as cluster, raw_client(cluster, "a") as client:
        topology = client.topology()
        key = next(  # Another node would forward the delete to the first owner.
            key
            for key in (b"%d" % number for number in range(1_000))
            if topology.owners[partition_of(b"default", key, topology.constants.partitions)][0] == topology.answered_by
        )
        client.ask(put(key, trace=context(sampled=False)))

        client.ask(delete(key, trace=context()))

        eventually(lambda: recorder.trees() == [("zdynamo.delete", [FETCH, FETCH, STORE, STORE])])


@pytest.mark.slow
def test_the_trace_of_a_forwarded_request_shows_both_nodes(recorder: Recorder) -> None:
    with cluster_of(recorder, 4) as cluster:
        non_owner = "d"
        key = not_owned_by(cluster, non_owner)
        with raw_client(cluster, non_owner) as client:
            assert isinstance(client.ask(put(key, trace=context(trace_id=7, span_id=8))), Done)

        eventually(lambda: recorder.trees() == [("zdynamo.put", [("zdynamo.put", [STORE, STORE])])])
        handed_on, coordinated = recorder.named("zdynamo.put")
        assert handed_on.parent and (handed_on.context.trace_id, handed_on.parent.span_id) == (7, 8)
        assert span_attribute(handed_on, "node") == "d" != span_attribute(coordinated, "node")


@pytest.mark.slow
def test_requests_without_a_trace_are_sampled_at_their_coordinator(recorder: Recorder) -> None:
    with running(spans=recorder.provider, sample_ratio=1.0) as cluster, raw_client(cluster, "b") as client:
        client.ask(put(b"key"))

        eventually(lambda: ("zdynamo.put", [STORE, STORE]) in recorder.trees())
        before = len(recorder.spans)
        client.ask(get(b"key", trace=context(sampled=False)))
        assert len(recorder.spans) == before


@pytest.mark.slow
def test_a_malformed_trace_context_is_ignored(recorder: Recorder) -> None:
    with cluster_of(recorder) as cluster, raw_client(cluster, "a") as client:
        for malformed in (b"\0", bytes(25), b"\1" * 24, b"\1" * 26, b"\1" * 4_000):
            assert isinstance(client.ask(put(b"key", trace=malformed)), Done)
            assert isinstance(client.ask(get(b"key", trace=malformed)), Found)

            assert recorder.spans == [], malformed


@pytest.mark.slow
def test_the_span_of_an_unanswered_request_ends_at_its_deadline(recorder: Recorder) -> None:
    fetch = FetchReplica(5, 100, 1, b"\0\1\7defaultkey")
    foreign_frame = Frame("another cluster", "non_member", 1, "a", 1, (fetch,), ((5, context()),))

    with (
        cluster_of(recorder) as cluster,
        RawClient(cluster.context, cluster.address("a").replace("client", "peer")) as non_member,
    ):
        non_member.send_raw(codec.encode(foreign_frame))

        eventually(lambda: [span_attribute(span, "outcome") for span in recorder.spans] == ["unanswered"])


@pytest.mark.slow
def test_a_cluster_without_tracing_serves_tracing_clients(recorder: Recorder) -> None:
    with running() as cluster, client_of(cluster, recorder) as client:
        client.put("key", 1)

        assert client.get("key").value == 1
        assert recorder.trees() == [("zdynamo.client.put", []), ("zdynamo.client.get", [])]


@pytest.mark.slow
def test_the_span_of_a_failed_call_records_the_error(recorder: Recorder) -> None:
    with Client("127.0.0.1:9", tracing=recorder.provider) as client, pytest.raises(Unreachable):
        client.get("key")

    failed = recorder.named("zdynamo.client.get")[0]
    assert span_attribute(failed, "outcome") == "unreachable"
    assert not failed.status.is_ok
