"""Strict reads fail while so many owners were reverted to snapshots that an acknowledged write may be missing."""

import pytest
from support.reversions import durable_cluster, old_copies
from support.scenarios import accept_loss

from zdynamo.core.recovery_causes import LOSS_REMEDIES
from zdynamo.core.store import LOST_WRITES_KEY
from zdynamo.errors import QuorumNotMet
from zdynamo.simulation.disk import Disk
from zdynamo.simulation.memory_snapshot import copy_process


def with_missed_write(take_snapshot):
    """Return a cluster, the owners of "k" and snapshots of the first two, which alone have stored "new" since.

    The fourth node has heard their later marks.
    """
    sim = durable_cluster(nodes=4)
    sim.simulation.tick_ms = 10
    owners = sim.owners("k")
    sim.client().put("k", "old", w=3)
    sim.stop(owners[2])
    snapshots = {name: take_snapshot(sim, name) for name in owners[:2]}
    sim.client().put("k", "new")
    sim.run(2_500)
    return sim, owners, snapshots


def of_disk(sim, name):
    return sim.simulation.disks[name].copy(snapshot=True)


def before_restart(sim, name, restarts=1):
    sim.stop(name)
    snapshot = of_disk(sim, name)
    for _ in range(restarts):
        sim.simulation.kill(name)
        sim.start(name)
        sim.run(1_200)
    return snapshot


def before_three_restarts(sim, name):
    return before_restart(sim, name, restarts=3)


def of_files(sim, name):
    return sim.simulation.disks[name].copy()


def with_memory(sim, name):
    sim.run_until(lambda: copy_process(sim.simulation.nodes[name]) is not None)
    return copy_process(sim.simulation.nodes[name])


def restart(sim, owners, snapshots):
    """Restart the nodes from their snapshots together, start the stopped owners, and let all recover."""
    simulation = sim.simulation
    for name in snapshots:
        simulation.kill(name)
    for name, snapshot in snapshots.items():
        if isinstance(snapshot, Disk):
            simulation.disks[name] = snapshot
        else:
            simulation.resume_snapshot(snapshot)
    for name in owners:
        if name not in simulation.nodes:
            simulation.start(name, *sorted(simulation.disks.keys() - {name}))
    sim.run(3_000)


def stop_witness(sim, owners):
    (witness,) = sim.simulation.disks.keys() - set(owners)
    sim.stop(witness)
    return witness


SLOW_SNAPSHOTS = (before_restart, before_three_restarts, of_files, with_memory)
SNAPSHOTS = [of_disk, *(pytest.param(each, marks=pytest.mark.slow) for each in SLOW_SNAPSHOTS)]


@pytest.mark.parametrize("take_snapshot", SNAPSHOTS)
def test_reads_fail_after_two_owners_were_reverted_until_the_loss_is_accepted(take_snapshot):
    sim, owners, snapshots = with_missed_write(take_snapshot)

    restart(sim, owners, snapshots)

    for name in owners:
        with pytest.raises(QuorumNotMet, match=LOSS_REMEDIES):
            sim.client(via=name).get("k")
    sim.client().put("other", 1)
    accept_loss(sim.simulation)
    restart(sim, owners, {name: sim.simulation.disks[name] for name in snapshots})
    assert sim.client().get("k").value == "old"


@pytest.mark.parametrize("take_snapshot", SNAPSHOTS)
def test_one_reverted_owner_needs_no_operator(take_snapshot):
    sim, owners, snapshots = with_missed_write(take_snapshot)

    restart(sim, owners, {owners[0]: snapshots[owners[0]]})
    sim.stop(owners[1])

    assert sim.client().get("k").value == "new"


@pytest.mark.slow
def test_reads_fail_after_one_owner_was_reverted_and_the_other_started_empty():
    sim, owners, snapshots = with_missed_write(of_disk)

    restart(sim, owners, snapshots | {owners[1]: Disk()})

    with pytest.raises(QuorumNotMet, match=LOSS_REMEDIES):
        sim.client().get("k")


@pytest.mark.slow
@pytest.mark.parametrize("restarts", [0, 1])
@pytest.mark.parametrize("take_snapshot", [of_files, of_disk, before_restart])
def test_reads_fail_once_a_late_member_proves_that_two_copies_are_old(take_snapshot, restarts):
    sim, owners, snapshots = with_missed_write(take_snapshot)
    witness = stop_witness(sim, owners)
    for _ in range(1 + restarts):
        restart(sim, owners, snapshots)

    sim.start(witness)
    sim.run(3_000)

    with pytest.raises(QuorumNotMet, match=LOSS_REMEDIES):
        sim.client().get("k")


