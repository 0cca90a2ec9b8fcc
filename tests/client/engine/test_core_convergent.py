"""The client state machine resends an increment without an ID only if no attempt can have been applied."""

import pytest
from client.engine.test_core_linearizable import Driven

from zdynamo import errors
from zdynamo.client.api.convergent import make_counter_add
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


def test_all_updates_of_a_key_go_to_one_owner() -> None:
    client = Driven()

    for _ in range(200):
        client.submit(make_counter_add("k", "views"))

    assert len(set(client.targets)) == 1
