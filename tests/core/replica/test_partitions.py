"""What a node knows of its partitions over restarts and power cuts: what it may have lost, and the reaping rounds."""

import pytest
from support.nodes import layout_changing, placement_owning, view
from support.records import record

from zdynamo.core.replica.partitions import TAKES_OVER, TOOK_OVER, Partitions, Transfer
from zdynamo.core.replica.startup_check import COPIED, LOST_DISK, POWER_CUT
from zdynamo.core.ring.layout import at_rest, build_layout, with_reads_moved
from zdynamo.core.ring.placement import Placement
from zdynamo.core.store import Store
from zdynamo.protocol.cluster import Layout
from zdynamo.simulation.disk import SimulatedStore
from zdynamo.storage.memory import MemoryStore

OWNED = range(16)
ALL_OWNED = placement_owning(OWNED)


def recovering(store: Store, *owned: int, loss: str = LOST_DISK) -> Partitions:
    """Partitions of a node that has lost what it held of those."""
    partitions = Partitions(store, loss=loss)
    partitions.adopt(placement_owning(owned))
    return partitions


@pytest.mark.parametrize(
    ("took_over", "loss", "reason"), [(False, "", ""), (True, "", TOOK_OVER), (False, LOST_DISK, LOST_DISK)]
)
def test_what_is_owned_is_settled_unless_it_may_have_been_lost(took_over: bool, loss: str, reason: str) -> None:
    partitions = Partitions(MemoryStore(), loss=loss)

    assert partitions.adopt(placement_owning(OWNED, took_over=took_over)) == reason
    assert partitions.recovering == (list(OWNED) if reason else [])
    assert {partitions[number].reason for number in OWNED} == {reason}


def test_only_what_is_owned_recovers() -> None:
    partitions = Partitions(MemoryStore(), loss=LOST_DISK)

    partitions.adopt(placement_owning([3, 5]))

    assert partitions.recovering == [3, 5]
    assert [partitions[number].owned for number in (2, 3, 4, 5)] == [False, True, False, True]


def test_a_partition_that_another_layout_gives_away_is_owned_no_more() -> None:
    partitions, before = Partitions(MemoryStore()), placement_owning([3, 5])
    partitions.adopt(before)

    partitions.adopt(placement_owning([5, 6], number=2))

    assert [number for number, partition in sorted(partitions.items()) if partition.owned] == [5, 6]


def test_a_loss_is_found_once() -> None:
    partitions = Partitions(MemoryStore(), loss=LOST_DISK)

    assert partitions.adopt(ALL_OWNED) == LOST_DISK
    assert partitions.adopt(placement_owning(OWNED, number=2, took_over=True)) == ""


def test_a_loss_that_was_found_before_any_layout_was_adopted_is_not_forgotten_by_a_restart() -> None:
    store = MemoryStore()
    Partitions(store, loss=POWER_CUT)
    store.commit()

    assert Partitions(store).adopt(ALL_OWNED) == POWER_CUT


def test_a_loss_is_remembered_over_a_restart_and_not_found_again() -> None:
    store = MemoryStore()
    recovering(store, *OWNED)
    store.commit()

    again = Partitions(store)

    assert again.adopt(ALL_OWNED) == ""
    assert again.recovering == list(OWNED)


def test_an_owner_that_has_had_a_layout_is_settled_after_a_restart() -> None:
    store = MemoryStore()
    Partitions(store).adopt(ALL_OWNED)
    store.commit()

    again = Partitions(store)

    assert again.adopt(placement_owning(OWNED, took_over=True)) == ""
    assert again.recovering == []


def test_what_has_been_settled_again_stays_so_over_a_power_cut() -> None:
    store = SimulatedStore()
    recovering(store, 3, 5)[3].settle()
    store.commit()

    store.cut_power()

    assert Partitions(store).recovering == [5]


def test_how_far_a_partition_has_been_compared_outlives_a_restart() -> None:
    store = MemoryStore()
    partition = recovering(store, 3)[3]
    partition.keep_transfer("b", Transfer(b"\0\3key", sure=False, whole=True))
    store.commit()

    assert Partitions(store)[3].transfers == {"b": Transfer(b"\0\3key", sure=False, whole=True)}


def test_a_power_cut_hides_no_worse_loss_that_was_found_just_before_it() -> None:
    store = MemoryStore()
    Partitions(store, loss=LOST_DISK)
    store.commit()

    partitions = Partitions(store, loss=POWER_CUT)

    assert partitions.adopt(ALL_OWNED) == LOST_DISK
    assert partitions.rounds_lost


@pytest.mark.parametrize("proven", [True, False])
def test_what_was_settled_without_proof_is_compared_again_when_there_is_another_layout(proven: bool) -> None:
    """An old copy from when its node was alone finds the others only later."""
    store = MemoryStore()
    recovering(store, 3)[3].settle(proven=proven)
    store.commit()

    partitions = Partitions(store)
    partitions.adopt(placement_owning([3], number=2))

    assert partitions.recovering == ([] if proven else [3])


# Partitions that change hands

TAKING = layout_changing("abc", "abcd")
LEAVING = with_reads_moved(TAKING)


