"""Starts a node's sweeps in groups, so that their passes share frames and fsyncs.

A sweep is delayed to one of a few start times within a *window*. A quiet node has one start per window. A busy node has
more, because clients would wait behind a large group. Without groups, each pass would cost every member two fsyncs,
however few keys it has.
"""

from collections.abc import Iterable

from zdynamo.core.events import Randomness

ENTRIES_PER_START = 96  # New entries of the tombstone index. With N=3, this node leads the passes of a third of them.
SAMPLE_MS = 1_000  # The shortest time over which their rate is measured.


class Alignment:
    """Chooses the start times of sweeps."""

    def __init__(self, random: Randomness, *, window_ms: int) -> None:
        self._random = random
        self._window_ms = window_ms
        self._phase_ms = random.getrandbits(32)  # Keeps the nodes from sweeping together.
        self._starts = 1  # Per window. A power of two, so that the start times of different rates coincide.
        self._entries = 0
        self._sampled_at_ms = 0

    def sample(self, demand: Iterable[int], now_ms: int) -> None:
        """Adapt to the rate of new index entries, which `demand` counts by partition."""
        elapsed_ms = now_ms - self._sampled_at_ms
        if elapsed_ms < SAMPLE_MS:
            return
        entries = sum(demand)
        per_window = (entries - self._entries) * self._window_ms // elapsed_ms
        self._starts = 2 ** (per_window // ENTRIES_PER_START).bit_length()
        self._entries = entries
        self._sampled_at_ms = now_ms

    def round_up(self, due_ms: int) -> int:
        """Return a random start time in the window that begins at `due_ms`."""
        start = self._random.getrandbits(16) % self._starts
        phase_ms = self._phase_ms + start * self._window_ms // self._starts
        return due_ms + (phase_ms - due_ms) % self._window_ms
