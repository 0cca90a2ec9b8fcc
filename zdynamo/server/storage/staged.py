"""Staging of writes until the next commit. Staged writes are already visible to reads."""

from abc import ABC, abstractmethod
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from heapq import merge
from operator import itemgetter
from typing import TypeVar

from zdynamo.core.durability.schedule import SyncSchedule
from zdynamo.core.store import KEYS_END, OWN_KEYS, CompactionStatus, DamagedStores, DiskSpace
from zdynamo.protocol.keyspace import PREFIX_BYTES

Stored = TypeVar("Stored", bytes, bytes | None)


class StagingStore(ABC):
    """The base class of all engines. Subclasses implement committing and reading committed data."""

    durability: str
    durable: bool
    _get: Callable[[bytes], bytes | None]  # Returns the committed value of a key, or None.

    def __init__(self) -> None:
        self.disk_space: DiskSpace = "enough"
        self.disk_free_min = 0
        self.is_saturated = False
        self.syncs = SyncSchedule()
        self.dispatch_sync: Callable[[], None] = lambda: None
        self.on_synced: Callable[[], None] = lambda: None
        self.commits = 0
        self.garbage = defaultdict[bytes, int](int)
        self.compaction = CompactionStatus()
        self.damaged_stores = DamagedStores()
        self._staged: dict[bytes, bytes | None] = {}  # None marks a deletion.
        self._synced = False  # True if the next commit must wait for its fsync.

    @abstractmethod
    def _scan(self, start: bytes, end: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Iterate over the committed pairs in [start, end), in key order."""

    @abstractmethod
    def _scan_page(self, start: bytes, end: bytes, *, reverse: bool) -> Iterator[tuple[bytes, bytes | None]]:
        """Like `Store.scan_page`, for the committed pairs."""

    def _scan_partitions(
        self, partitions: Sequence[int], start: bytes, end: bytes, *, may_pause: bool
    ) -> Iterator[tuple[bytes, bytes | None]]:
        """Like `Store.scan_partitions`, for the committed pairs."""
        for partition in partitions:
            prefix = partition.to_bytes(PREFIX_BYTES)
            yield from self._scan(prefix + start, prefix + end)

    def get(self, key: bytes) -> bytes | None:
        return self._staged[key] if key in self._staged else self._get(key)

    @property
    def has_staged(self) -> bool:
        return bool(self._staged)

    @property
    def staged_record_keys(self) -> Iterable[bytes]:
        return filter(OWN_KEYS.__gt__, self._staged)

    def prefetch(self, keys: Iterable[bytes]) -> None:  # noqa: B027 (only an engine with a disk overrides it)
        """Ignore the announcement."""

    def put(self, key: bytes, value: bytes, *, synced: bool = False) -> None:
        self._staged[key] = value
        if synced or self.durability == "always" or self.syncs.is_paused:
            self._synced |= synced
            self.syncs.request(key)

    def delete(self, key: bytes) -> None:
        self._staged[key] = None
        if self.durability == "always" or self.syncs.is_paused:
            self.syncs.request(key)

    def scan(self, start: bytes, end: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Iterate over the pairs in [start, end) in key order, including the changes staged so far."""
        return self._with_staged(self._scan(start, end), [key for key in self._staged if start <= key < end])

    def scan_page(self, start: bytes, end: bytes, *, reverse: bool) -> Iterator[tuple[bytes, bytes | None]]:
        staged = [key for key in self._staged if start <= key < end]
        return self._with_staged(self._scan_page(start, end, reverse=reverse), staged, reverse=reverse)

    def scan_partitions(
        self, partitions: Sequence[int], start: bytes, end: bytes, *, may_pause: bool
    ) -> Iterator[tuple[bytes, bytes | None]]:
        in_range = [key for key in self._staged if start <= key[PREFIX_BYTES:] < end]
        staged = [key for key in in_range if int.from_bytes(key[:PREFIX_BYTES]) in partitions]
        return self._with_staged(self._scan_partitions(partitions, start, end, may_pause=may_pause), staged)

    def scrub(self, start: bytes, *, is_replicated: bool, down: str = "") -> Iterator[tuple[bytes, bytes]]:
        return self._scan(start, KEYS_END)

    def has_records(self) -> bool:
        return next(self.scan(b"", OWN_KEYS), None) is not None

    def _with_staged(
        self, committed: Iterator[tuple[bytes, Stored]], keys: list[bytes], *, reverse: bool = False
    ) -> Iterator[tuple[bytes, Stored]]:
        """Apply the staged changes of some keys to a scan. The merge is stable, so a pause follows its key's pair."""
        if not keys:
            return committed
        changed = {key: self._staged[key] for key in sorted(keys, reverse=reverse)}
        added = ((key, value) for key, value in changed.items() if value is not None)
        kept = ((key, value) for key, value in committed if key not in changed or value is None)
        return _until_pause(merge(added, kept, key=itemgetter(0), reverse=reverse))


def _until_pause(pairs: Iterator[tuple[bytes, Stored]]) -> Iterator[tuple[bytes, Stored]]:
    for key, value in pairs:
        yield key, value
        if value is None:
            return
