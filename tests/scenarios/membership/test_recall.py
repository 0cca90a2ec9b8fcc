"""After most voters have lost their disks, no layout is decided until every member has reported the one that it has."""

import pytest
from msgspec.structs import replace
from support.scenarios import request_id, send_request

from zdynamo.admin.rebalance import current_rebalance
from zdynamo.admin.snapshot import ClusterSnapshot
from zdynamo.protocol.client import DescribeNode
from zdynamo.protocol.layouts import LayoutAccept, LayoutPrepare
from zdynamo.testkit import simulate


def layout_of(sim, name):
    return sim.simulation.nodes[name].view.layout


def start_empty(sim, names):
    for name in names:
        sim.kill(name)
    for name in names:
        sim.start(name, empty=True)


def describe(sim, name):
    return send_request(sim.simulation, name, DescribeNode(request_id(), ""))


def decide_without_one_voter(sim, joining):
    """Add nodes. Return the voter that is cut off just before the others decide to move the reads."""
    voters = sorted(sim.names)
    unaware = []

    def cut_off(sender, message):
        if isinstance(message, LayoutAccept) and message.layout.step == "leaving" and not unaware:
            unaware.append(next(name for name in voters if name != sender))
            sim.isolate(unaware[0])

    sim.simulation.on_message = cut_off
    sim.simulation.tick_ms = 1
    for name in joining:
        sim.join(name)
    sim.run_until(lambda: unaware and all(layout_of(sim, name).step == "leaving" for name in joining))
    sim.simulation.tick_ms = 100
    return unaware[0]


@pytest.mark.slow
def test_a_layout_that_only_a_new_member_has_is_not_decided_again():
    sim = simulate(nodes=3, partitions=4)
    unaware = decide_without_one_voter(sim, joining="d")
    decided = layout_of(sim, "d")
    sim.heal()
    sim.isolate("d")

    start_empty(sim, sorted({*"abc"} - {unaware}))
    sim.run(12_000)

    assert [layout_of(sim, name).number for name in "abc"] == [decided.number - 1] * 3

    sim.heal()
    sim.wait_until_ready()

    assert {layout_of(sim, name).places for name in "abcd"} == {decided.places}


@pytest.mark.slow
def test_a_copy_of_a_voter_does_not_undo_its_vote():
    """The copy is from the node's last run, so no peer remembers a later start."""
    sim = simulate(nodes=3, partitions=4)
    sim.simulation.limits = replace(sim.simulation.limits, rollback_ms=1_000)  # For the node that restarts.
    copies = {}
    sim.simulation.on_output = lambda name, _: keep_copy_before_vote(sim, name, copies)
    unaware = decide_without_one_voter(sim, joining="d")
    sim.simulation.on_output = None
    reverted, aware = sorted({*"abc"} - {unaware})
    sim.kill(reverted)
    sim.run(100)
    sim.heal()
    sim.split([reverted, unaware], [aware, "d"])

    sim.simulation.disks[reverted] = copies[reverted]
    sim.start(reverted)
    sim.run(12_000)  # The join would be rolled back.

    assert layout_of(sim, reverted) == layout_of(sim, unaware) == copies[reverted].kept.layout


def keep_copy_before_vote(sim, name, copies):
    disk = sim.simulation.disks[name]
    if name not in copies and disk.kept.layout and disk.kept.layout.step == "taking":
        copies[name] = disk.copy()


def blocked_cluster():
    """Return a cluster that has lost two of three disks, and whose join of `e` waits for the dead non-owner `d`."""
    sim = simulate(nodes=3, partitions=4)
    sim.simulation.without_auto_join.add("d")
    sim.join("d")
    sim.run(500)
    sim.kill("d")
    start_empty(sim, "ab")
    sim.join("e")
    sim.wait_until_down("d")
    sim.run(2_000)
    assert len(layout_of(sim, "c").voters) == 3
    return sim


