"""Scans of RocksDB in either direction that pause after a few milliseconds, even within a run of deleted keys.

Until a compaction removes them, an iterator must step over deletion markers, and it holds the GIL meanwhile. RocksDB
can abandon a step after a number of entries, but rocksdict does not report how far it came. A scan that meets such a
run therefore continues in *windows*: key ranges that it narrows until RocksDB completes them.

Windows treat a key as a binary fraction. A window is as wide as the lowest set bit of the key at which it begins, so it
at least doubles after each success, and a scan that resumes at a window's edge needs no other state.
"""

from collections.abc import Callable, Iterator

from rocksdict import Rdict, RdictIter, ReadOptions

PAGE_S = 0.004  # A scan pauses after this time, including that of its consumer.
SKIPS_MAX = 1_000  # The deleted and overwritten entries that one step of an iterator may skip.
NARROWING_BITS = 4  # An abandoned window is retried with a sixteenth of its width.
NARROWINGS_MAX = 32  # After this many in a row, which takes keys with 16 bytes of 0x00 or 0xff, skips are unlimited.
UNLIMITED = 0
INCOMPLETE = "Result incomplete"  # The start of RocksDB's error for an abandoned step.

Pairs = Iterator[tuple[bytes, bytes | None]]


class _Abandoned(Exception):
    """An iterator has exceeded `SKIPS_MAX`."""


class PageScan:
    """One `Store.scan_page` of the committed pairs. Invariant: exactly `_start <= key < _end` remains to be read."""

    def __init__(self, database: Rdict, start: bytes, end: bytes, *, reverse: bool) -> None:
        self._database = database
        self._start = start
        self._end = end
        self._reverse = reverse

    def pairs(self, clock: Callable[[], float]) -> Pairs:
        """Yield the pairs, and the position with None if the scan pauses. Raises rocksdict's errors."""
        pause_at_s = clock() + PAGE_S
        reached = b""
        for key, value in self._steps():
            if reached and clock() >= pause_at_s:
                yield key if value is None else reached, None
                return
            if value is not None:
                yield key, value
            reached = key
            if self._reverse:
                self._end = key
            else:
                self._start = key + b"\0"

    def _steps(self) -> Pairs:
        """Yield each pair, and the edge of each completed window with None."""
        try:
            yield from self._read(self._start, self._end, SKIPS_MAX, reverse=self._reverse)
        except _Abandoned:
            yield from self._read_in_windows()

    def _read_in_windows(self) -> Pairs:
        narrowings = 0
        while narrowings < NARROWINGS_MAX:
            remaining = self._start, self._end
            edge = self._edge(narrowings)
            if self._reverse:
                window = max(edge, self._start), self._end
            else:
                window = self._start, min(edge + b"\0", self._end)
            try:
                yield from self._read_window(*window, SKIPS_MAX)
            except _Abandoned:
                narrowings = narrowings + 1 if remaining == (self._start, self._end) else 0
                continue
            if window == remaining:
                return
            narrowings = 0
            yield edge, None
        yield from self._read_window(self._start, self._end, UNLIMITED)

    def _edge(self, narrowings: int) -> bytes:
        """Return the last key of the next window. Storage keys begin below 0x80, so the sum cannot overflow."""
        padded = (self._end if self._reverse else self._start) + bytes(narrowings)
        position = int.from_bytes(padded)
        width = (position & -position) >> NARROWING_BITS * narrowings
        edge = position - width if self._reverse else position + width
        return edge.to_bytes(len(padded)).rstrip(b"\0")

    def _read_window(self, start: bytes, end: bytes, skips_max: int) -> Pairs:
        """Read a range without stepping over any deleted key outside it."""
        ascending = self._read(start, end, skips_max, reverse=False)
        if not self._reverse:
            yield from ascending
        elif lowest := next(ascending, None):
            yield from self._read(lowest[0], end, skips_max, reverse=True)

    def _read(self, start: bytes, end: bytes, skips_max: int, *, reverse: bool) -> Pairs:
        """Read a range with one iterator. It has no lower bound, which rocksdict 0.3.29 would set as the upper one."""
        options = ReadOptions()
        options.set_iterate_upper_bound(end)
        options.set_max_skippable_internal_keys(skips_max)
        iterator = self._database.iter(options)
        step = iterator.prev if reverse else iterator.next
        if reverse:
            iterator.seek_to_last()
        else:
            iterator.seek(start)
        while iterator.valid() and (key := iterator.key()) >= start:
            yield key, iterator.value()
            if reverse and key == start:
                return
            step()
        _check_status(iterator)


def _check_status(iterator: RdictIter) -> None:
    """Raise the error at which an iterator has stopped, if any."""
    try:
        iterator.status()
    except Exception as error:  # rocksdict raises nothing narrower.
        if str(error).startswith(INCOMPLETE):
            raise _Abandoned from None
        raise
