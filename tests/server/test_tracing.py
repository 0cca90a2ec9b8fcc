"""The lifecycle of a node's spans, and trace context propagation to peers."""

from collections.abc import Iterator

import pytest
from support.clusters import delete, get, put
from support.spans import Recorder, context, span_attribute

from zdynamo.core.events import Reply, Send
from zdynamo.protocol.client import (
    Absent,
    ClientRequest,
    Done,
    Get,
    GetKeys,
    KeysServed,
    Modified,
    Modify,
    Mutate,
    Mutated,
    QuorumNotMet,
    RepairProgress,
    Vote,
)
from zdynamo.protocol.keyspace import storage_key
from zdynamo.protocol.peer import (
    FetchReplica,
    Forward,
    Forwarded,
    Frame,
    Ping,
    ReplicaFetched,
    ReplicaRefused,
    ReplicaStored,
    StoreHint,
    StoreReplica,
)
from zdynamo.protocol.traces import is_sampled, packed
from zdynamo.server.tracing import EXPIRY_INTERVAL_MS, OPEN_MAX, RequestKey, Tracer

CLIENT = b"client"
KEY = storage_key(b"default", b"key", 16, grouped=())
FETCH = FetchReplica(5, 1_000, (), KEY)


class TracerHarness:
    """A tracer for which the test maps operations to client requests."""

    def __init__(self, *, sample_ratio: float = 0.0, drawn: float = 0.5) -> None:
        self.recorder = Recorder()
        self.serves: dict[int, RequestKey] = {}
        self.tracer = Tracer(
            self.recorder.provider,
            node="a",
            sample_ratio=sample_ratio,
            random=lambda: drawn,
            request_of=self.serves.get,
        )

    def frame(self, *messages: object, traces: tuple[tuple[int, bytes], ...]) -> Frame:
        return Frame("cl", "b", 1, "a", 1, messages, traces)  # type: ignore[arg-type]

    @property
    def outcomes(self) -> list[tuple[str, object]]:
        return [(span.name, span_attribute(span, "outcome")) for span in self.recorder.spans]


@pytest.fixture
def traced() -> Iterator[TracerHarness]:
    traced = TracerHarness()
    yield traced
    traced.tracer.close()


def test_messages_of_a_traced_request_carry_its_span_context(traced: TracerHarness) -> None:
    request = get(b"key", trace=context())
    traced.tracer.on_requests(CLIENT, [request], 0)
    traced.serves[5] = (CLIENT, request.request)

    traces = traced.tracer.on_effects([Send("b", FETCH), Reply(CLIENT, Done(request.request, b""))])
    frame = traced.tracer.attach(traced.frame(Ping(5), FETCH, ReplicaStored(5), traces=()), traces)

    span = traced.recorder.spans[0]
    assert span.parent and (span.parent.trace_id, span.parent.span_id) == (0xABC, 0xDEF)
    assert frame.traces == ((5, packed(span.context.trace_id, span.context.span_id, 1)),)


def test_the_span_of_a_direct_read_has_the_outcome_of_its_vote(traced: TracerHarness) -> None:
    request = get(b"key", trace=context())
    traced.tracer.on_requests(CLIENT, [request], 0)

    traced.tracer.on_effects([Reply(CLIENT, Vote(request.request, "a", (), Absent(request.request, b"")))])

    assert traced.outcomes == [("zdynamo.get", "absent")]


def test_an_atomic_operation_has_a_span(traced: TracerHarness) -> None:
    request = Mutate(bytes(16), "", 1_000, "stock", b"key", "increment", by=1, trace=context())
    traced.tracer.on_requests(CLIENT, [request], 0)

    traced.tracer.on_effects([Reply(CLIENT, Mutated(request.request, 7, 1))])

    assert traced.outcomes == [("zdynamo.mutate", "done")]


def test_a_chunk_has_one_span_with_the_outcome_of_its_first_failed_key(traced: TracerHarness) -> None:
    request = GetKeys(bytes(16), "", 1_000, "carts", (b"a", b"b"), trace=context())
    traced.tracer.on_requests(CLIENT, [request], 0)

    traced.tracer.on_effects([Reply(CLIENT, KeysServed(request.request, (None, QuorumNotMet(bytes(16), 2, 1))))])

    assert traced.outcomes == [("zdynamo.get_keys", "quorum_not_met")]