@pytest.mark.slow
@pytest.mark.parametrize("take_snapshot", [of_files, of_disk])
def test_reads_fail_if_the_witness_reaches_one_reverted_owner_later(take_snapshot):
    sim, owners, snapshots = with_missed_write(take_snapshot)
    witness = stop_witness(sim, owners)
    restart(sim, owners, snapshots)

    sim.cut(witness, owners[1])
    sim.start(witness)
    sim.run(3_000)
    sim.heal()
    sim.run(5_000)

    with pytest.raises(QuorumNotMet, match=LOSS_REMEDIES):
        sim.client().get("k")


def cut_power(sim, names):
    for name in names:
        sim.simulation.cut_power(name)
    for name in names:
        sim.start(name)
    sim.run(3_000)


def assert_reads_fail(sim):
    with pytest.raises(QuorumNotMet, match=LOSS_REMEDIES):
        sim.client().get("k")


@pytest.mark.parametrize(
    ("take_snapshot", "restarted"),
    [
        (of_disk, (0, 1)),
        (with_memory, (0, 1)),
        pytest.param(with_memory, (), marks=pytest.mark.slow),
        *(pytest.param(of_disk, each, marks=pytest.mark.slow) for each in ((), (0,), (1,), (0, 0))),
        *(pytest.param(each, (0, 1), marks=pytest.mark.slow) for each in SLOW_SNAPSHOTS[:-1]),
    ],
)
def test_reads_fail_once_the_source_of_an_empty_owner_turns_out_reverted(take_snapshot, restarted):
    sim, owners, snapshots = with_missed_write(take_snapshot)
    witness = stop_witness(sim, owners)
    restart(sim, owners, snapshots | {owners[1]: Disk()})
    assert sim.client().get("k").value == "old"
    for index in restarted:
        cut_power(sim, [owners[index]])

    sim.start(witness)
    sim.run(3_000)

    assert_reads_fail(sim)


@pytest.mark.slow
@pytest.mark.parametrize("restarts", [1, 3])
def test_a_resumed_process_is_detected_by_a_member_that_it_had_not_reached(restarts):
    sim = durable_cluster()
    sim.simulation.tick_ms = 10
    sim.stop("c")
    cut_power(sim, "a")
    snapshot = with_memory(sim, "a")
    sim.start("c")
    sim.stop("b")
    sim.client().put("k", "new")
    sim.stop("c")

    restart(sim, "ab", {"a": snapshot})
    for _ in range(restarts):
        for number in range(20):  # The marks pass those of the lost run.
            sim.client().put(f"other:{number}", number)
            sim.run(100)
        cut_power(sim, "a")
    sim.start("c")
    sim.run(3_000)
    sim.stop("c")

    assert (sim.client().get("k").value, old_copies(sim)) == ("new", {"a"})


@pytest.mark.slow
def test_a_source_revokes_its_pages_although_it_restarts_after_the_proof():
    sim, owners, snapshots = with_missed_write(of_disk)
    witness = stop_witness(sim, owners)
    restart(sim, owners, snapshots | {owners[1]: Disk()})
    sim.stop(owners[1])
    sim.start(witness)
    sim.run(3_000)

    cut_power(sim, owners[:1])
    restart(sim, owners, {})

    assert_reads_fail(sim)


@pytest.mark.slow
def test_reads_fail_once_the_source_of_a_push_turns_out_reverted():
    sim, owners, snapshots = with_missed_write(of_disk)
    witness = stop_witness(sim, owners)
    for name in snapshots:
        sim.simulation.kill(name)
    sim.simulation.start(owners[2])
    for name in snapshots:
        sim.simulation.disks[name] = Disk()
        sim.simulation.start(name, owners[2])
    sim.run(8_000)
    assert_reads_fail(sim)
    restart(sim, owners, {owners[0]: snapshots[owners[0]]})
    assert sim.client().get("k").value == "old"

    sim.start(witness)
    sim.run(3_000)

    assert_reads_fail(sim)


