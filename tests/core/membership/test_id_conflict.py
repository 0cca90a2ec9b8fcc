"""When two processes share an ID, the later one stops, but only after confirming that the other is alive."""

from msgspec.structs import replace
from support.memberships import WALL_MS, LoneMembership
from support.nodes import member

from zdynamo.core.membership.events import QuerySeed, SeedResponded, StopNode
from zdynamo.core.membership.id_conflict import RESPONSE_MS
from zdynamo.protocol.client import Refused, Topology
from zdynamo.protocol.cluster import MemberView


def conflict_seen(a: LoneMembership, process_id: str = "another") -> Topology:
    """Report twice that another process uses this node's ID, and return that process's own description."""
    told = [a.rumor(member(a.id, version=version, process_id=process_id)) for version in (2, 4)]
    assert [QuerySeed(f"{a.id}:client") in effects for effects in told] == [False, True]
    itself = MemberView(member(a.id, version=5, process_id=process_id), "alive", 0.0)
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

    somebody_else = a.step(SeedResponded("x:1", replace(answer, answered_by="b")))
    this_node_itself = a.step(SeedResponded("x:1", replace(answer, members=(MemberView(a.me, "alive", 0.0),))))
    nobody = a.step(SeedResponded("x:1", refused))

    assert not any(isinstance(effect, StopNode) for effect in somebody_else + this_node_itself + nobody)
    a.ms += RESPONSE_MS
    a.rumor(member(a.id, version=6, process_id="another"))
    assert a.me.version == 7


def test_records_of_several_earlier_processes_are_not_a_conflict() -> None:
    """After a restore, peers may know of many earlier processes."""
    a = LoneMembership()

    for version in range(2, 40, 2):
        effects = a.rumor(member(a.id, version=version, process_id=f"earlier {version}"))

        assert not any(isinstance(effect, StopNode) for effect in effects)


def test_of_two_processes_with_one_id_the_earlier_stays() -> None:
    a = LoneMembership()

    for version in (2, 4, 6):
        effects = a.rumor(member(a.id, version=version, process_id="another", started_ms=WALL_MS + 10_000))

        assert not any(isinstance(effect, StopNode) for effect in effects)
