"""A node detects its own stalls and extends its timeouts."""

import pytest

from zdynamo.core.membership.detector.local_health import (
    RECENT_MS,
    RECOVERY_MS,
    SCORE_MAX,
    STALL_MS,
    STALLS_MAX,
    LocalHealth,
)


@pytest.mark.parametrize(
    ("late_ms", "stalled_ms"), [(0, 0), (20, 0), (STALL_MS, 0), (STALL_MS + 1, 101), (9_000, 9_000)]
)
def test_a_short_delay_is_not_a_stall(late_ms: int, stalled_ms: int) -> None:
    assert LocalHealth().on_wakeup(late_ms, 10_000) == stalled_ms


def test_each_stall_extends_timeouts_up_to_a_limit() -> None:
    health = LocalHealth()

    multipliers = []
    for _ in range(SCORE_MAX + 2):
        health.on_wakeup(200, 10_000)
        multipliers.append(health.multiplier(10_000))

    assert multipliers == [1.5, 2.0, 2.5, 3.0, 3.0, 3.0]


def test_extended_timeouts_decay_gradually() -> None:
    health = LocalHealth()
    for _ in range(3):
        health.on_wakeup(200, 10_000)

    multipliers = [health.multiplier(10_000 + steps * RECOVERY_MS) for steps in (0, 1, 2, 3, 9)]

    assert multipliers == [2.5, 2.0, 1.5, 1.0, 1.0]


def test_a_stall_is_reported_for_a_limited_time() -> None:
    health = LocalHealth()
    health.on_wakeup(300, 10_000)
    health.on_wakeup(500, 10_400)

    reported = [health.stalled_ms(now_ms) for now_ms in (10_400, 10_000 + RECENT_MS + 1, 10_400 + RECENT_MS + 1)]

    assert reported == [800, 500, 0]


def test_the_stall_history_is_bounded() -> None:
    health = LocalHealth()

    for number in range(10 * STALLS_MAX):
        health.on_wakeup(101, 10_000 + number)

    assert health.stalled_ms(10_400) == STALLS_MAX * 101
