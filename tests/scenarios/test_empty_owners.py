"""Strict reads fail while so many owners have started empty that an acknowledged write may be missing."""

from functools import partial

import pytest
from support.scenarios import accept_loss, all_own, get, put, request_id, send_request, values

from zdynamo.core.recovery_causes import LOSS_REMEDIES
from zdynamo.errors import QuorumNotMet
from zdynamo.protocol.background import PartitionPage
from zdynamo.protocol.client import ChangeMember, DescribeNode, SurveyKeys
from zdynamo.simulation.backups import as_rejoining
from zdynamo.simulation.checks import cluster_invariants
from zdynamo.simulation.disk import Disk
from zdynamo.testkit import simulate

refusal = partial(pytest.raises, QuorumNotMet, match=LOSS_REMEDIES)


def partitions_of(sim):
    return [each for process in sim.simulation.nodes.values() for each in process.node.replica.partitions.values()]


def wait_for_recovery(sim):
    sim.run_until(lambda: not any(cluster_invariants.one_view(sim.simulation)))
    sim.run_until(lambda: all(each.is_settled and not (each.owned and each.is_unshared) for each in partitions_of(sim)))


def swap(sim, disks, *, waits=True):
    """Restart nodes with other disks, and return those that they had."""
    simulation = sim.simulation
    before = {name: simulation.disks[name] for name in disks}
    for name, disk in disks.items():
        simulation.kill(name)
        simulation.disks[name] = disk
    for name in disks:
        simulation.start(name, *sorted(simulation.disks.keys() - {name}))
    if waits:
        wait_for_recovery(sim)
    return before


def start_empty(sim, names, *, waits=True):
    return swap(sim, {name: Disk() for name in names}, waits=waits)


def with_write_that_c_missed(**options):
    sim = simulate(nodes=3, partitions=1, **options)
    sim.client().put("k", "old", w=3)
    sim.simulation.network.isolate("c", "abc")
    sim.client(via="a").put("k", "new")
    return sim


def lose_write(**options):
    """Return a cluster whose only copies of the value "new" are on the detached disks of a and b, and those disks."""
    sim = with_write_that_c_missed(**options)
    disks = start_empty(sim, "ab", waits=False)
    sim.simulation.network.heal()
    wait_for_recovery(sim)
    return sim, disks


def refusing(sim):
    describe = lambda name: send_request(sim.simulation, name, DescribeNode(request_id(), ""))  # noqa: E731
    return "".join(name for name in sorted(sim.simulation.nodes) if describe(name).lacking_writes)


@pytest.mark.parametrize("via", [None, "a", "c"])
def test_every_call_that_reads_fails_and_names_both_remedies(via):
    sim, _ = lose_write()
    db = sim.client(via=via)

    for call in (
        lambda: db.get("k"),
        lambda: db.get("k", r=3),
        lambda: list(db.keys()),
        lambda: list(db.items()),
        lambda: db.put("other", 1, if_absent=True),
        lambda: db.update("k", str.upper),
        lambda: db.delete("k"),
        lambda: db.expire("k", 60_000),
    ):
        with refusal():
            call()


@pytest.mark.parametrize("via", "ac")
def test_owners_that_agree_on_the_remaining_data_fail_batched_gets(via):
    sim, _ = lose_write()
    keys = ["k", *map(str, range(40))]

    results = sim.client(via=via).get_many(keys, return_exceptions=True)

    assert {type(each) for each in results.values()} == {QuorumNotMet}


def test_a_listing_fails_if_all_owners_agree_that_the_partition_is_empty():
    sim = simulate(nodes=4, partitions=4)
    sim.client().put("k", "v")
    owners = sim.owners("k")
    start_empty(sim, owners)
    partition = sim.simulation.storage_key("default", b"k")[1]

    surveyed = send_request(sim.simulation, owners[0], SurveyKeys(request_id(), "", 1_000, "default", 0))

    assert partition not in dict(surveyed.partitions)
    with refusal():
        list(sim.client().keys())


def test_a_watch_reports_no_state_until_the_disk_returns():
    sim, disks = lose_write()

    with sim.client().watch("k") as watch:
        stale = watch.next(30_000)
        swap(sim, {"a": disks["a"]})
        fresh = watch.next(30_000)

    assert (stale.type, LOSS_REMEDIES in str(stale.error), fresh.value) == ("stale", True, "new")


