"""The client state machine in linearizable buckets: routing, retries, stale writes and unknown outcomes."""

import pytest
from client.engine.test_core import CLIENT, GET, PUT, A, B, C, call, question, topology
from msgspec.structs import replace

from zdynamo import errors
from zdynamo.client.engine.calls import Call
from zdynamo.client.engine.core import ClientCore
from zdynamo.client.engine.events import Answered, Complete, Connected, Disconnected, Send, Tick
from zdynamo.client.engine.outcomes import FULL, fail
from zdynamo.protocol.client import (
    Absent,
    ChangeBucket,
    ConditionFailed,
    DataRequest,
    Delete,
    Mutate,
    Mutated,
    OutcomeUnknown,
    Overloaded,
    QuorumNotMet,
    Refused,
    Stale,
    Topology,
    Touch,
    Transact,
    WrongType,
)
from zdynamo.protocol.cluster import Bucket, ClusterBucket
from zdynamo.protocol.linearizable import TIME_MS_MAX, version_context

WALL_MS = 1_800_000_000_000
INCREMENT = Mutate(bytes(16), "", 0, "exact", b"count", "increment", by=1)
EXACT_PUT, EXACT_GET = replace(PUT, bucket="exact"), replace(GET, bucket="exact")
EXACT = ClusterBucket(Bucket("exact"), "linearizable")
VERSION_7 = version_context(7, b"key")


def topology_with(*buckets: ClusterBucket, number: int = 1) -> Topology:
    plain = topology(question(1), A, B, C)
    return replace(plain, layout=replace(plain.layout, number=number, buckets=buckets))


class Driven:
    """A core that is connected to three owners, with a record of the data requests and outcomes that it produces."""

    def __init__(self, buckets: tuple[ClusterBucket, ...] = (EXACT,), **options: int) -> None:
        self.now_ms = 0
        self.epoch_ms = WALL_MS
        self.core = ClientCore([A], client=CLIENT, wall_ms=lambda: self.epoch_ms + self.now_ms, **options)
        self.sent: list[Send] = []
        self.outcomes: list = []
        self.step(Answered(A, topology_with(*buckets)), Connected(A), Connected(B), Connected(C))

    def step(self, *events) -> None:
        for effect in [effect for event in events for effect in self.core.step(event, self.now_ms)]:
            if isinstance(effect, Send) and isinstance(effect.message, DataRequest | ChangeBucket | Transact):
                self.sent.append(effect)
            elif isinstance(effect, Complete):
                self.outcomes.append(effect.outcome)

    def submit(self, request, deadline_ms: int = 5_000) -> Call:
        self.step(submission := call(request, deadline_ms, at_ms=self.now_ms))
        return submission

    def respond(self, response_type, *fields, attempt: int = -1) -> None:
        """Respond to one attempt, by default the latest."""
        sent = self.sent[attempt]
        self.step(Answered(sent.address, response_type(sent.message.request, *fields)))

    def await_retry(self) -> None:
        """Advance the time until the core sends another attempt or completes a call."""
        before = len(self.sent) + len(self.outcomes)
        while len(self.sent) + len(self.outcomes) == before:
            self.now_ms = self.core.timers.next_due_ms
            self.step(Tick())

    def refuse_until_done(self, response_type, *fields) -> None:
        while not self.outcomes:
            attempts = len(self.sent)
            self.respond(response_type, *fields)
            if not self.outcomes and len(self.sent) == attempts:
                self.await_retry()

    @property
    def targets(self) -> list[str]:
        return [sent.address for sent in self.sent]

    @property
    def error(self) -> errors.RequestError:
        [outcome] = self.outcomes
        with pytest.raises(errors.RequestError) as raised:
            fail(outcome)
        return raised.value


@pytest.mark.parametrize(
    "write", [INCREMENT, PUT, Delete(bytes(16), "", 0, "default", b"k"), Touch(bytes(16), "", 0, "default", b"k")]
)
def test_every_attempt_of_a_write_has_the_id_and_issue_time_of_the_first(write):
    client = Driven()
    client.now_ms = 40
    submission = client.submit(write)

    client.now_ms = 90
    client.step(Disconnected(A))

    attempts = [(sent.address, sent.message.request, sent.message.issued_ms) for sent in client.sent]
    assert attempts == [(A, submission.id, WALL_MS + 40), (B, submission.id, WALL_MS + 40)]


