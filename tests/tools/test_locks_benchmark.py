"""The checks of `tools/bench.py locks`."""

from benchmarks.volume import locks


def test_remaining_records_memory_growth_and_errors_fail_the_lock_cycles() -> None:
    def problems(last_mib: float, records: int = 0, **errors: int) -> int:
        result = locks.Result([locks.Batch(1, 1, 1, 100), locks.Batch(2, 1, 1, last_mib)], errors, records)
        return len(list(locks.find_problems(result, growth_percent_max=10)))

    assert [problems(109), problems(111), problems(100, records=1), problems(100, LockTimeout=1)] == [0, 1, 1, 1]
