"""The client state machine with transactions: retries without hedges, outcomes, and the order of writes."""

import pytest
from client.engine.test_core import A, B, call
from client.engine.test_core_linearizable import EXACT_PUT, INCREMENT, WALL_MS, Driven, topology_with
from msgspec.structs import replace

from zdynamo import errors
from zdynamo.client.engine.events import Answered, Disconnected, Send, Tick
from zdynamo.protocol.client import (
    DescribeCluster,
    Done,
    IdempotencyKeyReused,
    KeyOperation,
    QuorumNotMet,
    Stale,
    Transact,
    Transacted,
    TransactionFailed,
)

OPERATIONS = (KeyOperation("exact", b"first", "delete"), KeyOperation("exact", EXACT_PUT.key, "delete"))
TRANSACT = Transact(bytes(16), "", 0, "exact", OPERATIONS)
LOCKED_READ = replace(TRANSACT, operations=(KeyOperation("exact", b"first", "get"),))


def wait(client: Driven, until_ms: int, *, silent: str = "") -> None:
    """Advance the time, while every node except `silent` answers its probes."""
    while client.now_ms < until_ms and not client.outcomes:
        client.now_ms += 10
        for effect in client.core.step(Tick(), client.now_ms):
            if isinstance(effect, Send) and isinstance(effect.message, Transact):
                client.sent.append(effect)
            elif not isinstance(effect, Send):
                client.outcomes.append(effect.outcome)
            elif isinstance(effect.message, DescribeCluster) and effect.address != silent:
                client.step(Answered(effect.address, replace(topology_with(), request=effect.message.request)))


def test_a_transaction_that_waits_is_not_hedged_and_its_node_keeps_its_calls():
    client = Driven()
    client.submit(TRANSACT)

    for until_ms in range(100, 2_000, 100):
        wait(client, until_ms)
        assert client.core._routes.links[A].is_healthy
    client.respond(Transacted)
    client.submit(INCREMENT)

    assert client.targets == [A, A]
    assert client.core._routes.links[A].peaks_ms == {}
    assert client.core._flow._window.latency_ms == 0


def test_a_transaction_leaves_a_silent_node_within_a_second_whatever_its_deadline():
    client = Driven()
    submission = client.submit(TRANSACT, deadline_ms=60_000)

    wait(client, 1_000, silent=A)

    attempts = [(sent.address, sent.message.request, sent.message.issued_ms) for sent in client.sent]
    assert attempts == [(A, submission.id, WALL_MS), (B, submission.id, WALL_MS)]


@pytest.mark.parametrize("failure", [(TransactionFailed, 1, 7), (IdempotencyKeyReused, "use a new key")])
def test_a_recorded_failure_is_the_outcome_of_all_attempts(failure):
    client = Driven()
    client.submit(TRANSACT)
    client.step(Disconnected(A))

    client.respond(*failure)

    assert [type(outcome) for outcome in client.outcomes] == [failure[0]]


@pytest.mark.parametrize(
    ("message", "loses_attempt", "expected"),
    [
        (TRANSACT, False, errors.QuorumNotMet),
        (TRANSACT, True, errors.OutcomeUnknown),
        (LOCKED_READ, True, errors.QuorumNotMet),
    ],
)
def test_a_transaction_has_not_committed_only_if_every_attempt_was_refused(message, loses_attempt, expected):
    client = Driven()
    client.submit(message)
    if loses_attempt:
        client.step(Disconnected(A))

    client.refuse_until_done(QuorumNotMet, 2, 1)

    assert type(client.error) is expected


def test_a_stale_transaction_is_sent_again_with_the_suggested_time_and_a_new_id():
    client = Driven()
    client.submit(TRANSACT)

    client.respond(Stale, WALL_MS + 3_600_000)

    first, second = (sent.message for sent in client.sent)
    assert second.issued_ms == WALL_MS + 3_600_000
    assert second.request != first.request


def test_a_transaction_follows_the_submitted_writes_of_its_keys():
    client = Driven()
    submitted = call(EXACT_PUT, 5_000)
    submitted.is_tracked = True
    client.step(submitted)

    client.submit(TRANSACT)
    assert len(client.sent) == 1
    client.respond(Done, b"")

    assert type(client.sent[1].message) is Transact