@pytest.mark.parametrize("message", [INCREMENT, EXACT_PUT, EXACT_GET])
def test_all_requests_go_to_the_first_owner(message):
    client = Driven()

    for _ in range(200):
        client.submit(message)

    assert client.targets == [A] * 200


def test_a_get_is_not_hedged():
    client = Driven(hedge_after_ms=10)
    client.submit(EXACT_GET)

    client.now_ms = 499
    client.step(Tick())

    assert [(sent.address, sent.message.layout) for sent in client.sent] == [(A, 1)]


def test_a_version_in_a_response_shows_that_the_bucket_is_linearizable():
    client = Driven(buckets=())
    client.submit(EXACT_GET)
    client.respond(Absent, version_context(0, b"key"))

    for _ in range(300):
        client.submit(EXACT_PUT)

    assert set(client.targets) == {A}


def test_a_dropped_bucket_is_no_longer_treated_as_linearizable():
    client = Driven()
    client.step(Answered(A, topology_with(number=3)), Answered(B, topology_with(EXACT, number=2)))

    for _ in range(300):
        client.submit(EXACT_PUT)

    assert set(client.targets) == {A, B, C}


def test_a_lagging_topology_does_not_revert_bucket_settings():
    client = Driven(buckets=())

    client.step(Answered(A, topology_with(EXACT, number=3)), Answered(B, topology_with(number=2)))

    assert client.core.newest_topology.layout.buckets == (EXACT,)


@pytest.mark.parametrize("message", [INCREMENT, EXACT_PUT, EXACT_GET])
def test_a_missed_quorum_is_retried_on_each_owner_in_turn_until_the_deadline(message):
    client = Driven()
    client.submit(message)

    client.refuse_until_done(QuorumNotMet, 2, 1)

    assert client.targets[:7] == [A, B, C, A, B, C, A]
    assert 4_500 <= client.now_ms <= 4_750
    assert (type(client.error), client.error.may_be_applied) == (errors.QuorumNotMet, False)


def test_the_retry_of_a_refused_write_asks_the_next_owner_to_propose():
    client = Driven()
    client.submit(INCREMENT)

    client.respond(QuorumNotMet, 2, 1)

    assert [(sent.address, sent.message.attempt) for sent in client.sent] == [(A, 1), (B, 1)]


def test_an_overloaded_owner_receives_the_retry():
    client = Driven()
    client.submit(INCREMENT)

    client.respond(Overloaded, 20)
    client.await_retry()

    assert client.targets == [A, A]


def test_a_write_succeeds_after_several_unknown_outcomes():
    client = Driven()
    submission = client.submit(INCREMENT)

    client.respond(OutcomeUnknown, 2, 1)
    client.respond(OutcomeUnknown, 2, 1)
    client.await_retry()
    client.respond(Mutated, 7, 1)

    assert (client.outcomes, client.now_ms) == ([Mutated(submission.id, 7, 1)], 10)


@pytest.mark.parametrize("attempt", [0, 1])
@pytest.mark.parametrize(
    ("response", "error"),
    [((ConditionFailed, VERSION_7), errors.ConditionFailed), ((WrongType, "x"), errors.WrongType)],
)
def test_a_recorded_failure_of_any_attempt_is_final(attempt, response, error):
    client = Driven()
    client.submit(INCREMENT)
    client.await_retry()

    client.respond(*response, attempt=attempt)

    assert (type(client.error), client.error.may_be_applied) == (error, False)
    assert getattr(client.error, "version", 7) == 7


@pytest.mark.parametrize("refusal", [(QuorumNotMet, 2, 1), (Overloaded, 50), (Refused, "no", True), (Refused, "no")])
@pytest.mark.parametrize("first_attempt", ["disconnected", "silent", "unknown"])
def test_refused_retries_do_not_rule_out_the_first_attempt(first_attempt, refusal):
    client = Driven()
    client.submit(INCREMENT)
    if first_attempt == "disconnected":
        client.step(Disconnected(A), Connected(A))
    elif first_attempt == "silent":
        client.await_retry()
    else:
        client.respond(OutcomeUnknown, 2, 1)

    client.refuse_until_done(*refusal)

    assert client.error.may_be_applied


