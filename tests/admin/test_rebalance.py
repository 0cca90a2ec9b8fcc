"""Rebalancing progress, computed from node descriptions."""

from msgspec.structs import replace
from support.nodes import layout_changing, layout_of, member
from support.snapshots import CONSTANTS, description

from zdynamo.admin.rebalance import current_rebalance, summarize_rebalance
from zdynamo.admin.snapshot import ClusterSnapshot, snapshot_of
from zdynamo.core.ring.layout import at_rest, with_reads_moved
from zdynamo.protocol.client import NodeDescription, Topology
from zdynamo.protocol.cluster import Layout, MemberStatus, MemberView
from zdynamo.protocol.statistics import HintsHeld

JOINING = layout_changing("abc", "abcd")  # d takes 12 partitions over
LEAVING = layout_changing("abcd", "abc")  # a, b and c take 4 over each


def snapshot_under(
    layout: Layout, *described: NodeDescription, down: str = "", **statuses: MemberStatus
) -> ClusterSnapshot:
    """Return a snapshot of members a to d. A member without a description is unresponsive or down."""
    members = tuple(
        MemberView(member(name, status=statuses.get(name, "member")), "down" if name in down else "alive", 0.0)
        for name in "abcd"
        if statuses.get(name) != "removed"
    )
    by_name = {node.name: node for node in described}
    answers = [by_name.get(each.record.name, "down" if each.state == "down" else "silent") for each in members]
    return snapshot_of(Topology(bytes(16), "c", "a", CONSTANTS, members, layout, 1, 0), answers)


def node(name: str, layout: Layout, held: tuple[HintsHeld, ...] = (), **counters: int) -> NodeDescription:
    """Return the description of a node that has adopted this layout."""
    described = description(name, held=held, **counters)
    digests = replace(described.statistics.digests, layout=layout.digest)
    return replace(described, statistics=replace(described.statistics, digests=digests))


def progress_text(snapshot: ClusterSnapshot) -> str:
    change = current_rebalance(snapshot)
    return summarize_rebalance(change) if change else ""


def all_of(layout: Layout, **of_d: int) -> list[NodeDescription]:
    return [*(node(name, layout) for name in "abc"), node("d", layout, **of_d)]


def test_a_balanced_cluster_has_no_change_in_progress() -> None:
    layout = layout_of("abcd")

    assert current_rebalance(snapshot_under(layout, *all_of(layout))) is None


def test_join_progress_counts_transferred_partitions() -> None:
    layout = layout_of("abc")
    moved = with_reads_moved(JOINING)

    assert progress_text(snapshot_under(layout, *all_of(layout))) == "rebalancing is about to start; receiving: d"
    assert (
        progress_text(snapshot_under(JOINING, *all_of(layout)))
        == "0 of 12 partition replicas transferred; receiving: d"
    )
    assert (
        progress_text(snapshot_under(JOINING, *all_of(JOINING, partitions__taking_over=5)))
        == "7 of 12 partition replicas transferred; receiving: d"
    )
    assert (
        progress_text(snapshot_under(moved, *all_of(moved))) == "12 of 12 partition replicas transferred; receiving: d"
    )


def test_a_leave_is_in_progress_until_all_records_are_handed_off() -> None:
    taken = "12 of 12 partition replicas transferred; receiving: a, b and c; leaving: d"
    left = "3 partitions and 7 hints left to hand off; leaving: d"
    rest = at_rest(with_reads_moved(LEAVING))
    *others, d = all_of(rest, partitions__left_over=3)
    d = replace(d, hints=(HintsHeld("c", 7, 100, 185_000),))

    assert progress_text(snapshot_under(LEAVING, *all_of(LEAVING), d="leaving")) == taken
    assert progress_text(snapshot_under(rest, *others, d, d="leaving")) == left
    assert progress_text(snapshot_under(rest, *others[:2], d, d="leaving", down="c")).endswith(
        "; waiting for c (down for 3 min)"
    )


def test_only_blocking_members_are_named() -> None:
    a, b, c, d = all_of(JOINING, partitions__taking_over=5)

    assert "waits" not in progress_text(snapshot_under(JOINING, a, b, d, down="c"))
    assert progress_text(snapshot_under(JOINING, a, d, down="bc")).endswith("; waiting for b (down) and c (down)")
    assert progress_text(snapshot_under(JOINING, a, b, c, down="d")).endswith("; waiting for d (down)")
    assert progress_text(snapshot_under(JOINING, a, b, c)).endswith("; waiting for d (not responding)")


def test_members_needed_for_n_replicas_block_a_leave() -> None:
    layout = layout_of("abcd")
    a, b, _, d = all_of(layout)

    assert progress_text(snapshot_under(layout, a, b, d, down="c", d="leaving")) == (
        "rebalancing is about to start; leaving: d; waiting for c (down)"
    )


def test_other_members_take_over_from_a_removed_member() -> None:
    *others, _ = all_of(LEAVING)

    assert (
        progress_text(snapshot_under(LEAVING, *others, d="removed"))
        == "12 of 12 partition replicas transferred; receiving: a, b and c"
    )
    assert progress_text(snapshot_under(layout_of("abcd"), *others, d="removed")) == "rebalancing is about to start"


def test_a_live_receiver_that_is_stuck_is_named_with_the_reason():
    nodes = all_of(JOINING, partitions__taking_over=5, rebalance__lacks_space=1)

    assert progress_text(snapshot_under(JOINING, *nodes)).endswith("waiting for d (disk full)")


def test_a_conversion_that_waits_for_a_full_disk_names_the_owner_and_the_remedy():
    pending = replace(layout_of("abcd"), placement="pending")
    nodes = [*all_of(pending)[:3], all_of(pending, rebalance__lacks_space=1)[3]]

    rebalance = current_rebalance(snapshot_under(pending, *nodes))

    assert rebalance.remedies == ["waiting for d (disk full): free space or enlarge its disk"]
