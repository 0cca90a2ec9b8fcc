"""Slices: the parts of a long scan, each short enough for one step of the node."""

from collections.abc import Iterable, Iterator
from typing import Generic, TypeVar

SLICE_RECORDS = 200  # Records per slice, which take about a millisecond to scan.
SLICE_BYTES = 2**20  # Bytes per slice. The last record may exceed it.

Entry = TypeVar("Entry")


class Slice(Generic[Entry]):
    """The budget of one step, which several ranges may share. The caller adds the cost of each entry to `bytes`."""

    def __init__(self) -> None:
        self.records = 0
        self.bytes = 0
        self.resume_at: Entry | None = None  # The first entry that did not fit, or None if all did.

    def limit(self, entries: Iterable[Entry]) -> Iterator[Entry]:
        """Yield entries until they end or the slice is full."""
        for entry in entries:
            if self.records >= SLICE_RECORDS or self.bytes >= SLICE_BYTES:
                self.resume_at = entry
                return
            self.records += 1
            yield entry
