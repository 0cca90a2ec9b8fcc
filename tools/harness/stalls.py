"""Counts slow event-loop iterations of nodes, and pauses of a control process that only reads the clock."""

import time
from collections.abc import Sequence
from multiprocessing import get_context
from typing import Any, Self

from harness.cluster import description_of
from zdynamo.devtools.local_cluster import Child
from zdynamo.system.processes import end_with_parent

LONG_US = 50_000
PAUSE_S = 0.001  # Delay between clock reads.


class StallCounter:
    """Counts slow iterations and control-process pauses between calls of `taken`."""

    def __init__(self, children: Sequence[Child]) -> None:
        self._children = children
        spawn = get_context("spawn")
        self._held_up = spawn.Value("L", 0)
        self._clock = spawn.Process(target=_read_the_clock, args=(self._held_up,), daemon=True)
        self._before: dict[int, int] = {}  # Previous counts, by process ID.
        self._held_up_before = 0

    def __enter__(self) -> Self:
        self._clock.start()
        self.taken()
        return self

    def __exit__(self, *_: object) -> None:
        self._clock.kill()

    def taken(self) -> tuple[int, int]:
        """Return the numbers of node iterations and control-process pauses over 50 ms since the last call."""
        pids = {child.process.pid: child for child in self._children if child.process}
        counts = {pid: _long_turns(child, self._before.get(pid, 0)) for pid, child in pids.items()}
        turns = sum(count - self._before.get(pid, 0) for pid, count in counts.items())
        held_up = self._held_up.value
        pauses = held_up - self._held_up_before
        self._before, self._held_up_before = counts, held_up
        return turns, pauses


def _long_turns(child: Child, before: int) -> int:
    """Count the node's slow iterations since startup. Return `before` if the node does not respond."""
    described = description_of(child)
    if described is None:
        return before
    statistics = described.statistics
    return sum(statistics.turns.counts[statistics.bounds_us.index(LONG_US) + 1 :])


def _read_the_clock(held_up: Any) -> None:
    end_with_parent()
    before = time.monotonic_ns()
    while True:
        time.sleep(PAUSE_S)
        now = time.monotonic_ns()
        held_up.value += now - before > LONG_US * 1_000
        before = now
