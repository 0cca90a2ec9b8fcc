"""Seed selection and parallel execution for `zdynamo simulate`."""

import time
from collections.abc import Iterator
from concurrent.futures import ProcessPoolExecutor
from datetime import date
from multiprocessing import active_children

from zdynamo.simulation.runs import RunPlan, RunResult, run
from zdynamo.system.processes import end_with_parent

FROM_DATE = "from-date"
SEEDS_PER_WEEK = 1_000_000  # Seeds reserved for each week.
CHUNK = 4  # Maximum seeds sent to a worker at a time.


def first_seed(text: str, today: date) -> int:
    """Parse `--seed`, or raise ValueError. `from-date` selects the first seed of the current ISO week."""
    if text == FROM_DATE:
        year, week, _ = today.isocalendar()
        return (year * 100 + week) * SEEDS_PER_WEEK
    return int(text)


def run_plans(plans: list[RunPlan], jobs: int) -> Iterator[tuple[RunResult, float]]:
    """Run one simulation per plan in up to `jobs` processes, and yield (result, CPU seconds) pairs in order."""
    jobs = min(jobs, len(plans))
    if jobs == 1:
        yield from map(_timed, plans)
        return
    size = min(CHUNK, len(plans) // jobs)
    with ProcessPoolExecutor(jobs, initializer=end_with_parent) as pool:
        try:
            yield from pool.map(_timed, plans, chunksize=size)
        except BaseException:  # Otherwise the pool would finish its work before exiting.
            for worker in active_children():
                worker.kill()
            raise


def _timed(plan: RunPlan) -> tuple[RunResult, float]:
    started = time.process_time()
    result = run(plan)
    return result, time.process_time() - started
