"""Sweeps start in groups whose size does not grow with the write rate."""

from random import Random

import pytest

from zdynamo.core.tombstone_gc.alignment import Alignment


def start_times(alignment):
    return {alignment.round_up(10_000) for _ in range(200)}


@pytest.mark.parametrize(("entries_per_s", "groups"), [(0, 1), (25, 1), (100, 4), (500, 16)])
def test_a_busier_node_spreads_its_sweeps_over_more_groups(entries_per_s, groups):
    alignment = Alignment(Random(0), window_ms=2_500)

    alignment.sample([entries_per_s], now_ms=1_000)

    times = start_times(alignment)
    assert len(times) == groups
    assert all(10_000 <= time_ms < 12_500 for time_ms in times)


def test_sweeps_regroup_after_a_burst_of_writes():
    alignment = Alignment(Random(0), window_ms=2_500)
    alignment.sample([5_000], now_ms=1_000)

    alignment.sample([5_010], now_ms=2_000)

    assert len(start_times(alignment)) == 1
