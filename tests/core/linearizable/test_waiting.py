"""Commands that wait for a held key, and when its intent is resolved."""

import pytest
from msgspec.structs import replace
from support.owners import BUCKET
from support.steps import PATIENCE_MS, StepOwners, attempt_id

from zdynamo.core.linearizable.waiting import HELD, RESOLVE_AGAIN_MS
from zdynamo.core.pending import SCAN_MS
from zdynamo.protocol.client import Found, Get, Mutated, Overloaded, Refused
from zdynamo.protocol.linearizable import Accept
from zdynamo.protocol.steps import Held, HoldCancelled, Release, StepDone


def held_by(attempt, **limits):
    """Return owners whose key has the value `old`, and the response to a Hold that would make it `new`."""
    owners = StepOwners(**limits)
    owners.run(owners.put("a", b"old"), "abc")
    return owners, owners.hold(attempt, value=b"new")


def get(owners, deadline_ms=5_000):
    return owners.begin(Get(owners.next_id(), "", deadline_ms, BUCKET, b"k"))


def is_quiescent(owners):
    return not any(any(node.in_progress().values()) for node in owners.nodes.values())


def test_a_get_and_a_write_wait_for_the_release_without_writing():
    owners, held = held_by(1)
    stamp = owners.register("a").stamp

    read, write = get(owners), owners.begin(owners.mutation("append", value=b"er"))
    assert (owners.response(read), owners.response(write), owners.register("a").stamp) == (None, None, stamp)

    owners.release(1, held.number)
    assert owners.response(read).siblings[0].value == b"new"
    assert owners.read("abc") == b"newer"
    assert is_quiescent(owners)


def test_a_write_in_the_batch_of_a_release_and_a_hold_runs_between_them():
    owners, held = held_by(1)
    younger, older = owners.begin(owners.hold_step(3, "get")), owners.begin(owners.hold_step(2, "get"))
    write = owners.begin(owners.mutation("append", value=b"er"))

    owners.propose("a", owners.key_step(Release(attempt_id(1), held.number)))
    assert [type(message) for *_, message in owners.in_flight] == [Accept, Accept]
    owners.flow("abc")

    assert type(owners.response(write)) is Mutated
    assert owners.response(older).value.siblings[0].value == b"newer"
    assert owners.response(younger) is None


def test_a_write_in_the_batch_of_a_release_of_another_attempt_keeps_waiting():
    owners, held = held_by(1)
    write = owners.begin(owners.mutation("append", value=b"er"))

    owners.release(2)
    assert owners.response(write) is None

    owners.release(1, held.number)
    assert owners.read("abc") == b"newer"


def test_a_release_cancels_the_waiting_holds_of_its_attempt():
    owners, held = held_by(1)
    waiting = owners.begin(owners.hold_step(2))

    owners.release(2)
    owners.release(1, held.number)

    assert type(owners.response(waiting)) is HoldCancelled
    assert owners.register("b").intent is None


@pytest.mark.parametrize(("attempt", "resolved"), [(4, [attempt_id(5)]), (6, [])], ids=["older", "younger"])
def test_only_an_older_hold_has_the_intent_resolved_immediately(attempt, resolved):
    owners, _ = held_by(5)

    assert owners.hold(attempt) is None
    assert owners.resolved == resolved


def test_of_two_attempts_with_one_ticket_exactly_one_has_the_other_resolved():
    owners = StepOwners()
    for attempt, key in ((1, b"x"), (2, b"y"), (1, b"y"), (2, b"x")):
        owners.hold(attempt, key=key, ticket=7)

    assert owners.resolved == [attempt_id(2)]


def test_an_intent_is_resolved_once_it_is_due_and_then_repeatedly_but_never_discarded():
    owners, held = held_by(1)
    owners.settle(PATIENCE_MS - 100)
    read = get(owners)

    owners.settle(99)
    assert owners.resolved == []
    owners.settle(SCAN_MS)
    assert owners.resolved == [attempt_id(1)]
    owners.settle(RESOLVE_AGAIN_MS)
    assert owners.resolved == [attempt_id(1)] * 2

    assert owners.response(read) is None
    assert owners.register("a").intent.number == held.number


def test_the_patience_of_a_hold_counts_from_its_arrival():
    owners, held = held_by(1)
    waiting = owners.begin(owners.hold_step(2))
    owners.settle(PATIENCE_MS)
    owners.release(1, held.number)

    get(owners)

    assert type(owners.response(waiting)) is Held
    assert owners.resolved == [attempt_id(1), attempt_id(2)]


def test_an_intent_from_the_future_is_resolved_after_the_patience_even_if_its_waiters_give_up():
    owners, _ = held_by(1)
    owners.step_clocks(-3_600_000)

    read = get(owners, deadline_ms=100)
    owners.settle(100)
    assert owners.response(read) == Refused(read.request, HELD, retry=True)

    owners.settle(PATIENCE_MS)
    assert owners.resolved == [attempt_id(1)]

    owners.settle(RESOLVE_AGAIN_MS)
    assert is_quiescent(owners)


def test_a_command_stops_waiting_after_another_proposer_has_released_the_key():
    owners, held = held_by(1)
    read = get(owners)
    owners.propose("b", owners.key_step(Release(attempt_id(1), held.number)))
    owners.flow("abc")

    owners.settle(PATIENCE_MS)

    assert type(owners.response(read)) is Found
    assert owners.response(read).siblings[0].value == b"new"


def test_waiting_commands_that_fill_the_node_shed_holds_but_no_release():
    owners, held = held_by(1, requests_max=3)
    reads = [get(owners) for _ in range(3)]

    assert type(owners.hold(2, key=b"other")) is Overloaded
    assert type(owners.release(1, held.number)) is StepDone
    assert {type(owners.response(each)) for each in reads} == {Found}


def test_a_waiting_write_and_its_hedge_are_applied_once():
    owners, held = held_by(1)
    write = owners.begin(owners.mutation("append", value=b"er"))
    owners.begin(replace(write, attempt=3))

    owners.release(1, held.number)

    assert owners.read("abc") == b"newer"
