"""Fallbacks keep the copies of a write in different zones."""

import pytest
from msgspec.structs import replace
from support.fallbacks import LIMITS, hint_targets, request_number
from support.nodes import PARTITIONS, LoneNode, get, put, responses, sent, view

from zdynamo.core.events import Tick
from zdynamo.core.ring.layout import build_layout
from zdynamo.protocol.client import Done, OutcomeUnknown
from zdynamo.protocol.cluster import LayoutMember
from zdynamo.protocol.peer import FetchReplica, Forward, Forwarded, ReplicaRefused, ReplicaStored

TIMEOUT_MS = LIMITS.replica_timeout_ms


class Coordinator(LoneNode):
    """Node a with a put in progress. The nodes a to f are in `zones`, and those that are not `owners` are fallbacks."""

    def __init__(self, down="", zones="xyzxyz", owners="abc", first_owners="", **fields):
        """`first_owners` are those of partition 0, which does not have the key."""
        zone_of = dict(zip("abcdef", zones, strict=True))
        members = tuple(LayoutMember(name, zone, 1) for name, zone in zone_of.items())
        tables = [first_owners or owners, *[owners] * (PARTITIONS - 1)]
        places = tuple(tuple(map("abcdef".index, each)) for each in tables)
        seen = view(others="bcdef", n=len(owners), down=down, layout=build_layout(1, "rest", members, places))
        located = (replace(each, record=replace(each.record, zone=zone_of[each.record.id])) for each in seen.members)
        super().__init__(replace(seen, members=tuple(located)), limits=LIMITS)
        self.first = self.submit(put(**fields))
        while forwards := sent(self.first, Forward):  # No owner completes the write, so this node takes over.
            ((owner, forward),) = forwards
            unknown = OutcomeUnknown(forward.message.request, needed=2, got=1)
            self.first = self.receive(owner, Forwarded(forward.request, unknown))
        self.first += self.answer_reads(self.first)
        self.number = request_number(self.first)

    def stored_by(self, replica):
        return self.receive(replica, ReplicaStored(self.number))

    def after(self, ms):
        self.monotonic_ms, self.wall_ms = self.monotonic_ms + ms, self.wall_ms + ms
        return self.step(Tick())


def outcomes(effects):
    return [type(each) for each in responses(effects)]


@pytest.mark.parametrize(("down", "fallbacks"), [("b", "e"), ("c", "f"), ("bc", "ef"), ("bcf", "de")])
def test_writes_and_reads_use_the_fallbacks_of_the_zones_without_a_copy(down, fallbacks):
    a = Coordinator(down)

    queried = {to for to, _ in sent(a.submit(get(2)), FetchReplica)}

    assert set(hint_targets(a.first)) == queried - {"b", "c"} == set(fallbacks)


def test_a_local_fallback_does_not_complete_a_write_while_another_zone_may_respond():
    a = Coordinator(down="cef")

    assert outcomes(a.stored_by("d") + a.after(TIMEOUT_MS - 1)) == []
    assert (outcomes(a.stored_by("b")), a.counter("writes.single_zone")) == ([Done], 0)


@pytest.mark.parametrize(
    "fail", [lambda a: a.after(TIMEOUT_MS), lambda a: a.receive("b", ReplicaRefused(a.number, "disk"))]
)
def test_a_write_completes_within_one_zone_if_the_others_fail(fail):
    a = Coordinator(down="cef")
    a.stored_by("d")

    assert (outcomes(fail(a)), a.counter("writes.single_zone")) == ([Done], 1)


@pytest.mark.parametrize("responds", [True, False])
def test_the_replacement_of_a_late_owner_gets_its_own_timeout(responds):
    a = Coordinator(down="bf", zones="xyzxzz")  # The fallback e is in the zone of the owner c.
    assert list(hint_targets(a.first)) == ["d"]
    a.stored_by("d")

    replaced = a.after(TIMEOUT_MS)
    early = replaced + a.after(TIMEOUT_MS - 20)
    last = a.stored_by("e") if responds else a.after(20)

    assert (hint_targets(replaced), outcomes(early), outcomes(last)) == ({"e": ("c",)}, [], [Done])
    assert a.counter("writes.single_zone") == (not responds)


def test_a_zone_that_is_cut_off_unnoticed_uses_its_own_fallback_last():
    a = Coordinator()

    asked = [set(hint_targets(a.after(TIMEOUT_MS))) for _ in range(3)]

    assert (asked, outcomes(a.stored_by("d"))) == ([{"e", "f"}, {"d"}, set()], [Done])


def test_a_deadline_does_not_turn_a_confined_write_into_a_success():
    a = Coordinator(down="cef", deadline_ms=TIMEOUT_MS // 2)
    a.stored_by("d")

    (unknown,) = responses(a.after(TIMEOUT_MS // 2))

    assert unknown == OutcomeUnknown(unknown.request, needed=2, got=1, reason="down: c; unavailable: b")


@pytest.mark.parametrize("zones", ["xxyxxy", "xxxxxx"])
def test_a_zone_with_a_quorum_of_owners_does_not_wait_for_another(zones):
    a = Coordinator(down="bf", zones=zones)
    (fallback,) = hint_targets(a.first)

    assert (outcomes(a.stored_by(fallback)), a.counter("writes.single_zone")) == ([Done], 0)


def coordinating_fallback(down="b", zones="xyzxyz"):
    """Return a coordinator that replaces the owner b. By default, it shares its zone with the other owner, d."""
    a = Coordinator(down, zones, owners="bd")
    assert list(a.node.replica.hints.backlogs) == ["b"]
    return a


def test_a_coordinating_fallback_in_the_zone_of_the_other_owner_waits_for_a_fallback_in_another_zone():
    a = coordinating_fallback(down="bcf")

    assert hint_targets(a.first) == {"e": ("b",)}
    assert outcomes(a.stored_by("d")) == []
    assert (outcomes(a.stored_by("e")), a.counter("writes.single_zone")) == ([Done], 0)


def test_the_fallback_in_another_zone_is_one_of_the_keys_own_partition():
    a = Coordinator("bcf", owners="bd", first_owners="ef")

    assert hint_targets(a.first) == {"e": ("b",)}


def test_a_coordinating_fallback_completes_the_write_in_its_zone_if_the_other_fallback_is_late():
    a = coordinating_fallback(down="bcf")

    assert outcomes(a.stored_by("d") + a.after(TIMEOUT_MS - 1)) == []
    assert (outcomes(a.after(1)), a.counter("writes.single_zone")) == ([Done], 1)


@pytest.mark.parametrize(
    "fail", [lambda a: a.after(TIMEOUT_MS), lambda a: a.receive("d", ReplicaRefused(a.number, "disk"))]
)
def test_two_fallbacks_of_one_owner_count_twice_only_after_the_other_owner_fails(fail):
    a = coordinating_fallback(down="bcf")

    assert outcomes(a.stored_by("e")) == []
    assert (outcomes(fail(a)), set(a.node.replica.hints.backlogs)) == ([Done], {"b", "d"})


@pytest.mark.parametrize(("down", "zones"), [("b", "xyzzyz"), ("bcf", "xyzxxz"), ("b", "xxzxyz")])
def test_a_coordinating_fallback_adds_no_fallback_unless_the_write_needs_one_and_another_zone_has_one(down, zones):
    a = coordinating_fallback(down, zones)

    assert (hint_targets(a.first), outcomes(a.stored_by("d"))) == ({}, [Done])
