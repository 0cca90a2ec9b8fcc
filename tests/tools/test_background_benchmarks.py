"""Small runs of `tools/bench.py sessions` and `join-in-wave`."""

import pytest
from benchmarks.rebalance import join_in_wave
from benchmarks.volume import sessions
from msgspec.structs import replace

ROW = sessions.Row(
    "eventual", 25, is_expiring=True, cpu_ms=1, written_bytes=1, fsyncs_s=1, reaped_s=25, p99_ms=10, failed=0
)


@pytest.fixture
def small_nodes(monkeypatch):
    monkeypatch.setenv("ZDYNAMO_CLUSTER_PARTITIONS", "16")
    monkeypatch.setenv("ZDYNAMO_STORAGE_REAP_INTERVAL_MS", "100")


@pytest.mark.release
def test_a_join_that_outlasts_its_wave_is_reported(small_nodes):
    result = join_in_wave.run(join_in_wave.Options(keys=100, expiring=1, load=0.02, seconds=0.2))

    assert [problem.partition(":")[0] for problem in result.problems] == ["the wave ended before the join"]


@pytest.mark.release
def test_sessions_are_reaped_only_outside_the_control(small_nodes):
    result = sessions.run(sessions.Options(buckets=["eventual"], rates=[25], puts_min=50, reap_interval_ms=200))

    assert [(row.is_expiring, row.reaped_s > 0) for row in result.rows] == [(False, False), (True, True)]
    assert not any(row.failed for row in result.rows)


def test_sessions_fail_if_reaping_falls_behind():
    assert list(sessions.find_problems(ROW)) == []
    assert list(sessions.find_problems(replace(ROW, reaped_s=18))) == [
        "eventual at 25 per second: a node reaped only 18 keys per second"
    ]


def test_linearizable_sessions_expire_after_their_receipts_and_are_measured_for_whole_periods():
    phases = sessions.plan(sessions.Options(buckets=["linearizable"], no_control=True), start_s=0)

    times_s = [(phase.start_s, phase.measured_from_s, phase.end_s) for phase in phases]
    assert times_s == [(60, 72.5, 97.5), (97.5, 110, 122.5)]
