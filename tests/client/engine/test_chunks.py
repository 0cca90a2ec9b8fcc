from collections import Counter

import pytest
from client.engine.test_core import GET, PUT, A, B, C, question, topology
from msgspec.structs import replace

from zdynamo.client.engine.calls import Batch
from zdynamo.client.engine.chunks import CHUNK_BYTES_MAX, PLANNED_MAX
from zdynamo.client.engine.core import ClientCore
from zdynamo.client.engine.events import Answered, Cancelled, Complete, Connected, Disconnected, Send, Tick
from zdynamo.client.engine.flow.window import WINDOW
from zdynamo.client.engine.outcomes import DeadlinePassed
from zdynamo.client.engine.routing import PIPELINING_CALLS_MIN
from zdynamo.protocol.chunks import key_requests, requests_of
from zdynamo.protocol.client import (
    KEEP_TTL,
    Absent,
    ConditionFailed,
    Delete,
    Done,
    GetKeys,
    KeysServed,
    OutcomeUnknown,
    Overloaded,
    Put,
    QuorumNotMet,
    Refused,
    WriteKeys,
)
from zdynamo.protocol.levels import OLDEST
from zdynamo.protocol.traces import NOT_SAMPLED, packed

DONE = Done(bytes(16), b"context")
DELETE = Delete(bytes(16), "", 0, "default", b"")


def many(request=PUT, count=10, **fields):
    return [replace(request, key=b"key-%d" % number, **fields) for number in range(count)]


def messages(effects):
    return [each.message for each in effects if type(each) is Send and hasattr(each.message, "bucket")]


class Scene:
    """A core that has submitted a batch to three owners, of which A is the first."""

    def __init__(self, requests=None, level=None, deadline_ms=5_000, *, is_linearizable=False):
        self.now_ms = 0
        self.core = ClientCore([A], client=b"client..", wall_ms=lambda: 1_000_000 + self.now_ms)
        known = topology(question(1), A, B, C)
        known = replace(known, level=level or known.level, latest_write_ms=0)
        for event in (Answered(A, known), *map(Connected, (A, B, C))):
            self.core.step(event, 0)
        if is_linearizable:
            self.core._routes.linearizable.add("default")
        self.batch = Batch(requests or many(), read=list, deadline_ms=deadline_ms, due_ms=deadline_ms)
        self.completions = []
        self.effects = self.step(self.batch)
        self.sent = messages(self.effects)
        self.chunk = self.sent[0]

    def step(self, event, after_ms=0):
        self.now_ms += after_ms
        effects = self.core.step(event, self.now_ms)
        self.completions += [each.outcome for each in effects if type(each) is Complete]
        return effects

    def serve(self, first, others=DONE):
        """Respond to the chunk with one result for its first key, and another for all other keys."""
        results = (first, *[others] * (len(self.chunk.keys) - 1))
        return self.step(Answered(A, KeysServed(self.chunk.request, results)), after_ms=5)


@pytest.mark.parametrize(("request_", "kind"), [(GET, GetKeys), (PUT, WriteKeys), (DELETE, WriteKeys)])
def test_a_batch_is_one_call_whose_results_return_in_the_order_of_the_requests(request_, kind):
    scene = Scene(requests := many(request_))
    [chunk] = scene.sent

    scene.step(Answered(A, KeysServed(chunk.request, tuple(Absent(chunk.request, key) for key in chunk.keys))))

    assert type(chunk) is kind
    assert [[each.context for each in outcomes] for outcomes in scene.completions] == [[each.key for each in requests]]


@pytest.mark.parametrize(
    "requests",
    [
        many(count=7),
        many(w=3),
        many(condition="absent"),
        many(ttl_ms=KEEP_TTL),
        many(trace=packed(1, 1, 1)),
        many(value=bytes(2**14 + 1)),
        many(GET, r=1),
    ],
)
def test_requests_that_a_chunk_cannot_express_are_sent_alone(requests):
    assert list(map(type, Scene(requests).sent)) == list(map(type, requests))