def test_an_update_of_a_counter_has_a_span(traced: TracerHarness) -> None:
    request = Modify(bytes(16), "", 1_000, "views", b"key", "counter", amount=1, w=2, trace=context())
    traced.tracer.on_requests(CLIENT, [request], 0)

    traced.tracer.on_effects([Reply(CLIENT, Modified(request.request, 1))])

    assert traced.outcomes == [("zdynamo.modify", "done")]


def test_a_sampled_request_is_marked_so_that_it_is_not_batched() -> None:
    """A batched request has no separate message to carry its context."""
    below, above = TracerHarness(sample_ratio=0.5, drawn=0.49), TracerHarness(sample_ratio=0.5, drawn=0.5)
    request = get(b"key")
    drawn: list[ClientRequest] = [request]
    others: list[ClientRequest] = [request]

    below.tracer.on_requests(CLIENT, drawn, 0)
    above.tracer.on_requests(CLIENT, others, 0)
    below.tracer.close()

    assert is_sampled(drawn[0].trace) and others == [request]  # type: ignore[union-attr]


def test_messages_of_untraced_requests_carry_no_context(traced: TracerHarness) -> None:
    traced.tracer.on_requests(CLIENT, [get(b"key", trace=context())], 0)
    traced.serves[5] = (CLIENT, b"another request!")
    frame = traced.frame(FETCH, traces=())

    assert traced.tracer.attach(frame, traced.tracer.on_effects([Send("b", FETCH)])) is frame


def test_a_span_records_the_request_and_its_outcome(traced: TracerHarness) -> None:
    removed = delete(b"key", trace=context(), attempt=2, r=1, w=3)

    traced.tracer.on_requests(CLIENT, [removed], 0)
    traced.tracer.on_effects([Reply(CLIENT, QuorumNotMet(removed.request, 3, 1))])

    span = traced.recorder.named("zdynamo.delete")[0]
    assert {name.removeprefix("zdynamo."): value for name, value in (span.attributes or {}).items()} == {
        "node": "a", "bucket": "default", "key_hash": span_attribute(span, "key_hash"), "attempt": 2, "r": 1, "w": 3,
        "outcome": "quorum_not_met", "needed": 3, "got": 1,
    }  # fmt: skip
    assert not span.status.is_ok


def test_another_request_with_the_same_id_only_ends_the_span(traced: TracerHarness) -> None:
    request = get(b"key", trace=context())
    traced.tracer.on_requests(CLIENT, [request], 0)

    traced.tracer.on_effects([Reply(CLIENT, RepairProgress(request.request, 1, True, 0, 0, 0, 0, 0, ()))])

    assert len(traced.recorder.spans) == 1


def test_the_same_request_from_two_clients_has_two_spans(traced: TracerHarness) -> None:
    request = put(b"key", trace=context())
    traced.tracer.on_requests(b"one", [request], 0)
    traced.tracer.on_requests(b"other", [request], 0)

    traced.tracer.on_effects([Reply(b"one", Done(request.request, b""))])

    assert traced.outcomes == [("zdynamo.put", "done")]


@pytest.mark.parametrize(
    ("asked", "answer", "ended"),
    [
        (StoreReplica(5, 1_000, (), 0, KEY, b"r"), ReplicaStored(5), ("zdynamo.replica.store", "stored")),
        (StoreHint(5, 1_000, (), 0, KEY, b"r", ("c",)), ReplicaStored(5), ("zdynamo.replica.store_hint", "stored")),
        (FETCH, ReplicaFetched(5, True, 0, b""), ("zdynamo.replica.fetch", "fetched")),
        (FETCH, ReplicaRefused(5, "disk"), ("zdynamo.replica.fetch", "refused")),
    ],
    ids=["store", "hold", "fetch", "refused"],
)
def test_a_replica_span_ends_with_the_response(
    traced: TracerHarness, asked: object, answer: ReplicaStored, ended: tuple[str, str]
) -> None:
    traced.tracer.on_frame(traced.frame(asked, traces=((5, context()),)), 0)

    traced.tracer.on_effects([Send("c", answer), Send("b", Ping(5))])
    assert traced.outcomes == []
    traced.tracer.on_effects([Send("b", answer)])

    assert traced.outcomes == [ended]