def test_the_list_of_buckets_fails_because_a_whole_bucket_may_be_missing():
    sim, _ = lose_write()

    with pytest.raises(QuorumNotMet, match="have lost data"):
        sim.client().all_buckets()


def test_the_status_of_each_empty_owner_names_both_remedies():
    sim, _ = lose_write()

    notices = {name: send_request(sim.simulation, name, DescribeNode(request_id(), "")).notices for name in "abc"}

    assert [name for name in "abc" if any(LOSS_REMEDIES in notice for notice in notices[name])] == ["a", "b"]


def test_reads_already_fail_while_the_empty_owners_recover():
    sim = with_write_that_c_missed()
    sim.simulation.withheld = frozenset({PartitionPage})
    start_empty(sim, "ab", waits=False)
    sim.simulation.network.heal()
    sim.run_until(lambda: not any(cluster_invariants.one_view(sim.simulation)))
    sim.run(1_000)

    assert [each.state for each in partitions_of(sim)].count("comparing") == 2
    for call in (lambda db: db.get("k"), lambda db: list(db.keys())):
        with refusal():
            call(sim.client())


def test_puts_and_their_retries_continue_even_without_the_intact_owner():
    sim, _ = lose_write()
    sim.stop("c")

    put(sim.simulation, "a", b"first", b"v")
    put(sim.simulation, "a", b"retried", b"v", attempt=2)
    sim.start("c")
    wait_for_recovery(sim)
    accept_loss(sim.simulation)

    assert [values(get(sim.simulation, "c", key)) for key in (b"first", b"retried")] == [{b"v"}] * 2


def test_a_read_that_lowers_r_to_1_returns_the_remaining_data():
    sim, _ = lose_write()
    db = sim.client(via="a")

    assert (db.get("k", r=1).value, db.get("absent", r=1).exists, list(db.keys(r=1))) == ("old", False, [b"k"])


def test_a_sloppy_bucket_keeps_serving():
    sim, _ = lose_write(sloppy=True)
    db = sim.client(via="a")

    assert (db.get("k").value, db.get("absent").exists, list(db.keys())) == ("old", False, [b"k"])
    assert [each.name for each in db.all_buckets()] == ["default"]


def test_one_returning_disk_of_two_ends_the_refusal_on_all_owners():
    sim, disks = lose_write()

    swap(sim, {"a": disks["a"]})
    sim.stop("a")

    assert (refusing(sim), sim.client(via="b").get("k").value) == ("", "new")


def test_a_returning_disk_without_records_ends_the_refusal_too():
    sim = simulate(nodes=3, partitions=1)
    disks = start_empty(sim, "ab")
    assert refusing(sim) == "ab"

    swap(sim, {"a": disks["a"]})

    assert refusing(sim) == ""


def test_if_all_owners_started_empty_two_disks_must_return():
    sim = simulate(nodes=4, partitions=4)
    first, second, third = sim.owners("k")
    sim.stop(first)
    sim.client().put("k", "v")
    disks = start_empty(sim, (first, second, third))

    swap(sim, {first: disks[first]})
    with refusal():
        sim.client().get("k")
    swap(sim, {second: disks[second]})

    assert (refusing(sim), sim.client().get("k").value) == ("", "v")


def test_the_refusal_and_then_its_acceptance_outlast_a_power_failure():
    sim, _ = lose_write()

    def black_out():
        for name in "abc":
            sim.simulation.cut_power(name)
        swap(sim, dict(sim.simulation.disks))

    black_out()
    with refusal():
        sim.client().get("k")
    accept_loss(sim.simulation)
    black_out()

    assert (refusing(sim), sim.client().get("k").value) == ("", "old")


@pytest.mark.slow
def test_neither_time_nor_another_empty_start_ends_the_refusal():
    sim, _ = lose_write()
    for name in "abc":
        start_empty(sim, name)
    sim.run(120_000)

    with refusal():
        sim.client().get("k")