def seen_by(me: str, layout: Layout) -> Placement:
    return Placement(view(me, "abcd".replace(me, ""), layout=layout))


TAKER = seen_by("d", TAKING)
TAKEN = [partition for partition in OWNED if TAKER.takes_over(partition)]


def test_who_is_to_own_a_partition_lacks_all_of_it() -> None:
    partitions = Partitions(MemoryStore())

    partitions.adopt(TAKER)

    assert partitions.recovering == TAKEN
    assert {partitions[number].reason for number in TAKEN} == {TAKES_OVER}
    assert len(TAKEN) == 12  # a quarter of 16 partitions with 3 copies each


def test_who_takes_a_partition_over_goes_on_after_a_restart() -> None:
    store = MemoryStore()
    partitions = Partitions(store)
    partitions.adopt(TAKER)
    partitions[TAKEN[0]].keep_transfer("a", Transfer(whole=True))
    store.commit()

    again = Partitions(store)
    again.adopt(TAKER)

    assert again[TAKEN[0]].transfers == {"a": Transfer(whole=True)}


@pytest.mark.parametrize(("skipped", "restarted", "counts"), [(0, False, True), (1, False, False), (0, True, False)])
def test_what_was_given_counts_under_the_next_layout_where_the_same_are_to_own_a_partition(
    skipped: int, restarted: bool, counts: bool
) -> None:
    """A node that has missed a layout, or may have, does not know who took writes under that."""
    partitions = Partitions(MemoryStore())
    partitions.adopt(TAKER)
    stays, changes, *_ = TAKEN
    for partition in (stays, changes):
        partitions[partition].keep_transfer("a", Transfer(whole=True))

    others = tuple(new[::-1] if at == changes else new for at, new in enumerate(TAKING.others))
    further = build_layout(TAKING.number + 1 + skipped, "taking", TAKING.members, TAKING.places, others)
    partitions.adopt(seen_by("d", further), None if restarted else TAKER)

    assert partitions[stays].transfers == ({"a": Transfer(whole=True)} if counts else {})
    assert partitions[changes].transfers == {}
    assert partitions.recovering == TAKEN


def test_who_has_all_when_it_begins_to_answer_reads_is_an_owner_like_others() -> None:
    partitions = Partitions(MemoryStore())
    partitions.adopt(TAKER)
    for number in TAKEN:
        partitions[number].settle()

    partitions.adopt(seen_by("d", LEAVING))

    assert partitions.recovering == []


def test_who_has_missed_the_layout_by_which_it_should_have_taken_a_partition_lacks_all_of_it() -> None:
    partitions = Partitions(MemoryStore())

    partitions.adopt(seen_by("d", LEAVING))

    assert partitions.recovering == TAKEN


def test_who_owns_a_partition_no_more_has_something_left_over_where_it_holds_records() -> None:
    store, before, after = MemoryStore(), seen_by("a", LEAVING), seen_by("a", at_rest(LEAVING))
    partitions = Partitions(store)
    partitions.adopt(before)
    kept, *lost = (number for number in OWNED if "a" not in after.writers[number])
    for number in set(OWNED).difference(lost):
        store.put(bytes((0, number)) + b"\x07defaultk", record())

    partitions.adopt(after)
    store.commit()

    assert lost
    assert [number for number, partition in Partitions(store).items() if partition.left_over] == [kept]


# Reaping rounds


def test_every_partition_begins_in_round_0_and_never_goes_back() -> None:
    partitions = Partitions(MemoryStore())

    partitions[5].begin_round(3)
    partitions[5].begin_round(2)

    assert [partitions[number].round for number in (0, 4, 5)] == [0, 0, 3]


def test_rounds_that_are_committed_outlive_a_power_cut() -> None:
    store = SimulatedStore()
    partitions = Partitions(store)
    for number in (0, 1, 255, 256, 32_767):
        partitions[number].begin_round(number + 1)
    store.commit()

    store.cut_power()

    again = Partitions(store)
    assert [again[number].round for number in (0, 1, 2, 255, 256, 32_767)] == [1, 2, 0, 256, 257, 32_768]


def test_only_what_is_from_before_the_previous_round_comes_too_late() -> None:
    partition = Partitions(MemoryStore())[0]
    partition.begin_round(5)

    assert [partition.is_straggler(round) for round in (0, 3, 4, 5, 6)] == [True, True, False, False, False]


@pytest.mark.parametrize(("loss", "lost"), [("", False), (POWER_CUT, False), (LOST_DISK, True), (COPIED, True)])
def test_rounds_are_lost_with_the_disk_but_not_with_the_power(loss: str, lost: bool) -> None:
    partitions = recovering(MemoryStore(), *OWNED, loss=loss)

    assert partitions.rounds_lost == lost
    assert partitions.may_hold_hints(99) == (not lost)


def test_lost_rounds_are_known_again_once_all_are_told_also_after_a_restart() -> None:
    store = MemoryStore()
    partitions = recovering(store, *OWNED)
    partitions.round_told(99)
    store.commit()
    told, forgotten = partitions.may_hold_hints(99), Partitions(store).may_hold_hints(99)

    partitions.mark_rounds(lost=False)
    store.commit()

    assert (told, forgotten, Partitions(store).may_hold_hints(99)) == (True, False, True)