def test_a_forwarded_request_is_a_child_of_the_forwarding_span(traced: TracerHarness) -> None:
    forwarded = get(b"key", trace=context(span_id=1))
    traced.tracer.on_frame(traced.frame(Forward(5, 1_000, 1, forwarded), traces=((5, context(span_id=2)),)), 0)
    traced.serves[9] = (("b", 5), forwarded.request)

    traces = traced.tracer.on_effects([Send("c", FetchReplica(9, 1_000, (), KEY))])
    traced.tracer.on_effects([Send("b", Forwarded(5, Done(forwarded.request, b"")))])

    span = traced.recorder.spans[0]
    assert span.parent and span.parent.span_id == 2
    assert traces[9][16:24] == span.context.span_id.to_bytes(8, "big")


@pytest.mark.parametrize(
    "traces",
    [((5, b""),), ((5, bytes(25)),), ((5, b"\1" * 26),), ((5, context(sampled=False)),), ((6, context()),)],
    ids=["empty", "zeros", "long", "not sampled", "of another"],
)
def test_unusable_contexts_open_no_span(traced: TracerHarness, traces: tuple[tuple[int, bytes], ...]) -> None:
    traced.tracer.on_frame(traced.frame(FETCH, traces=traces), 0)
    traced.tracer.close()

    assert traced.outcomes == []


def test_a_fraction_of_untraced_requests_is_sampled() -> None:
    below, above = TracerHarness(sample_ratio=0.5, drawn=0.49), TracerHarness(sample_ratio=0.5, drawn=0.5)

    for traced in (below, above):
        traced.tracer.on_requests(CLIENT, [get(b"key"), get(b"key", trace=context(sampled=False))], 0)
        traced.tracer.close()

    assert [span.parent for span in below.recorder.spans] == [None]
    assert above.recorder.spans == []


def test_the_span_of_an_unanswered_request_ends_at_its_deadline(traced: TracerHarness) -> None:
    traced.tracer.on_requests(CLIENT, [get(b"key", trace=context(), deadline_ms=1_500)], 0)
    traced.tracer.on_frame(traced.frame(FETCH, traces=((5, context()),)), 0)

    traced.tracer.expire(EXPIRY_INTERVAL_MS)
    assert traced.outcomes == [("zdynamo.replica.fetch", "unanswered")]
    traced.tracer.expire(2 * EXPIRY_INTERVAL_MS)

    assert ("zdynamo.get", "unanswered") in traced.outcomes


def test_span_lifetime_is_bounded_regardless_of_the_deadline(traced: TracerHarness) -> None:
    traced.tracer.on_requests(CLIENT, [get(b"key", trace=context(), deadline_ms=2**62)], 0)

    traced.tracer.expire(60_000)

    assert traced.outcomes == [("zdynamo.get", "unanswered")]


@pytest.mark.slow
def test_open_spans_are_bounded(traced: TracerHarness) -> None:
    requests: list[Get] = [get(b"key", trace=context()) for _ in range(OPEN_MAX + 10)]

    traced.tracer.on_requests(CLIENT, requests, 0)
    traced.tracer.on_frame(traced.frame(FETCH, traces=((5, context()),)), 0)
    traced.tracer.close()

    assert len(traced.recorder.spans) == OPEN_MAX


def test_a_repeated_request_replaces_the_first_span(traced: TracerHarness) -> None:
    request = get(b"key", trace=context())

    traced.tracer.on_requests(CLIENT, [request, request], 0)
    traced.tracer.on_effects([Reply(CLIENT, Done(request.request, b""))])

    assert sorted(traced.outcomes) == [("zdynamo.get", "done"), ("zdynamo.get", "unanswered")]


def test_the_opentelemetry_environment_variable_disables_tracing(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setenv("OTEL_SDK_DISABLED", "true")
    traced = TracerHarness(sample_ratio=1.0)
    request = get(b"key", trace=context())
    traced.serves[5] = (CLIENT, request.request)

    traced.tracer.on_requests(CLIENT, [request], 0)

    assert not traced.tracer.on_effects([Send("b", FETCH)])


def test_requests_are_traced_again_once_open_spans_have_ended(traced: TracerHarness, monkeypatch) -> None:
    monkeypatch.setattr("zdynamo.server.tracing.OPEN_MAX", 2)

    for _ in range(2):
        requests = [get(b"key", trace=context()) for _ in range(3)]
        traced.tracer.on_requests(CLIENT, requests, 0)
        traced.tracer.on_effects([Reply(CLIENT, Done(each.request, b"")) for each in requests])

    assert traced.outcomes == [("zdynamo.get", "done")] * 4
