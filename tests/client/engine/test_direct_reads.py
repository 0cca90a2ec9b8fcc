"""Gets that the client coordinates by comparing two votes."""

import pytest
from client.engine.test_core import GET, PUT, A, B, C, call, core_that_knows, question, submitted, topology
from msgspec.structs import replace

from zdynamo.client.engine.direct_reads import IN_FLIGHT_MAX, WITNESS_WAIT_MS, paired_id
from zdynamo.client.engine.events import Answered, Complete, Disconnected, Tick
from zdynamo.client.engine.routing import SUSPENDED_GETS
from zdynamo.protocol.client import Absent, Get, GetDigest, Refused, Vote
from zdynamo.protocol.levels import NEWEST
from zdynamo.protocol.traces import packed


def new_core(hedge_after_ms=0, **states):
    core = core_that_knows(A, B, C, hedge_after_ms=hedge_after_ms)
    core.step(Answered(A, replace(topology(question(2), A, B, C, **states), level=NEWEST)), 0)
    return core


class Read:
    """A direct read whose primary is A."""

    def __init__(self, core=None, request=GET, deadline_ms=1_000):
        self.core, self.call = core or new_core(), call(request, deadline_ms)
        self.first, self.second = self.core.step(self.call, 0)
        self.result = Absent(self.call.id, b"context")
        self.completed = [Complete(self.call, self.result)]

    def primary_votes(self, at_ms=0):
        return self.core.step(Answered(A, Vote(self.call.id, "a", (7,), self.result)), at_ms)

    def witness_votes(self, node="b", version=(7,)):
        return self.core.step(Answered(self.second.address, Vote(self.second.message.request, node, version)), 0)

    def witness_refuses(self):
        return self.core.step(Answered(self.second.address, Refused(self.second.message.request, "no")), 0)


def is_fallback(effects):
    return [(each.address, each.message.layout, each.message.follows_vote) for each in effects] == [(A, 0, True)]


def is_ordinary(core, request=GET):
    """Complete one get, and return True if it was not a direct read."""
    first, *others = core.step(get := call(request, 1_000), 0)
    core.step(Answered(first.address, Absent(get.id, b"")), 0)
    return not others and not first.message.layout


def test_both_owners_receive_the_layout_and_the_callers_token():
    read = Read(request=replace(GET, token=b"t"))

    assert read.first.message == Get(read.call.id, "one", 950, "default", b"cart", token=b"t", layout=1)
    assert read.second.message == GetDigest(paired_id(read.call.id), "one", "default", b"cart", 1, b"t")


def test_two_equal_votes_complete_a_get_in_either_order():
    one, other = Read(), Read()

    assert (one.primary_votes(), one.witness_votes()) == ([], one.completed)
    assert (other.witness_votes(), other.primary_votes()) == ([], other.completed)
    assert (one.core.in_flight, one.core.timers.next_due_ms) == (0, None)


@pytest.mark.parametrize("vote", [{"version": (8,)}, {"node": "a"}])
def test_votes_that_differ_or_come_from_one_node_cause_a_fallback(vote):
    read = Read()
    read.primary_votes()

    assert is_fallback(read.witness_votes(**vote))
    assert read.core.step(Answered(A, read.result), 1) == read.completed


def test_a_refusal_by_the_witness_does_not_fail_the_get():
    read = Read()

    assert read.witness_refuses() == []
    assert is_fallback(read.primary_votes())


@pytest.mark.parametrize(
    ("hedge_ms", "deadline_ms", "wait_ms"), [(0, 1_000, WITNESS_WAIT_MS), (5, 1_000, 5), (0, 12, 3)]
)
def test_a_late_witness_is_abandoned(hedge_ms, deadline_ms, wait_ms):
    read = Read(new_core(hedge_ms), deadline_ms=deadline_ms)
    read.primary_votes()

    assert read.core.step(Tick(), wait_ms - 1) == []
    assert is_fallback(read.core.step(Tick(), wait_ms))
    assert read.witness_votes() == read.witness_refuses() == []
    assert read.call.last is None
    assert is_ordinary(read.core)


def test_a_primary_that_coordinates_the_get_suspends_direct_reads():
    read = Read()

    assert read.core.step(Answered(A, read.result), 0) == read.completed
    assert [is_ordinary(read.core) for _ in range(SUSPENDED_GETS + 1)] == [True] * SUSPENDED_GETS + [False]


@pytest.mark.parametrize("event", [Tick(), Disconnected(A)])
def test_a_get_fails_over_from_its_primary_and_ignores_a_late_vote(event):
    read = Read()

    [retry] = [send for send in read.core.step(event, 250) if type(send.message) is Get]

    assert (retry.address, retry.message.layout) == (B, 0)
    assert read.primary_votes(251) == read.witness_refuses() == []
    assert read.core.step(Answered(B, read.result), 252) == read.completed


def test_a_hedged_get_completes_a_direct_read():
    read = Read(new_core(hedge_after_ms=5))

    [hedge] = read.core.step(Tick(), 5)

    assert read.core.step(Answered(hedge.address, read.result), 6) == read.completed


def test_a_get_follows_a_pending_write_of_its_key_through_the_coordinator():
    core = new_core()
    submitted(core, PUT, 1_000)

    assert is_ordinary(core)
    assert not is_ordinary(core, replace(GET, key=b"other"))


def test_ineligible_gets_are_ordinary():
    busy = new_core()
    for _ in range(IN_FLIGHT_MAX):
        submitted(busy, GET, 1_000)

    assert is_ordinary(busy)
    assert is_ordinary(core_that_knows(A, B, C)), "the cluster may have nodes of release 0.2"
    assert is_ordinary(new_core(c="suspect"))
    for fields in ({"r": 1}, {"r": 3}, {"trace": packed(1, 1, 1)}):
        assert is_ordinary(new_core(), replace(GET, **fields)), fields
