"""The watch benchmark."""

import pytest
from benchmarks.watches import latency, watch
from benchmarks.watches.resources import Idle, Memory, Stopped

from zdynamo.console import WrongUsage


def result_of(event_ms: float = 5, with_percent: float = 5, last_mib: float = 60) -> watch.Result:
    rows = [latency.summarize("zdynamo", [event_ms], [1]), latency.summarize("etcd", [9], [1])]
    stopped = Stopped(20, 1000, [Memory("Node", [40, 50, 60, 60, last_mib])])
    return watch.Result("3.4", 1, rows, Idle(1000, 1, with_percent), stopped)


def test_only_growing_memory_fails_the_run_and_missed_targets_are_reported() -> None:
    results = [result_of(), result_of(event_ms=5.1), result_of(with_percent=6), result_of(last_mib=65)]

    assert [(each.is_latency_met, each.is_idle_cost_met, each.holds) for each in results] == [
        (True, True, True), (False, True, True), (True, False, True), (True, True, False),
    ]  # fmt: skip


def test_missing_etcd_is_reported() -> None:
    with pytest.raises(WrongUsage, match="/nowhere was not found: install etcd"):
        watch.run(watch.Options(etcd="/nowhere"))


@pytest.mark.release
def test_both_kinds_of_bucket_are_measured() -> None:
    with latency.zdynamo() as systems:
        rows = latency.measure(systems, samples=1)

    assert [row.system for row in rows if row.event_p50_ms and row.get_p50_ms] == list(latency.BUCKETS)