@pytest.mark.slow
@pytest.mark.parametrize("take_snapshot", [of_disk, with_memory])
def test_a_source_that_is_reverted_after_the_refill_needs_no_operator(take_snapshot):
    sim, owners, _ = with_missed_write(of_disk)
    restart(sim, owners, {owners[1]: Disk()})
    snapshot = take_snapshot(sim, owners[0])
    sim.client().put("k", "newer")
    sim.run(2_500)

    restart(sim, owners, {owners[0]: snapshot})
    sim.stop(owners[2])

    assert sim.client().get("k").value == "newer"


@pytest.mark.parametrize("take_snapshot", [of_disk, pytest.param(with_memory, marks=pytest.mark.slow)])
def test_a_refill_during_an_outage_stands_if_its_source_is_reverted_after_that_outage(take_snapshot):
    sim, owners, _ = with_missed_write(of_disk)
    witness = stop_witness(sim, owners)
    restart(sim, owners, {owners[1]: Disk()})
    snapshot = take_snapshot(sim, owners[0])
    sim.start(witness)
    sim.client().put("k", "newer")
    sim.run(2_500)
    for name in owners[1:]:  # The returned member must be the first to prove the reversion.
        sim.stop(name)

    restart(sim, owners[:1], {owners[0]: snapshot})
    restart(sim, owners, {})
    sim.stop(owners[2])

    assert (sim.client().get("k").value, owners[0] in old_copies(sim)) == ("newer", True)


@pytest.mark.slow
def test_a_transfer_from_before_the_proof_does_not_count():
    sim, owners, snapshots = with_missed_write(lambda sim, name: (of_files(sim, name), of_disk(sim, name)))
    witness = stop_witness(sim, owners)
    restart(sim, owners[:2], {owners[0]: snapshots[owners[0]][0], owners[1]: snapshots[owners[1]][1]})

    sim.start(witness)
    sim.run(3_000)
    restart(sim, owners, {})

    with pytest.raises(QuorumNotMet, match=LOSS_REMEDIES):
        sim.client().get("k")


@pytest.mark.slow
def test_reads_fail_after_a_second_reversion_to_processes_that_have_since_restarted():
    sim, owners, snapshots = with_missed_write(of_disk)
    restart(sim, owners, snapshots)
    accept_loss(sim.simulation)
    sim.stop(owners[2])
    sim.run(2_500)
    snapshots = {name: with_memory(sim, name) for name in owners[:2]}
    restart(sim, owners[:2], {name: sim.simulation.disks[name] for name in snapshots})
    sim.client().put("k", "new")
    sim.run(2_500)

    restart(sim, owners, snapshots)

    with pytest.raises(QuorumNotMet, match=LOSS_REMEDIES):
        sim.client().get("k")


@pytest.mark.slow
def test_a_late_proof_of_a_truncated_log_that_was_refilled_needs_no_operator():
    sim, owners, _ = with_missed_write(of_disk)
    sim.stop(owners[1])
    truncated = of_disk(sim, owners[0])
    sim.client(via=owners[0]).put("k", "new", w=1)  # Only the fourth node hears this mark.
    sim.run(2_500)
    witness = stop_witness(sim, owners)
    truncated.store.put(LOST_WRITES_KEY, b"", synced=True)
    truncated.store.commit()
    restart(sim, owners, {owners[0]: truncated})
    sim.simulation.kill(owners[1])

    sim.start(witness)
    sim.run(1_000)
    restart(sim, owners, {owners[1]: Disk()})

    assert sim.client().get("k").value == "new"


@pytest.mark.slow
def test_owners_that_move_together_need_no_operator_when_a_member_returns():
    sim, owners, _ = with_missed_write(of_disk)
    witness = stop_witness(sim, owners)
    moved = {name: of_files(sim, name) for name in owners[:2]}
    for _ in range(2):
        restart(sim, owners, moved)

    sim.start(witness)
    sim.run(3_000)

    assert (sim.client().get("k").value, old_copies(sim)) == ("new", set())


@pytest.mark.parametrize("stand_in", ["empty", pytest.param("copy", marks=pytest.mark.slow)])
def test_volumes_that_return_together_are_not_taken_for_snapshots(stand_in):
    sim, owners, copies = with_missed_write(of_files)
    volumes = {name: sim.simulation.disks[name] for name in copies}
    restart(sim, owners, copies if stand_in == "copy" else {name: Disk() for name in copies})

    restart(sim, owners, volumes)

    assert (sim.client().get("k").value, old_copies(sim)) == ("new", set(volumes))
