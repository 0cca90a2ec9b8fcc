"""Does a node notice at its start that its store may not hold all that it has acknowledged?"""

import pytest

from zdynamo.core.records.dots import Dots
from zdynamo.core.replica.startup_check import COPIED, LOST_DISK, LOST_WRITES, OLD_STORE, POWER_CUT, StartupCheck
from zdynamo.core.store import LOST_WRITES_KEY
from zdynamo.simulation.disk import SimulatedStore


def start(
    store: SimulatedStore, *, had_data: bool = True, generation: int = 1, machine: str = "one", place: str = "here"
) -> StartupCheck:
    """Started, and its first commit done."""
    session = StartupCheck(store, generation=generation, machine=machine, place=place, had_data=had_data)
    Dots(store, actor=1)
    store.commit()
    return session


def store_of(generation: int = 0, machine: str = "one", *, clean: bool = False, place: str = "here") -> SimulatedStore:
    """What a first process has left: it was started when the membership had kept that generation."""
    store = SimulatedStore()
    session = start(store, had_data=False, generation=generation, machine=machine, place=place)
    if clean:
        session.leave()
        store.commit()
    return store


def test_a_new_node_has_lost_nothing() -> None:
    assert start(SimulatedStore(), had_data=False, generation=0).doubt == ""


def test_a_member_with_an_empty_store_has_lost_its_disk() -> None:
    assert start(SimulatedStore()).doubt == LOST_DISK


def test_a_killed_process_has_lost_nothing() -> None:
    assert start(store_of()).doubt == ""


def test_a_machine_that_went_down_may_have_lost_what_was_not_fsynced() -> None:
    assert start(store_of(), machine="two").doubt == POWER_CUT


def test_after_a_clean_stop_the_machine_may_be_started_again() -> None:
    assert start(store_of(clean=True), machine="two").doubt == ""


def test_the_durability_before_a_power_cut_counts_and_not_the_one_after():
    store = store_of()
    store.durability = "always"

    assert start(store, machine="two").doubt == POWER_CUT


@pytest.mark.parametrize("machine", ["one", "two"])
def test_lost_writes_are_reported_once(machine):
    store = store_of()
    store.put(LOST_WRITES_KEY, b"")

    assert [start(store, machine=machine).doubt for _ in range(2)] == [LOST_WRITES, ""]


def test_a_clean_stop_counts_once() -> None:
    store = store_of(clean=True)
    start(store)

    assert start(store, generation=2, machine="two").doubt == POWER_CUT


def test_a_start_takes_the_mark_of_a_clean_stop_back_also_through_a_power_cut() -> None:
    store = store_of(clean=True)
    StartupCheck(store, generation=1, machine="one", place="here", had_data=True)
    store.commit()

    store.cut_power()

    assert start(store, generation=2, machine="two").doubt == POWER_CUT


@pytest.mark.parametrize(("before", "after"), [("", "two"), ("one", ""), ("", "")])
def test_where_the_boot_is_not_known_only_a_clean_stop_is_safe(before: str, after: str) -> None:
    assert start(store_of(machine=before), machine=after).doubt == POWER_CUT
    assert start(store_of(machine=before, clean=True), machine=after).doubt == ""


def test_with_every_commit_fsynced_a_power_cut_takes_nothing() -> None:
    store = SimulatedStore()
    store.durability = "always"
    start(store, had_data=False, generation=0)

    assert start(store, machine="two").doubt == ""


def test_a_store_from_before_the_last_start_is_an_old_copy() -> None:
    store = store_of(generation=3)

    assert start(store.copy(), generation=4).doubt == ""
    assert start(store.copy(), generation=5).doubt == OLD_STORE


@pytest.mark.parametrize("clean", [False, True])
def test_a_store_that_was_copied_or_moved_may_be_an_old_copy_and_that_is_found_once(clean: bool) -> None:
    """Taken while a process ran, and given to the next one: no start in between has left a greater generation."""
    store = store_of(clean=clean)

    assert start(store, place="there").doubt == COPIED
    assert start(store, generation=2, place="there").doubt == ""


def test_a_copy_that_is_known_to_be_old_is_called_that() -> None:
    assert start(store_of(generation=3), generation=5, place="there").doubt == OLD_STORE


@pytest.mark.parametrize(("before", "after"), [("", "there"), ("here", ""), ("", "")])
def test_where_the_place_is_not_known_no_store_is_taken_for_a_copy(before: str, after: str) -> None:
    assert start(store_of(place=before), place=after).doubt == ""


def test_a_place_that_is_not_known_for_a_while_is_not_forgotten() -> None:
    store = store_of(place="here")
    start(store, place="")

    assert start(store.copy(), generation=2, place="here").doubt == ""
    assert start(store.copy(), generation=2, place="there").doubt == COPIED


def test_a_generation_raised_while_the_node_ran_is_no_old_copy() -> None:
    store = store_of()
    session = start(store)
    session.generation_seen(9)
    store.commit()

    assert start(store, generation=9).doubt == ""


def test_each_old_copy_is_told_of_once_over_restarts_too() -> None:
    store = store_of()
    first = start(store)

    assert first.old_copy_seen(5)
    store.commit()
    second = start(store, generation=5)

    assert not second.old_copy_seen(5)
    assert second.old_copy_seen(8)
