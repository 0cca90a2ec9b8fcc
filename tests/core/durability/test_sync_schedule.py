"""When an fsync starts, when it is overdue, and when a disk counts as slow."""

import pytest

from zdynamo.core.durability.schedule import SAMPLE_AGE_MS_MAX, SyncSchedule
from zdynamo.core.timers import NEVER


@pytest.mark.parametrize("interval_ms", [1, 1_000, 60_000])
def test_an_fsync_starts_after_half_the_interval_and_is_overdue_at_its_end(interval_ms):
    syncs = SyncSchedule(interval_ms)
    syncs.on_written("interval")

    syncs.now_ms = syncs.due_ms
    assert (syncs.now_ms, syncs.should_start) == (interval_ms // 2, True)
    syncs.on_started()
    syncs.now_ms = interval_ms - 1
    assert syncs.awaited == 0
    syncs.now_ms = interval_ms

    assert syncs.awaited == 1


def test_a_commit_during_an_fsync_makes_the_next_one_overdue():
    syncs = SyncSchedule(interval_ms=10)
    syncs.on_started()
    syncs.on_written("interval")

    syncs.now_ms = 10

    assert syncs.awaited == 2


def test_a_key_that_is_written_again_during_its_fsync_stays_unsynced():
    syncs = SyncSchedule()
    syncs.request(b"once")
    syncs.request(b"twice")
    syncs.on_started()
    syncs.request(b"twice")

    syncs.on_finished(0)

    assert syncs.unsynced == {b"twice": 2}


def test_one_long_fsync_warns_the_store_but_not_the_operator():
    syncs = SyncSchedule()

    syncs.on_finished(400_000)
    syncs.update()

    assert (syncs.is_lagging, syncs.notices()) == (True, ())


def test_an_idle_disk_stops_counting_as_slow():
    syncs = SyncSchedule()
    for _ in range(3):
        syncs.on_finished(400_000)
    syncs.update()
    assert syncs.slow_ms == 400

    syncs.now_ms = syncs.due_ms
    syncs.update()

    assert (syncs.now_ms, syncs.slow_ms, syncs.due_ms) == (60_000, 0, NEVER)


def test_an_old_slow_fsync_no_longer_excuses_late_pongs():
    syncs = SyncSchedule()
    syncs.on_started()
    syncs.on_finished(duration_us=3_000_000)
    assert syncs.pong_delay_ms == 6_000

    syncs.now_ms += SAMPLE_AGE_MS_MAX

    assert syncs.pong_delay_ms == 0


def test_a_paused_schedule_finishes_no_fsync_even_if_there_is_nothing_to_write():
    syncs = SyncSchedule()
    syncs.pause(limit_ms=250)
    syncs.require()

    syncs.update()
    during = (syncs.finished, syncs.due_ms)
    syncs.now_ms = 250
    syncs.update()

    assert (during, syncs.finished, syncs.is_paused) == ((0, 250), 1, False)
