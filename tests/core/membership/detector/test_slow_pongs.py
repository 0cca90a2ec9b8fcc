"""Missing pongs are tolerated only while most members have slow disks."""

import pytest

from zdynamo.core.membership.detector.slow_pongs import KEPT_MS, TOLERATED_MAX_MS, SlowPongs, tolerated_ms

NOW_MS = 30_000


def member(pong_delay_ms, *, silent=range(0), until_ms=NOW_MS):
    """Return a member that sends heartbeats except while `silent`, and whose last pong arrived at `NOW_MS`."""
    pongs = SlowPongs()
    for now_ms in range(0, until_ms + 1, 200):
        if now_ms not in silent:
            pongs.on_heartbeat(now_ms)
        if now_ms == NOW_MS:
            pongs.on_pong(NOW_MS - pong_delay_ms, NOW_MS)
    return pongs


@pytest.mark.parametrize(
    ("delays_ms", "expected_ms"),
    [
        ([], 0),
        ([3_000, 5], 0),
        ([3_000, 4_000], 9_000),
        ([3_000, 3_000, 5, 5], 0),
        ([3_000, 3_000, 3_000, 5], 9_000),
        ([25_000], TOLERATED_MAX_MS),
    ],
)
def test_more_than_half_of_the_members_must_be_slow(delays_ms, expected_ms):
    assert tolerated_ms(map(member, delays_ms), NOW_MS) == expected_ms


def test_a_dead_member_does_not_count():
    dead = member(5, silent=range(10_000, NOW_MS + 1))

    assert tolerated_ms([dead, member(3_000)], NOW_MS) == 9_000


def test_a_pause_that_also_stopped_the_heartbeats_is_not_a_slow_disk():
    paused = member(3_000, silent=range(NOW_MS - 3_000, NOW_MS))

    assert tolerated_ms([paused], NOW_MS) == 0


def test_a_slow_pong_is_forgotten():
    assert tolerated_ms([member(3_000, until_ms=NOW_MS + KEPT_MS)], NOW_MS + KEPT_MS) == 0