def test_a_repeated_refusal_does_not_rule_out_another_attempt():
    client = Driven()
    client.submit(INCREMENT)
    client.respond(QuorumNotMet, 2, 1)

    client.respond(QuorumNotMet, 2, 1, attempt=0)
    client.step(Disconnected(B))
    client.refuse_until_done(Refused, "no")

    assert client.error.may_be_applied


def test_a_repeated_refusal_does_not_rule_out_a_lost_attempt_at_the_same_node():
    client = Driven()
    client.submit(INCREMENT)
    client.step(Disconnected(A), Connected(A))
    while client.targets[-1] != A:
        client.respond(Refused, "not now", True)
        client.await_retry()

    client.respond(Refused, "not now", True)
    client.respond(Refused, "not now", True)
    client.await_retry()
    client.respond(Refused, "no")

    assert client.error.may_be_applied


def test_a_write_is_not_applied_once_its_slow_first_attempt_is_refused_too():
    client = Driven()
    client.submit(INCREMENT)
    client.await_retry()

    client.respond(QuorumNotMet, 2, 1, attempt=0)
    client.respond(Refused, "no")

    assert not client.error.may_be_applied


def test_a_bucket_change_that_reached_a_lost_node_may_be_applied():
    client = Driven()
    client.submit(ChangeBucket(bytes(16), "", 0, "exact", "create"))

    client.step(Disconnected(client.targets[0]))
    client.refuse_until_done(Refused, "not now", True)

    assert client.error.may_be_applied


def test_a_read_that_times_out_is_not_applied():
    client = Driven()
    client.submit(EXACT_GET, deadline_ms=100)

    client.await_retry()

    assert (type(client.error), client.error.may_be_applied) == (errors.DeadlineExceeded, False)


@pytest.mark.parametrize("offset_ms", [90_000, -90_000])
def test_a_stale_write_is_reissued_under_a_new_id_and_corrects_later_writes(offset_ms):
    client = Driven()
    client.submit(INCREMENT)

    client.respond(Stale, WALL_MS + offset_ms)
    client.respond(Mutated, 7, 1)
    client.now_ms = 30
    client.submit(INCREMENT)

    first, reissued, later = (sent.message for sent in client.sent)
    assert client.outcomes == [Mutated(reissued.request, 7, 1)]
    assert len({first.request, reissued.request, later.request}) == 3
    assert (client.targets, reissued.attempt) == ([A, A, A], 1)
    assert (reissued.issued_ms, later.issued_ms) == (WALL_MS + offset_ms, WALL_MS + offset_ms + 30)


@pytest.mark.parametrize("wrong_ms", [-TIME_MS_MAX, 0, 3 * WALL_MS, 2 * TIME_MS_MAX])
def test_a_write_has_a_time_that_nodes_can_correct_however_far_the_clock_jumps(wrong_ms):
    client = Driven()

    for client.epoch_ms in (wrong_ms, WALL_MS):
        client.submit(INCREMENT)
        client.respond(Stale, WALL_MS)
        client.respond(Mutated, 7, 1)

    times_ms = [sent.message.issued_ms for sent in client.sent]
    assert all(0 < time_ms < TIME_MS_MAX for time_ms in times_ms)
    assert times_ms[1::2] == [WALL_MS, WALL_MS]


def test_a_stale_retry_is_not_reissued_if_an_earlier_attempt_may_be_applied():
    client = Driven()
    client.submit(INCREMENT)
    client.step(Disconnected(A))

    client.respond(Stale, WALL_MS + 90_000)

    assert (client.targets, type(client.error)) == ([A, B], errors.OutcomeUnknown)


def test_a_write_that_stays_stale_until_the_deadline_is_not_applied():
    client = Driven()
    client.submit(INCREMENT)

    client.refuse_until_done(Stale, WALL_MS)

    assert len(client.sent) < 40
    assert (client.error.retry, client.error.may_be_applied, client.core.in_flight) == (True, False, 0)


def test_appended_bytes_count_against_the_limit_of_bytes_in_flight():
    client = Driven(in_flight_bytes_max=10)
    append = replace(INCREMENT, operation="append", value=bytes(6))
    first = client.submit(append)

    client.submit(append)
    client.respond(Mutated, 7, 6)
    client.submit(append)
    too_large = client.submit(replace(append, value=bytes(11)))

    refused = Refused.invalid(too_large.id, "the value has 11 bytes: use at most 10")
    assert (client.outcomes, len(client.sent)) == ([FULL, Mutated(first.id, 7, 6), refused], 2)
