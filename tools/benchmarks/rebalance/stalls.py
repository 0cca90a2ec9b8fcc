"""Counts slow event-loop iterations of nodes, and pauses of a control process that only reads the clock."""

import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any

from harness.cluster import node_status

from zdynamo.devtools.local_cluster import Child

LONG_US = 50_000
PAUSE_S = 0.001  # Delay between clock reads.


@contextmanager
def count_stalls(children: Sequence[Child], pauses: Any, results: list[tuple[int, int]]) -> Iterator[None]:
    """Append the numbers of slow iterations and of control-process pauses within the block to `results`.

    `pauses` is the shared counter of `count_pauses`. No node may restart within the block.
    """
    iterations_before, pauses_before = sum(map(_slow_iterations, children)), pauses.value
    yield
    results.append((sum(map(_slow_iterations, children)) - iterations_before, pauses.value - pauses_before))


def _slow_iterations(child: Child) -> int:
    statistics = node_status(child).statistics
    return sum(statistics.turns.counts[statistics.bounds_us.index(LONG_US) + 1 :])


def count_pauses(pauses: Any) -> None:
    """Read the clock indefinitely, and increment the shared counter whenever this process was paused."""
    now = time.monotonic_ns()
    while True:
        time.sleep(PAUSE_S)
        before, now = now, time.monotonic_ns()
        pauses.value += now - before > LONG_US * 1_000