def test_a_backup_does_not_end_the_refusal():
    sim = with_write_that_c_missed()
    backup = as_rejoining(sim.simulation.disks["a"].copy(), sim.simulation.nodes["a"].view)
    sim.client(via="a").put("k", "after the backup")
    swap(sim, {"a": backup, "b": Disk()}, waits=False)
    sim.simulation.network.heal()
    wait_for_recovery(sim)

    with refusal():
        sim.client().get("k")
    accept_loss(sim.simulation)
    assert sim.client().get("k").value == "new"


def remove(sim, name):
    sim.stop(name)
    removed = sim.simulation.disks.pop(name).kept.node
    sim.run_until(lambda: all(removed in each.node.placement.down for each in sim.simulation.nodes.values()))
    send_request(sim.simulation, "c", ChangeMember(request_id(), "", removed, "remove"))
    sim.run_until(lambda: not any(removed in view.layout.member_ids for view in sim.simulation.views))


def test_a_new_owner_inherits_the_refusal_of_its_predecessor():
    sim = simulate(nodes=3, partitions=4)
    start_empty(sim, "ab")

    sim.simulation.start("d", "c")
    sim.run_until(lambda: sim.simulation.all_see("abcd") and all_own(sim.simulation))
    wait_for_recovery(sim)

    assert "d" in refusing(sim)
    results = sim.client().get_many(map(str, range(20)), return_exceptions=True)
    assert {type(each) for each in results.values()} == {QuorumNotMet}


def test_the_refusal_outlasts_the_removal_of_an_empty_owner_and_a_later_join():
    sim, _ = lose_write()
    remove(sim, "a")

    sim.simulation.start("d", "c")
    sim.run_until(lambda: sim.simulation.all_see("bcd") and all_own(sim.simulation))
    wait_for_recovery(sim)

    with refusal():
        sim.client().get("k")


def test_fewer_owners_do_not_lower_the_proof():
    sim, _ = lose_write()
    remove(sim, "a")

    swap(sim, {"b": sim.simulation.disks["b"].copy()})

    with refusal():
        sim.client().get("k")


def test_a_single_node_that_loses_its_store_refuses_only_until_the_loss_is_accepted():
    sim = simulate(nodes=1, partitions=1)
    disk = Disk()
    disk.kept = sim.simulation.disks["a"].kept
    swap(sim, {"a": disk})
    with refusal():
        sim.client().get("k")

    accept_loss(sim.simulation)
    sim.client().create_bucket("next-layout")
    wait_for_recovery(sim)

    assert not sim.client().get("k").exists


@pytest.mark.parametrize("nodes", [2, 3])
def test_one_lost_disk_fails_no_read_during_or_after_its_recovery(nodes):
    sim = simulate(nodes=nodes, partitions=1)
    sim.client().put("k", "v")
    sim.simulation.withheld = frozenset({PartitionPage})
    start_empty(sim, "a", waits=False)
    sim.run_until(lambda: not any(cluster_invariants.one_view(sim.simulation)))
    sim.run(1_000)

    during = sim.client(via="a").get("k", r=nodes).value, list(sim.client(via="a").keys(r=nodes))
    sim.simulation.withheld = frozenset()
    wait_for_recovery(sim)

    assert (during, refusing(sim)) == (("v", [b"k"]), "")


def test_one_lost_disk_needs_no_operator_although_another_owner_recovers_from_a_move():
    sim = simulate(nodes=3, partitions=1)
    sim.client().put("k", "v")
    moved = sim.simulation.disks["b"].copy()

    swap(sim, {"a": Disk(), "b": moved})

    assert (refusing(sim), sim.client().get("k").value) == ("", "v")


@pytest.mark.parametrize("names", ["a", "abc"])
def test_moved_nodes_keep_serving(names):
    sim = simulate(nodes=len(names), partitions=1)
    sim.client().put("k", "v")

    swap(sim, {name: sim.simulation.disks[name].copy() for name in names})

    assert sim.client().get("k").value == "v"


def test_the_memory_engine_keeps_serving():
    sim = simulate(nodes=3, partitions=1)
    sim.client().put("k", "v", w=3)
    disks = {name: Disk() for name in "ab"}
    for disk in disks.values():
        disk.store.durable = False

    swap(sim, disks)

    assert (refusing(sim), sim.client().get("k").value) == ("", "v")
