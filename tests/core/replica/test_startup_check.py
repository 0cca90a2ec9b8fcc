"""Detecting at startup that the store may lack acknowledged writes."""

import pytest
from msgspec import msgpack

from zdynamo.core.records.dots import Dots
from zdynamo.core.recovery_causes import RecoveryCause
from zdynamo.core.replica import startup_check
from zdynamo.core.replica.startup_check import StartupCheck
from zdynamo.core.store import LOST_WRITES_KEY
from zdynamo.simulation.disk import SimulatedStore


def start(
    store: SimulatedStore, *, had_data: bool = True, generation: int = 1, machine: str = "one", place: str = "here"
) -> StartupCheck:
    """Run the startup check and the first commit."""
    session = StartupCheck(store, generation=generation, machine=machine, place=place, had_data=had_data)
    Dots(store, actor=1)
    store.commit()
    return session


def store_of(generation: int = 0, machine: str = "one", *, clean: bool = False, place: str = "here") -> SimulatedStore:
    """Return the store left by a process that started in this generation."""
    store = SimulatedStore()
    session = start(store, had_data=False, generation=generation, machine=machine, place=place)
    if clean:
        session.leave()
        store.commit()
    return store


def test_a_new_node_has_lost_nothing() -> None:
    assert start(SimulatedStore(), had_data=False, generation=0).recovery_cause == RecoveryCause.NONE


def test_a_member_with_an_empty_store_has_lost_its_disk() -> None:
    assert start(SimulatedStore()).recovery_cause == RecoveryCause.LOST_DISK


def test_a_killed_process_has_lost_nothing() -> None:
    assert start(store_of()).recovery_cause == RecoveryCause.NONE


def test_a_machine_crash_may_lose_unsynced_writes() -> None:
    assert start(store_of(), machine="two").recovery_cause == RecoveryCause.POWER_CUT


def test_a_reboot_after_a_clean_stop_loses_nothing() -> None:
    assert start(store_of(clean=True), machine="two").recovery_cause == RecoveryCause.NONE


def test_the_durability_setting_from_before_the_power_failure_applies():
    store = store_of()
    store.durability = "always"

    assert start(store, machine="two").recovery_cause == RecoveryCause.POWER_CUT


@pytest.mark.parametrize("machine", ["one", "two"])
def test_lost_writes_are_reported_once(machine):
    store = store_of()
    store.put(LOST_WRITES_KEY, b"")

    assert [start(store, machine=machine).recovery_cause for _ in range(2)] == [
        RecoveryCause.LOST_WRITES,
        RecoveryCause.NONE,
    ]


def test_a_clean_stop_counts_once() -> None:
    store = store_of(clean=True)
    start(store)

    assert start(store, generation=2, machine="two").recovery_cause == RecoveryCause.POWER_CUT


def test_a_start_durably_clears_the_clean_stop_marker() -> None:
    store = store_of(clean=True)
    StartupCheck(store, generation=1, machine="one", place="here", had_data=True)
    store.commit()

    store.cut_power()

    assert start(store, generation=2, machine="two").recovery_cause == RecoveryCause.POWER_CUT


@pytest.mark.parametrize(("before", "after"), [("", "two"), ("one", ""), ("", "")])
def test_without_a_boot_id_only_a_clean_stop_is_safe(before: str, after: str) -> None:
    assert start(store_of(machine=before), machine=after).recovery_cause == RecoveryCause.POWER_CUT
    assert start(store_of(machine=before, clean=True), machine=after).recovery_cause == RecoveryCause.NONE


def test_a_power_failure_loses_nothing_if_every_commit_is_fsynced() -> None:
    store = SimulatedStore()
    store.durability = "always"
    start(store, had_data=False, generation=0)

    assert start(store, machine="two").recovery_cause == RecoveryCause.NONE


def test_a_store_from_before_the_last_start_is_stale() -> None:
    store = store_of(generation=3)

    assert start(store.copy(), generation=4).recovery_cause == RecoveryCause.NONE
    assert start(store.copy(), generation=5).recovery_cause == RecoveryCause.OLD_STORE


@pytest.mark.parametrize("clean", [False, True])
def test_a_copied_or_moved_store_is_reported_once_as_possibly_stale(clean: bool) -> None:
    """A copy from the latest run has the current generation, so only its location reveals it."""
    store = store_of(clean=clean)

    assert start(store, place="there").recovery_cause == RecoveryCause.COPIED
    assert start(store, generation=2, place="there").recovery_cause == RecoveryCause.NONE


@pytest.mark.parametrize(
    ("before", "after", "reason"),
    [
        pytest.param("7:100.25", "8:100.25", RecoveryCause.NONE, id="remount"),
        pytest.param("7:100", "7:100.25", RecoveryCause.NONE, id="upgrade"),
        pytest.param("7:100", "8:100.25", RecoveryCause.NONE, id="upgrade and remount"),
        pytest.param("7:100", "7:101.25", RecoveryCause.COPIED, id="upgrade of a copy"),
        pytest.param("7:100.25", "7:100.26", RecoveryCause.COPIED, id="copy within a second"),
        pytest.param("7:100", "8:100", RecoveryCause.COPIED, id="copy without an exact time"),
        pytest.param("7:100.25", "7:0", RecoveryCause.COPIED, id="copy to a file system without times"),
    ],
)
def test_an_exact_creation_time_identifies_a_store_whatever_its_inode(before, after, reason):
    assert start(store_of(place=before), place=after).recovery_cause == reason


def test_the_location_is_stored_as_earlier_releases_compute_it():
    assert msgpack.decode(store_of(place="7:100.25").get(startup_check.KEY))[4] == "7:100"


def test_a_copy_known_to_be_stale_is_reported_as_stale() -> None:
    assert start(store_of(generation=3), generation=5, place="there").recovery_cause == RecoveryCause.OLD_STORE


@pytest.mark.parametrize(("before", "after"), [("", "there"), ("here", ""), ("", "")])
def test_without_a_directory_identity_no_store_is_considered_a_copy(before: str, after: str) -> None:
    assert start(store_of(place=before), place=after).recovery_cause == RecoveryCause.NONE


def test_a_temporarily_unavailable_directory_identity_is_remembered() -> None:
    store = store_of(place="here")
    start(store, place="")

    assert start(store.copy(), generation=2, place="here").recovery_cause == RecoveryCause.NONE
    assert start(store.copy(), generation=2, place="there").recovery_cause == RecoveryCause.COPIED


def test_a_generation_raised_at_runtime_does_not_make_the_store_stale() -> None:
    store = store_of()
    session = start(store)
    session.record_generation(9)
    store.commit()

    assert start(store, generation=9).recovery_cause == RecoveryCause.NONE


def test_each_stale_store_is_reported_once_across_restarts() -> None:
    store = store_of()
    first = start(store)

    assert first.record_stale_report(5)
    store.commit()
    second = start(store, generation=5)

    assert not second.record_stale_report(5)
    assert second.record_stale_report(8)
