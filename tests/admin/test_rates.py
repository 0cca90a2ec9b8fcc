"""Request rates and latencies between two snapshots."""

import math
from bisect import bisect_left

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace
from support.snapshots import description

from zdynamo.admin.rates import Latency, load_between, percentile, total_load

BOUNDS = (1_000, 2_000, 4_000, math.inf)


def test_rates_cover_the_time_between_two_snapshots() -> None:
    before = description(uptime_ms=10_000, puts_us=(700,) * 10, busy_us=5_000_000, repairs__sent=5)
    after = description(
        uptime_ms=12_000, puts_us=(700,) * 30, missed=4, busy_us=5_500_000, repairs__sent=9, compare__stored_here=2
    )

    load = load_between(before, after)

    assert load.requests["put"] == 12.0  # the 4 that missed their quorum among them
    assert load.failed == 2.0
    assert load.repaired == {"read_repair": 2.0, "anti_entropy": 1.0, "transfer": 0.0, "handoff": 0.0}
    assert load.busy == 0.25


def test_the_first_snapshot_gives_rates_since_startup() -> None:
    load = load_between(None, description(uptime_ms=10_000, gets_us=(3_000,) * 20))

    assert load.requests["get"] == 2.0


def test_latencies_cover_the_requests_between_two_snapshots() -> None:
    before = description(uptime_ms=10_000, puts_us=(2_000_000,) * 50)
    after = description(uptime_ms=11_000, puts_us=(2_000_000,) * 50 + (1_100,) * 99 + (60_000,))

    load = load_between(before, after)

    took = load.latency("put")
    assert took.p50 is not None and took.p99 is not None
    assert 1.0 < took.p50 <= 1.5
    assert took.p99 <= 1.5
    assert load.latency("get") == Latency(None, None)


def test_histograms_with_different_bounds_are_combined() -> None:
    one = description("a", uptime_ms=1_000, puts_us=(700,) * 10)
    coarse = replace(
        one,
        statistics=replace(
            one.statistics,
            bounds_us=(2_000_000,),
            requests=tuple(
                replace(of, durations=replace(of.durations, counts=(0, 10))) for of in one.statistics.requests
            ),
        ),
    )

    together = total_load([load_between(None, one), load_between(None, coarse)])

    assert together is not None
    assert together.requests["put"] == 20.0
    assert together.latency("put") == Latency(1.0, 10_000.0)
    assert total_load([]) is None


@pytest.mark.parametrize(
    ("share", "counts", "expected"),
    [
        (0.5, (4, 0, 0, 0), 500.0),
        (0.5, (0, 2, 2, 0), 2_000.0),
        (0.99, (0, 0, 100, 0), 3_980.0),
        (0.5, (0, 0, 0, 3), 4_000.0),
        (0.5, (0, 0, 0, 0), None),
    ],
)
def test_a_percentile_is_interpolated_within_its_bucket(
    share: float, counts: tuple[int, ...], expected: float | None
) -> None:
    assert percentile(share, dict(zip(BOUNDS, counts, strict=True))) == expected


@pytest.mark.slow
@given(st.lists(st.integers(1, 3_999), min_size=1), st.sampled_from([0.5, 0.9, 0.99]))
def test_a_percentile_lies_in_the_bucket_of_its_exact_value(each_us: list[int], share: float) -> None:
    counts = dict.fromkeys(BOUNDS, 0)
    for us in each_us:
        counts[BOUNDS[bisect_left(BOUNDS, us)]] += 1

    found = percentile(share, counts)

    below = -(-int(share * len(each_us) * 100) // 100)
    exact = sorted(each_us)[max(0, min(len(each_us) - 1, below - 1))]
    assert found is not None
    assert abs(bisect_left(BOUNDS, found) - bisect_left(BOUNDS, exact)) <= 1