@pytest.mark.parametrize(
    "other", [replace(PUT, bucket="other"), replace(PUT, token=b"other"), replace(PUT, ttl_ms=5), DELETE]
)
def test_only_the_requests_with_equal_options_share_a_chunk(other):
    chunk, alone = Scene([other, *many()]).sent

    assert sorted(chunk.keys) == [each.key for each in many()]
    assert (type(alone), alone.key) == (type(other), other.key)


@pytest.mark.parametrize("request_", [PUT, DELETE])
def test_each_key_of_a_chunk_has_its_own_context(request_):
    chunk = Scene([replace(each, context=each.key) for each in many(request_)]).chunk

    assert [each.context for each in requests_of(chunk)] == list(chunk.keys)


def test_a_linearizable_chunk_may_have_a_condition_whose_failure_is_final():
    scene = Scene(many(condition="absent"), is_linearizable=True)

    effects = scene.serve(ConditionFailed(bytes(16), b"context"))

    assert (scene.chunk.condition, messages(effects)) == ("absent", [])
    assert Counter(map(type, *scene.completions)) == {ConditionFailed: 1, Done: 9}


def test_linearizable_writes_with_contexts_are_sent_alone():
    assert set(map(type, Scene(many(context=b"context"), is_linearizable=True).sent)) == {Put}


def test_a_chunk_has_the_options_that_its_keys_share():
    chunk = Scene(many(ttl_ms=7, token=b"token", trace=NOT_SAMPLED)).chunk

    assert (chunk.ttl_ms, chunk.token, chunk.trace) == (7, b"token", NOT_SAMPLED)
    assert (chunk.issued_ms, chunk.known_layout) == (1_000_000, 1)


def test_no_chunk_is_sent_below_level_7():
    assert set(map(type, Scene(level=OLDEST).sent)) == {Put}


def test_chunks_of_large_values_are_small_and_fill_the_window_like_their_keys():
    scene = Scene(many(count=1_000, value=bytes(4_096)))

    assert max(sum(map(len, chunk.values)) for chunk in scene.sent) <= CHUNK_BYTES_MAX
    assert WINDOW <= sum(len(chunk.keys) for chunk in scene.sent) < WINDOW + CHUNK_BYTES_MAX / 4_096


def test_one_chunk_leaves_most_of_the_window_to_others():
    sizes = [len(chunk.keys) for chunk in Scene(many(GET, count=3_000)).sent]

    assert max(sizes) < WINDOW / 2
    assert WINDOW <= sum(sizes) < 1.5 * WINDOW


def nodes_of(effects):
    return [each.address for each in effects if type(each) is Send and type(each.message) is WriteKeys]


def test_a_silent_node_gets_few_chunks_of_a_large_batch_of_puts():
    scene = Scene(many(count=3_000))
    waiting = [each for each in scene.effects if type(each) is Send and each.address != A]

    for send in waiting:
        served = KeysServed(send.message.request, (DONE,) * len(send.message.keys))
        effects = scene.step(Answered(send.address, served), after_ms=2)
        waiting += [each for each in effects if type(each) is Send and each.address != A]

    assert sum(len(each.message.keys) for each in waiting) > 0.75 * 3_000


@pytest.mark.parametrize("requests", [many(count=PIPELINING_CALLS_MIN - 1), many(DELETE, count=3_000)])
def test_deletes_and_small_batches_of_puts_stay_with_their_first_owner(requests):
    scene = Scene(requests)

    second = scene.step(Batch(requests[:10], read=list, deadline_ms=5_000, due_ms=5_000))

    assert set(nodes_of(scene.effects + second)) == {A}


def test_a_long_batch_gets_its_calls_gradually():
    assert Scene(many(count=PLANNED_MAX + 100)).batch.planned == PLANNED_MAX


