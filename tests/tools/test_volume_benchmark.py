"""A small run of the benchmark of large data sets."""

import pytest
from benchmarks.volume import backup_delay, expiry, volume

from zdynamo.cli.console import WrongUsage


@pytest.mark.release
def test_every_step_runs_and_a_kept_cluster_is_reused(tmp_path):
    options = {"keys": 2_000, "data": tmp_path / "cluster", "seconds": 0.2, "rounds": 1}

    first = volume.run(volume.Options(steps=["load", "commands", "crash"], **options))
    second = volume.run(volume.Options(steps=["restart", "backup"], **options))

    assert first.holds and second.holds
    assert "Clean restart: ready, s" in [row.measurement for row in second.results]


def test_too_few_keys_are_refused():
    with pytest.raises(WrongUsage, match="--keys is 5"):
        volume.run(volume.Options(keys=5))


@pytest.mark.release
def test_the_expiry_benchmark_sees_a_backlog_grow_before_the_first_sweep():
    result = expiry.run(expiry.Options(seconds=1.0, ttl_ms=600_000, in_flight=64))

    assert len(result.rows) == expiry.ROWS
    assert [row.backlog for row in result.rows] == sorted(row.backlog for row in result.rows)
    assert result.holds == (result.growth <= expiry.GROWTH_MAX)


@pytest.mark.release
def test_the_backup_benchmark_times_each_call_in_both_versions():
    result = backup_delay.run(backup_delay.Options(keys=10, rounds=1))

    assert [row.call for row in result.rows] == ["Get", "Put", "Linearizable put"]
    assert all(row.ours_ms[0] > 0 and row.baseline_ms[0] > 0 for row in result.rows)
