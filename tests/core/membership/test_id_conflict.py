"""When two processes share an ID, the later one stops, but only after confirming that the other is alive."""

import pytest
from msgspec.structs import replace
from support.memberships import WALL_MS, LoneMembership
from support.nodes import member

from zdynamo.core.membership.events import QuerySeed, SeedResponded, StopNode
from zdynamo.core.membership.id_conflict import RESPONSE_MS
from zdynamo.protocol.client import Refused, Topology
from zdynamo.protocol.cluster import MemberView
from zdynamo.protocol.levels import NEWEST


def conflict_seen(a: LoneMembership, process_id: str = "another", **fields: int) -> Topology:
    """Report twice that another process uses this node's ID, and return that process's own description."""
    told = [a.rumor(member(a.id, version=version, process_id=process_id, **fields)) for version in (2, 4)]
    assert [QuerySeed(f"{a.id}:client") in effects for effects in told] == [False, True]
    itself = MemberView(member(a.id, version=5, process_id=process_id, **fields), "alive", 0.0)
    return Topology(bytes(16), a.cluster, a.id, a.view.constants, (itself,), None, 1, 1)


def test_the_later_of_two_processes_with_one_id_stops_and_names_the_other() -> None:
    a = LoneMembership()
    answer = conflict_seen(a)

    effects = a.step(SeedResponded("x:1", answer))

    assert effects == [
        StopNode(
            "another node with this ID is running at x:1: this data directory is a copy, or this node was replaced"
        )
    ]


def test_an_unconfirmed_conflict_stops_no_process() -> None:
    a = LoneMembership()
    answer = conflict_seen(a)
    refused = Refused(bytes(16), "this node is of another cluster")

    other_node = a.step(SeedResponded("x:1", replace(answer, answered_by="b")))
    this_node_itself = a.step(SeedResponded("x:1", replace(answer, members=(MemberView(a.me, "alive", 0.0),))))
    other_cluster = a.step(SeedResponded("x:1", refused))

    assert not any(isinstance(effect, StopNode) for effect in other_node + this_node_itself + other_cluster)
    a.ms += RESPONSE_MS
    a.rumor(member(a.id, version=6, process_id="another"))
    assert a.me.version == 7


def test_records_of_several_earlier_processes_are_not_a_conflict() -> None:
    """After a restore, peers may know of many earlier processes."""
    a = LoneMembership()

    for version in range(2, 40, 2):
        effects = a.rumor(member(a.id, version=version, process_id=f"earlier {version}"))

        assert not any(isinstance(effect, StopNode) for effect in effects)


def stops(a, answer):
    return any(isinstance(effect, StopNode) for effect in a.step(SeedResponded("x:1", answer)))


@pytest.mark.parametrize("started_ms", [0, 2 * WALL_MS])
@pytest.mark.parametrize("uptime_ms", [5_000, 15_000])
def test_the_process_with_the_longer_uptime_stays_whatever_the_wall_clocks_say(uptime_ms, started_ms):
    a = LoneMembership()
    a.ms += 10_000

    answer = replace(conflict_seen(a, started_ms=started_ms), uptime_ms=uptime_ms, level=NEWEST)

    assert stops(a, answer) == (uptime_ms > 10_000)


@pytest.mark.parametrize("started_ms", [0, 2 * WALL_MS])
def test_wall_clocks_decide_between_simultaneous_starts(started_ms):
    a = LoneMembership()
    a.ms += 10_000

    answer = replace(conflict_seen(a, started_ms=started_ms), uptime_ms=9_990, level=NEWEST)

    assert stops(a, answer) == (started_ms == 0)


@pytest.mark.parametrize("started_ms", [0, 2 * WALL_MS])
@pytest.mark.parametrize("other", [{"level": NEWEST}, {"uptime_ms": 5_000}], ids=["older release", "level 1"])
def test_wall_clocks_decide_if_the_other_process_compares_them(other, started_ms):
    a = LoneMembership()
    a.ms += 10_000

    answer = replace(conflict_seen(a, started_ms=started_ms), **other)

    assert stops(a, answer) == (started_ms == 0)
