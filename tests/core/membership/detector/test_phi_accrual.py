"""The phi accrual estimate, computed from heartbeat intervals."""

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from zdynamo.core.membership.detector.phi_accrual import PHI_MAX, WINDOW, ArrivalWindow, deviations_at, phi


def beating(*intervals_ms: int) -> ArrivalWindow:
    """Return an estimator that has observed these heartbeat intervals."""
    window, now_ms = ArrivalWindow(200), 0
    window.add(now_ms, learn=True)
    for interval_ms in intervals_ms:
        now_ms += interval_ms
        window.add(now_ms, learn=True)
    return window


@pytest.mark.parametrize(
    ("silence_ms", "expected"),
    [(200, 0.3), (300, 0.8), (500, 2.9), (700, 7.3)],
)
def test_phi_rises_with_silence(silence_ms: int, expected: float) -> None:
    assert phi(silence_ms, mean_ms=200, deviation_ms=100) == pytest.approx(expected, abs=0.3)


def test_phi_of_an_endless_silence_is_finite() -> None:
    assert phi(1e9, 200, 100) == 300.0


@given(st.floats(0.1, 290))
def test_the_suspicion_timeout_corresponds_to_the_phi_threshold(suspicion: float) -> None:
    silence_ms = 200 + deviations_at(suspicion) * 100

    assert phi(silence_ms, 200, 100) == pytest.approx(suspicion, rel=1e-6)


@pytest.mark.slow
@given(st.lists(st.integers(1, 5_000), min_size=1, max_size=3 * WINDOW))
def test_mean_and_deviation_are_those_of_the_last_intervals(intervals_ms: list[int]) -> None:
    window = beating(*intervals_ms)

    kept = intervals_ms[-WINDOW:]
    mean_ms = sum(kept) / len(kept)
    spread_ms = (sum((each - mean_ms) ** 2 for each in kept) / len(kept)) ** 0.5
    assert window.mean_ms == pytest.approx(mean_ms)
    assert window.deviation_ms == pytest.approx(max(spread_ms, 100.0, mean_ms / 4), abs=0.01)


def test_the_configured_interval_applies_until_the_second_heartbeat() -> None:
    assert (beating().mean_ms, beating().deviation_ms) == (200.0, 100.0)


def test_downtime_is_not_counted_as_an_interval() -> None:
    window = beating(*[200] * 10)

    window.add(60_000, learn=False)
    window.add(60_200, learn=True)

    assert (window.mean_ms, window.deviation_ms) == (200.0, 100.0)


def test_a_local_stall_is_not_counted_as_an_interval() -> None:
    window = beating(*[200] * 10)

    window.shift(700)
    window.add(2_000 + 900, learn=True)

    assert (window.mean_ms, window.deviation_ms) == (200.0, 100.0)


@given(st.integers(-(2**63), 2**63), st.integers(0, 2**63))
@example(-2_000, 0)
def test_phi_is_bounded_and_never_falls_as_silence_grows(silence_ms, longer_by_ms):
    window = beating(200, 200)

    assert 0 <= window.phi(silence_ms) <= window.phi(silence_ms + longer_by_ms) <= PHI_MAX
