"""Reads of single keys from RocksDB, which overlap once they wait for the disk.

The core reads one key at a time, but announces the keys of a batch first. Handing a read to another thread costs more
than a cached read, so the announced keys are read concurrently only after the batch has lost time to slow reads. The
store's thread waits for the other threads, so nothing is committed meanwhile. Asynchronous reads would need a waiting
state in every handler.
"""

import contextlib
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor, wait
from typing import cast

from rocksdict import Rdict

from zdynamo.errors import StoreError
from zdynamo.server.storage.reads.row_cache import CAPACITY_BYTES, RowCache

THREADS = 16  # Concurrent disk reads. The threads start when they are first needed.
HANDOVER_S = 0.000_03  # The cost of reading one key on another thread.
LOST_S_MAX = 0.000_2  # Reads overlap once those of a batch have taken this much longer than handing them over.
UNTIMED_READS = 7  # This many reads after a fast one are assumed to be fast too, because timing them is costly.
LARGE_BYTES = 2**18  # Reading a larger value is slow even if it is cached.
FETCHED_BYTES_MAX = 2**22  # At this size, the threads start no further read. Later slow reads resume the prefetch.


class Reader:
    """Reads committed values for one thread, from the row cache or from RocksDB."""

    def __init__(
        self,
        database: Rdict,
        *,
        damaged: Callable[[Exception], StoreError],
        clock: Callable[[], float],
        cache_bytes: int = CAPACITY_BYTES,
    ) -> None:
        """Create a reader. `damaged` converts an error of RocksDB, and `clock` returns seconds."""
        self._database = database
        self._damaged = damaged
        self._clock = clock
        self._cache = RowCache(cache_bytes)
        self._threads = ThreadPoolExecutor(THREADS, "read")
        self.announced: list[Iterable[bytes]] = []  # Keys that will be read before the next commit.
        self._fetched: dict[bytes, bytes | None] = {}
        self._lost_s = 0.0
        self._untimed = 0
        self._was_slow = False  # The last read waited for the disk, so the next one lets heartbeats run.

    def get(self, key: bytes) -> bytes | None:
        """Return the committed value, or None. Raises StoreDamaged."""
        value = self._cache.get(key)
        if value is not None:
            return value
        if key in self._fetched:
            value = self._fetched[key]
        elif self._untimed:
            self._untimed -= 1
            try:
                value = self._database.get(key)
            except Exception as error:  # rocksdict raises nothing narrower.
                raise self._damaged(error) from None
        else:
            value = self._timed_read(key)
        if value is None:
            self._fetched[key] = None  # A proposer reads a new key twice.
        else:
            self._cache.add(key, value)
        return value

    def on_commit(self, changes: dict[bytes, bytes | None]) -> None:
        """Apply a commit's changes to the cache, and forget the announced keys and the prefetched values."""
        self.announced.clear()
        self._lost_s = 0.0
        if changes:
            self._cache.update(changes)
        if self._fetched:
            self._fetched = {}

    def close(self) -> None:
        self._threads.shutdown()

    def _timed_read(self, key: bytes) -> bytes | None:
        """Read a key, and prefetch the announced keys if reads have lost too much time."""
        began_s = self._clock()
        try:
            value = _get_without_gil(self._database, key) if self._was_slow else self._database.get(key)
        except Exception as error:
            raise self._damaged(error) from None
        lost_s = self._clock() - began_s - HANDOVER_S
        self._was_slow = lost_s > LOST_S_MAX
        if lost_s < 0.0:
            self._lost_s += lost_s * (1 + UNTIMED_READS)
            self._untimed = UNTIMED_READS
        elif len(value or b"") < LARGE_BYTES:
            self._lost_s += lost_s
            if self._lost_s > LOST_S_MAX and self.announced:
                self._prefetch(key)
        return value

    def _prefetch(self, current: bytes) -> None:
        """Read the announced keys other than `current` concurrently, in place of the values prefetched before."""
        keys = dict.fromkeys(key for keys in reversed(self.announced) for key in keys if self._cache.get(key) is None)
        keys.pop(current, None)
        self.announced.clear()
        self._lost_s = 0.0
        if len(keys) < 2:
            return
        batch = _Batch(self._database, keys)
        self._fetched = batch.values
        reads: list[Future[None]] = []
        with contextlib.suppress(RuntimeError):  # The process has reached its limit of threads.
            for _ in range(min(THREADS, len(keys)) - 1):
                reads.append(self._threads.submit(batch.read))
        batch.read()
        wait(reads)
        if unread := list(batch.take()):
            self.announced.append(unread)


class _Batch:
    """The keys that several threads read together, and their values."""

    def __init__(self, database: Rdict, keys: Iterable[bytes]) -> None:
        self._database = database
        self._keys = deque(keys)
        self._size_bytes = 0
        self.values: dict[bytes, bytes | None] = {}

    def take(self) -> Iterator[bytes]:
        """Remove and yield the keys that no thread has taken."""
        with contextlib.suppress(IndexError):
            while True:
                yield self._keys.popleft()

    def read(self) -> None:
        """Read keys until none is left, or until the values have reached their size limit."""
        with contextlib.suppress(Exception):  # `Reader.get` repeats a failed read, and reports the error.
            for key in self.take():
                value = self.values[key] = _get_without_gil(self._database, key)
                self._size_bytes += len(value or b"")
                if self._size_bytes >= FETCHED_BYTES_MAX:
                    return


def _get_without_gil(database: Rdict, key: bytes) -> bytes | None:
    """Read one key. rocksdict releases the GIL only for a list of keys, and reads the keys of one list serially."""
    return cast("list[bytes | None]", database.get([key]))[0]