def test_the_status_names_the_member_that_layout_changes_wait_for():
    sim = blocked_cluster()
    descriptions = {each.id: each for each in (describe(sim, name) for name in "abce")}
    snapshot = ClusterSnapshot(sim.client().topology(), descriptions, {sim.simulation.disks["d"].kept.node: "down"})

    notices = [notice for notice in snapshot.notices(snapshot.members) if "layout changes wait for d," in notice]

    assert len(notices) == 1 and notices[0].endswith("start, replace or remove d (reported by a, b)")
    assert [(each.name, each.state) for each in current_rebalance(snapshot).waits_for] == [("d", "down")]
    assert sim.client().put("k", "v")


def test_the_status_names_a_live_member_that_cannot_save_its_promise():
    sim = simulate(nodes=3, partitions=4)
    store = sim.simulation.disks["c"].store
    store.disk_space = "none"
    sim.stop("a")
    sim.simulation.disks["a"] = sim.simulation.disks["a"].copy()
    sim.start("a")

    sim.run(6_000)
    while_full = describe(sim, "a").notices
    store.disk_space = "enough"
    sim.run(3_000)

    [notice] = [notice for notice in while_full if notice.startswith("layout changes wait for c,")]
    assert "disk space" in notice and "remove" not in notice
    assert "rebalance.awaits_members" not in describe(sim, "a").counters


@pytest.mark.slow
@pytest.mark.parametrize(
    "remedy",
    [
        lambda sim: sim.remove("d"),
        pytest.param(lambda sim: sim.start("d"), marks=pytest.mark.slow),
        pytest.param(lambda sim: sim.start("d", empty=True), marks=pytest.mark.slow),
        pytest.param(lambda sim: sim.replace("d", by="x"), marks=pytest.mark.slow),
    ],
    ids=["remove", "start", "start empty", "replace"],
)
def test_the_wait_for_a_dead_member_ends(remedy):
    sim = blocked_cluster()

    remedy(sim)
    sim.run_until(lambda: len(layout_of(sim, "c").voters) == 4, at_most_ms=15_000)

    assert not any("rebalance.awaits_members" in describe(sim, name).counters for name in "ab")


@pytest.mark.slow
def test_a_cluster_whose_nodes_were_all_moved_changes_its_layout_after_one_of_them_has_died():
    sim = simulate(nodes=3, partitions=4)
    for name in "abc":
        sim.stop(name)
        sim.simulation.disks[name] = sim.simulation.disks[name].copy()
    for name in "abc":
        sim.start(name)
    sim.wait_until_ready()
    sim.run(2_000)
    sim.kill("c")

    sim.join("d")
    sim.run_until(lambda: layout_of(sim, "a").step == "rest" and len(layout_of(sim, "a").voters) == 4)

    assert sim.client().put("k", "v")


def test_the_status_does_not_advise_removing_a_member_that_others_reach():
    sim = simulate(nodes=3, partitions=4)
    sim.stop("a")
    sim.simulation.disks["a"] = sim.simulation.disks["a"].copy()
    sim.cut("a", "c")
    sim.start("a")

    sim.run_until(lambda: sim.state("a", "c") == "unreachable")

    [notice] = [notice for notice in describe(sim, "a").notices if notice.startswith("layout changes wait for c,")]
    assert notice.endswith(": repair the network to c")


@pytest.mark.slow
@pytest.mark.parametrize(("nodes", "sync_ms"), [(4, 2), pytest.param(12, 20, marks=pytest.mark.slow)])
def test_a_moved_cluster_waits_quietly_for_its_last_node_and_then_changes_its_layout(nodes, sync_ms):
    sim = simulate(nodes=nodes, partitions=8)
    sim.simulation.tick_ms, sim.simulation.draw_sync_ms = 250, lambda: sync_ms
    *early, last = sim.names
    for name in sim.names:
        sim.stop(name)
        sim.simulation.disks[name] = sim.simulation.disks[name].copy()
    for name in early:
        sim.start(name)
    sim.run(3_000)
    ballots = []
    sim.simulation.on_send = lambda _, __, sent: isinstance(sent, LayoutPrepare) and ballots.append(sent.ballot)
    sim.run(20_000)
    assert len(set(ballots)) == len(early)

    sim.start(last)
    started_ms = sim.time_ms
    sim.run_until(
        lambda: not any(node.view is None or node.view.is_recalling for node in sim.simulation.nodes.values())
    )
    sim.client().create_bucket("new", conflict="lww")

    assert sim.time_ms - started_ms < 5_000
