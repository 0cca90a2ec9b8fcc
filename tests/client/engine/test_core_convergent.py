"""The client state machine resends an increment without an ID only if no attempt can have been applied."""

import pytest
from client.engine.test_core_linearizable import Driven

from zdynamo import errors
from zdynamo.client.api.convergent import make_counter_add, make_set_update
from zdynamo.client.api.validation import make_put
from zdynamo.client.engine.events import Disconnected
from zdynamo.protocol.client import Modified, OutcomeUnknown, Overloaded, QuorumNotMet, Refused

FAILURES = {
    "unknown": lambda client: client.respond(OutcomeUnknown, 2, 1),
    "disconnected": lambda client: client.step(Disconnected(client.targets[0])),
    "unanswered": Driven.await_retry,
}


@pytest.mark.parametrize("failure", FAILURES)
def test_an_increment_without_an_id_is_not_resent_if_it_may_have_been_applied(failure: str) -> None:
    client = Driven()
    client.submit(make_counter_add("k", "views"))

    FAILURES[failure](client)

    assert len(client.sent) == 1
    assert type(client.error) is (errors.DeadlineExceeded if failure == "unanswered" else errors.OutcomeUnknown)
    assert client.error.may_be_applied


@pytest.mark.parametrize("failure", FAILURES)
def test_an_increment_with_an_id_is_retried_on_another_node(failure: str) -> None:
    client = Driven()
    client.submit(make_counter_add("k", "views", id="order-17"))

    FAILURES[failure](client)

    assert [sent.message.attempt for sent in client.sent] == [1, 2]
    assert len(set(client.targets)) == 2


@pytest.mark.parametrize("refusal", [(QuorumNotMet, 2, 1), (Overloaded, 50), (Refused, "stopping", True)])
def test_an_increment_without_an_id_is_resent_after_a_definite_failure(refusal: tuple) -> None:
    client = Driven()
    client.submit(make_counter_add("k", "views"))

    client.respond(*refusal)
    if len(client.sent) == 1:
        client.await_retry()
    client.respond(Modified, 7)

    assert [outcome.total for outcome in client.outcomes] == [7]


def test_updates_of_a_set_and_sequential_increments_go_to_the_first_owner() -> None:
    client = Driven()

    for total in range(200):
        client.submit(make_counter_add("k", "b"))
        client.respond(Modified, total)
    for _ in range(200):
        client.submit(make_set_update("k", "b", add=["a"]))

    assert len(set(client.targets)) == 1


def test_concurrent_increments_are_routed_like_puts() -> None:
    increments, puts = Driven(), Driven()

    for _ in range(200):
        increments.submit(make_counter_add("k", "b"))
        puts.submit(make_put("k", ("", b""), "b", context=b"seen"))

    assert increments.targets == puts.targets
    assert len(set(puts.targets)) > 1


def test_a_first_attempt_that_succeeds_after_a_retry_is_repeated_once_as_a_retry() -> None:
    client = Driven()
    client.submit(make_set_update("k", "b", add=["a"]))
    client.await_retry()

    client.respond(Modified, 0, attempt=0)
    assert not client.outcomes
    client.respond(Modified, 0)

    assert [sent.message.attempt for sent in client.sent] == [1, 2, 3]
    assert client.targets[2] == client.targets[0]
    assert len(client.outcomes) == 1
