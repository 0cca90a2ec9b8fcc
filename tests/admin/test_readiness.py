"""Liveness and readiness rules."""

import pytest
from msgspec.structs import replace
from support.nodes import PARTITIONS, LoneNode, layout_changing, layout_owned_by, request_id, responses, view

from zdynamo.admin.readiness import clock_problems, readiness_problems
from zdynamo.protocol.client import DescribeCluster, DescribeNode, NodeDescription, Topology
from zdynamo.protocol.cluster import MemberState
from zdynamo.protocol.internal import View


def described(seen: View) -> tuple[Topology, NodeDescription]:
    node = LoneNode(seen)
    (topology,) = responses(node.submit(DescribeCluster(request_id(1), "")))
    (description,) = responses(node.submit(DescribeNode(request_id(2), "")))
    assert isinstance(topology, Topology) and isinstance(description, NodeDescription)
    return topology, description


def test_a_node_that_has_joined_and_has_its_data_and_a_quorum_is_ready() -> None:
    assert readiness_problems(*described(view())) == []


def test_a_single_node_cluster_is_ready() -> None:
    assert readiness_problems(*described(view(others="", layout="a"))) == []


def test_a_node_of_a_cluster_that_waits_for_members_is_not_ready() -> None:
    health = readiness_problems(*described(view(layout="a", min_members=4)))

    assert health == ["the cluster is forming: 3 of 4 members have joined"]


def test_removing_a_member_from_a_formed_cluster_leaves_the_others_ready() -> None:
    later = view(min_members=4, layout=layout_owned_by(*["abc"] * PARTITIONS, number=2))

    assert readiness_problems(*described(later)) == []


def test_a_node_whose_clock_disagrees_with_its_peers_is_not_ready() -> None:
    node = LoneNode()
    node.confirm_clock()
    before = clock_problems(node.describe())

    node.wall_ms -= 5_000

    assert before == []
    assert clock_problems(node.describe()) == ["this node's clock differs from its peers by 5.0 s: check NTP"]


def test_a_node_that_may_lack_records_is_not_ready() -> None:
    topology, description = described(view())

    health = readiness_problems(topology, replace(description, counters={"partitions.recovering": 5}))

    assert health == ["5 partitions are recovering: their records are being copied from other nodes"]


def test_a_node_that_receives_partitions_is_ready() -> None:
    taking = view("d", "abc", layout=layout_changing("abc", "abd"))

    topology, description = described(taking)

    assert description.counters["partitions.taking_over"] == PARTITIONS
    assert readiness_problems(topology, description) == []


def test_with_one_member_of_three_down_the_others_are_ready_with_two_down_they_are_not() -> None:
    assert readiness_problems(*described(view(down="c"))) == []
    assert readiness_problems(*described(view(down="bc"))) == ["a quorum needs 2 members: this node reaches 1"]


@pytest.mark.parametrize(("state", "well"), [("suspect", True), ("unreachable", False)])
def test_a_suspect_counts_as_reached_and_an_unreachable_member_does_not(state: MemberState, well: bool) -> None:
    topology, description = described(view())
    seen = tuple(replace(each, state=state) if each.record.id != "a" else each for each in topology.members)

    assert (readiness_problems(replace(topology, members=seen), description) == []) == well


@pytest.mark.parametrize(
    ("members", "down", "n", "r", "w", "is_ready"),
    [
        ("abc", "c", 3, 1, 3, True),
        ("abc", "c", 3, 3, 1, True),
        ("abc", "c", 3, 3, 3, True),
        ("abc", "c", 5, 3, 3, True),
        ("ab", "b", 2, 1, 2, True),
        ("ab", "b", 3, 1, 3, True),
        ("abcd", "cd", 4, 2, 3, True),
        ("ab", "b", 2, 2, 2, False),  # The node can neither read nor write.
        ("abc", "bc", 3, 1, 3, False),
        ("abcde", "cde", 3, 1, 3, False),  # The other three may be serving every request.
    ],
)
def test_only_a_minority_needs_both_r_and_w(members, down, n, r, w, is_ready):
    topology, description = described(view(others=members[1:], layout=members, down=down))
    topology = replace(topology, constants=replace(topology.constants, n=n))
    description = replace(description, statistics=replace(description.statistics, r=r, w=w))

    assert (readiness_problems(topology, description) == []) == is_ready


def test_two_down_members_of_five_leave_the_others_ready() -> None:
    assert readiness_problems(*described(view(others="bcde", layout="abcde", down="bc"))) == []


@pytest.mark.parametrize(("me", "others"), [("a", "bcd"), ("d", "abc")])
def test_a_member_outside_the_layout_does_not_complete_a_quorum(me: str, others: str) -> None:
    problems = readiness_problems(*described(view(me, others, layout="abc", down="bc")))

    assert problems == ["a quorum needs 2 members: this node reaches 1"]


def test_a_member_outside_the_layout_does_not_enlarge_the_quorum() -> None:
    assert readiness_problems(*described(view(others="b", layout="a", down="b"))) == []