def test_no_other_call_has_the_request_id_of_a_key():
    scene = Scene()

    [put] = messages(scene.serve(None))

    assert put.request > key_requests(scene.chunk.request, 10)[-1]


def test_a_key_that_was_not_executed_is_a_new_call():
    scene = Scene()

    [put] = messages(scene.serve(None))
    scene.step(Answered(A, refusal := Refused(put.request, "no")))

    assert (put.key, put.attempt) == (scene.chunk.keys[0], 1)
    assert [(outcomes.count(refusal), outcomes.count(DONE)) for outcomes in scene.completions] == [(1, 9)]


@pytest.mark.parametrize(
    ("failure", "attempt"), [(OutcomeUnknown(bytes(16), 2, 1), 2), (QuorumNotMet(bytes(16), 2, 1), 1)]
)
def test_a_failed_key_is_retried_with_its_request_id_and_time(failure, attempt):
    scene = Scene()

    [put] = messages(scene.serve(failure))

    assert (put.request, put.attempt) == (key_requests(scene.chunk.request, 1)[0], attempt)
    assert put.issued_ms == scene.chunk.issued_ms


def test_the_keys_of_a_lost_chunk_are_retried_as_open_attempts():
    scene = Scene()

    puts = messages(scene.step(Disconnected(A), after_ms=40))

    assert [(put.request, put.key) for put in puts] == [
        *zip(key_requests(scene.chunk.request, 10), scene.chunk.keys, strict=True)
    ]
    assert {(put.attempt, put.issued_ms, put.elapsed_ms) for put in puts} == {(2, scene.chunk.issued_ms, 40)}


def test_a_key_of_a_lost_chunk_is_never_reported_as_not_written():
    scene = Scene()

    for effect in scene.step(Disconnected(A)):
        if type(effect) is Send and type(effect.message) is Put:
            scene.step(Answered(effect.address, Refused(effect.message.request, "no")))

    assert scene.completions == [[DeadlinePassed(5_000, attempts=2, last="no")] * 10]


def test_the_late_response_to_a_lost_chunk_is_ignored():
    scene = Scene()
    scene.step(Disconnected(A))

    assert (scene.serve(None, None), scene.completions) == ([], [])


def test_a_response_with_too_few_results_decides_no_key():
    scene = Scene()

    puts = messages(scene.step(Answered(A, KeysServed(scene.chunk.request, (DONE,)))))

    assert [put.attempt for put in puts] == [2] * 10


def test_a_shed_chunk_is_repeated_as_a_chunk():
    scene = Scene()
    scene.step(Answered(A, Overloaded(scene.chunk.request, 50)))

    [again] = messages(scene.step(Tick(), after_ms=50))

    assert (again.request, again.keys) == (scene.chunk.request, scene.chunk.keys)


def test_the_keys_of_a_refused_chunk_get_their_own_results():
    scene = Scene()

    puts = messages(scene.step(Answered(A, Refused.invalid(scene.chunk.request, "a key is too long"))))

    assert [(put.key, put.attempt) for put in puts] == [(key, 1) for key in scene.chunk.keys]


def test_an_unanswered_chunk_may_have_been_written_at_the_deadline():
    scene = Scene()

    scene.step(Tick(), after_ms=5_000)

    assert scene.completions == [[DeadlinePassed(5_000, attempts=1, last="")] * 10]


def test_an_io_error_distinguishes_the_keys_of_sent_chunks():
    scene = Scene(requests := many(count=3_000))
    sent = {key for chunk in scene.sent for key in chunk.keys}

    outcomes = scene.batch.outcome_after_io_error("error")

    assert [each.may_be_applied for each in outcomes] == [each.key in sent for each in requests]
    assert 0 < len(sent) < 3_000


def test_a_cancelled_batch_sends_nothing_more():
    scene = Scene(many(count=3_000))

    scene.step(Cancelled(scene.batch))

    assert (scene.core.in_flight, scene.serve(None, None), scene.step(Tick(), after_ms=5_000)) == (0, [], [])
