"""The RocksDB storage engine, which writes one batch per commit.

RocksDB appends each batch to its write-ahead log and passes it to the operating system immediately, so a commit
survives a process crash. Fsync uses `flush_wal`, which releases the GIL; `write` with `sync` does not.
"""

import contextlib
import errno
import shutil
import time
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path

from msgspec import msgpack
from rocksdict import Checkpoint, ReadOptions, WriteBatch

from zdynamo.config.options import MEMORY_BYTES_MIN
from zdynamo.core.durability.schedule import FLUSH_INTERVAL_MS, SyncSchedule
from zdynamo.core.replica.damage import Damage, load_damage
from zdynamo.core.replica.startup_check import power_cut_report
from zdynamo.core.store import KEYS_END, LOST_WRITES_KEY, SalvageBlocked
from zdynamo.errors import CheckpointFailed, StoreError, StoreFailed
from zdynamo.protocol.cluster import CheckpointFile
from zdynamo.protocol.keyspace import PREFIX_BYTES
from zdynamo.server.storage.compactor import Compactor
from zdynamo.server.storage.completeness import Replay, check_complete, end_logs_at_tear
from zdynamo.server.storage.damage import DamagedDirectories, mark_damaged
from zdynamo.server.storage.reads.paging import SKIPS_MIN, PageScan
from zdynamo.server.storage.reads.reader import Reader
from zdynamo.server.storage.reads.row_cache import row_cache_bytes
from zdynamo.server.storage.rocksdb_directory import has_files, is_environment_error, open_database
from zdynamo.server.storage.salvage import find_obstacle
from zdynamo.server.storage.space import FreeSpace, free_bytes
from zdynamo.server.storage.staged import StagingStore
from zdynamo.server.storage.summary import save_summary, take_summary
from zdynamo.server.storage.syncer import Syncer
from zdynamo.server.storage.watermark import Watermark

WRITE_FREE_MIN = 48 * 2**20  # With fewer free bytes a flush might fail, which stops RocksDB permanently.

PART_BYTES = 2**19  # Checkpoint bytes per response. Reading them takes about as long as a batch of small requests.

READ_ERRORS = ("Corruption", "While pread")  # A compaction that meets one makes all later writes fail with it.

# The log's fsync starts after half a flush interval. That of the watermark follows within this share of one.
WATERMARK_SHARE = 0.25
WATERMARK_MS_MIN = 5

SIZES = ("total-sst-files-size", "size-all-mem-tables")


class RocksStore(StagingStore):
    """A store backed by RocksDB. Methods catch `Exception` because rocksdict raises nothing narrower."""

    engine = "rocksdb"
    durable = True

    def __init__(
        self,
        folder: Path,
        *,
        durability: str,
        disk_free_min: int,
        flush_interval_ms: int = FLUSH_INTERVAL_MS,
        memory_bytes: int = MEMORY_BYTES_MIN,
        space: FreeSpace | None = None,
        clock: Callable[[], float] = time.monotonic,
        can_recover: Callable[[], bool] = lambda: True,
    ) -> None:
        """Open or create the store. Raises ConfigError or StoreError.

        If the log ends before the last fsync and the node `can_recover` from another replica, sets `LOST_WRITES_KEY` to
        make it do so. The loss of later writes is reported as a power cut.
        """
        super().__init__()
        self.durability = durability
        self._folder = folder
        self._checkpoint = folder.with_name("checkpoint")
        self.disk_free_min = disk_free_min
        replay = check_complete(folder, can_recover) if has_files(folder) else Replay()
        end_logs_at_tear(folder, replay)
        self._database = open_database(folder, memory_bytes, "until_tear" if replay.torn_logs else "strict")
        self.damaged_stores = DamagedDirectories(folder)
        self._reader = Reader(
            self._database, damaged=self._damaged, clock=clock, cache_bytes=row_cache_bytes(memory_bytes)
        )
        self._get = self._reader.get
        self.prefetch = self._reader.announced.append  # type: ignore[assignment]  # This saves a call in each turn.
        self._space = space or FreeSpace(partial(free_bytes, folder))
        self._check_free_space()
        try:
            self._watermark = Watermark(folder)
            missing = self._watermark.check(self._database.latest_sequence_number())
        except OSError as error:
            raise self._write_failed(error) from None
        self.syncs = SyncSchedule(flush_interval_ms)
        self._syncer = Syncer(
            self.syncs,
            self._watermark,
            flush=self._fsync,
            sequence=self._database.latest_sequence_number,
            wake=lambda: self.on_synced(),  # noqa: PLW0108 (the driver sets it later)
        )
        self.dispatch_sync = self._syncer.dispatch
        self._clock = clock
        self._compactor = Compactor(self, self._database, self._checkpoint)
        if missing == "synced":
            gaps = (load_damage(self) or Damage()).gaps
            self.put(LOST_WRITES_KEY, msgpack.encode(Damage(gaps)), synced=True)
            self.commit()
        elif missing == "unsynced" or replay.torn_logs:
            self.put(*power_cut_report(self.get), synced=True)
            self.commit()
        self._watermark.keep_synced(max(WATERMARK_MS_MIN, flush_interval_ms * WATERMARK_SHARE) / 1000)

    def commit(self) -> None:
        """Write the staged changes as one batch, and advance compaction. Raises StoreFailed."""
        self.commits += 1
        self._reader.on_commit(self._staged)
        synced, self._synced = self._synced, False
        if self._staged:
            batch = WriteBatch(raw_mode=True)
            for key, value in self._staged.items():
                if value is None:
                    batch.delete(key)
                    self.garbage[key[:2]] += len(key)
                else:
                    batch.put(key, value)
            self._staged = {}
            self._write(batch)
        syncs = self.syncs
        if synced:
            self._run_syncer(self._syncer.wait)
        elif syncs.now_ms >= syncs.due_ms or not self._syncer.results.empty():
            self._run_syncer(self._syncer.advance)
        self.is_saturated = syncs.is_lagging and (syncs.is_hung or self._compactor.is_stall_near())
        self._check_free_space()  # Check even if nothing was written, because other processes share the disk.
        if (now_s := self._clock()) >= self._compactor.poll_at_s:
            self._compactor.poll(now_s)

    def seeker(self) -> Callable[[bytes], bytes | None]:
        """Return a function that reuses one iterator, and raises StoreDamaged."""
        keys = self._database.iter()

        def seek(start: bytes) -> bytes | None:
            try:
                keys.seek(start)
                key: bytes | None = keys.key()
                if key is None:
                    keys.status()  # An iterator stops without raising on a read error.
            except Exception as error:
                raise self._damaged(error) from None
            return key

        return seek

    def scrub(self, start: bytes, *, is_replicated: bool, down: str = "") -> Iterator[tuple[bytes, bytes]]:
        def damaged(error: Exception) -> Exception:
            spare_bytes = self._space.left() - self.disk_free_min
            obstacle = find_obstacle(self._folder, spare_bytes, is_replicated=is_replicated, down=down)
            if obstacle and not is_environment_error(str(error)):
                return SalvageBlocked(obstacle)
            return self._damaged(error)

        return self._read_range(start, KEYS_END, damaged)

    def compact(self) -> None:
        self._compactor.request()

    def save_summary(self, summary: bytes) -> None:
        if self.disk_space != "none":
            save_summary(self._folder, summary, self._database.latest_sequence_number())

    def take_summary(self) -> bytes:
        return take_summary(self._folder, self._database.latest_sequence_number())

    def sizes(self) -> tuple[int, int]:
        """Return the used and free bytes. The size of the memtables approximates that of the write-ahead log."""
        tables, log = (self._database.property_int_value(f"rocksdb.{name}") or 0 for name in SIZES)
        return tables + log, max(0, self._space.left())

    def begin_checkpoint(self) -> None:
        """Start a background flush, so that `make_checkpoint` does not block while the memtables are written."""
        if self.disk_space != "none" and not self._compactor.is_stall_near():  # Even this flush would first wait.
            with contextlib.suppress(Exception):  # `make_checkpoint` reports the error.
                self._database.flush(wait=False)

    def make_checkpoint(self) -> tuple[CheckpointFile, ...]:
        """Create a checkpoint that hard-links the immutable tables, and return its files. Raises CheckpointFailed."""
        self.drop_checkpoint()
        if self.disk_space == "none":  # A failed flush stops RocksDB permanently.
            raise CheckpointFailed(f"the disk of {self._folder} is too full for a checkpoint: free some space")
        try:
            with self._compactor.allowing_flush():
                Checkpoint(self._database).create_checkpoint(str(self._checkpoint))
            files = [(file.name, file.stat()) for file in sorted(self._checkpoint.iterdir())]
        except Exception as error:
            self.drop_checkpoint()
            raise CheckpointFailed(
                f"{self._checkpoint} could not be created ({error}): free space on the disk"
            ) from None
        return tuple(CheckpointFile(name, status.st_size, status.st_mtime_ns) for name, status in files)

    def read_checkpoint(self, file: str, offset: int) -> bytes:
        if Path(file).name != file:
            raise CheckpointFailed("a checkpoint file name must not contain a directory")
        try:
            with (self._checkpoint / file).open("rb") as opened:
                opened.seek(offset)
                return opened.read(PART_BYTES)
        except (OSError, ValueError) as error:
            if isinstance(error, OSError) and error.errno == errno.EIO:
                raise self._damaged(error) from None
            raise CheckpointFailed(f"{self._checkpoint / file} cannot be read ({error})") from None

    def drop_checkpoint(self) -> None:
        shutil.rmtree(self._checkpoint, ignore_errors=True)

    def close(self) -> None:
        """Close the store and discard staged writes. A failure here loses nothing: every commit is in the log."""
        self._reader.close()
        with contextlib.suppress(Exception):
            self._syncer.close()
        with contextlib.suppress(Exception):  # The store may be closed already.
            self._compactor.close()
        with contextlib.suppress(Exception):  # RocksDB repeats the error of an earlier write here.
            self._database.close()
        with contextlib.suppress(OSError):
            self._watermark.close()

    def _scan(self, start: bytes, end: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Yield the committed pairs in [start, end). Raises StoreDamaged."""
        return self._read_range(start, end, self._damaged)

    def _scan_page(self, start: bytes, end: bytes, *, reverse: bool) -> Iterator[tuple[bytes, bytes | None]]:
        try:
            yield from PageScan(self._database, start, end, self._clock, reverse=reverse).pairs()
        except Exception as error:
            raise self._damaged(error) from None

    def _scan_partitions(
        self, partitions: Sequence[int], start: bytes, end: bytes, *, may_pause: bool
    ) -> Iterator[tuple[bytes, bytes | None]]:
        """Share one iterator. It has no bound, so a run of deleted keys is left to a scan of one partition."""
        options = ReadOptions()
        options.set_max_skippable_internal_keys(SKIPS_MIN)
        pairs = self._database.iter(options)
        for partition in partitions:
            prefix = partition.to_bytes(PREFIX_BYTES)
            first, bound, last = prefix + start, prefix + end, b""
            pairs.seek(first)
            while (key := pairs.key()) and key < bound:
                yield key, pairs.value()
                last = key
                pairs.next()
            if key is None:  # The iterator has given up, has met a read error, or is at the end of the store.
                first = last + b"\0" if last else first
                for pair in self._scan_page(first, bound, reverse=False) if may_pause else self._scan(first, bound):
                    yield pair
                    if pair[1] is None:
                        return

    def _read_range(
        self, start: bytes, end: bytes, damaged: Callable[[Exception], Exception]
    ) -> Iterator[tuple[bytes, bytes]]:
        bounds = ReadOptions()
        bounds.set_iterate_upper_bound(end)
        pairs = self._database.iter(bounds)
        try:
            pairs.seek(start)
            while pairs.valid():
                yield pairs.key(), pairs.value()
                pairs.next()
            pairs.status()  # An iterator stops without raising on a read error.
        except Exception as error:
            raise damaged(error) from None

    def _write(self, batch: WriteBatch) -> None:
        size = batch.size_in_bytes()  # Writing consumes the batch.
        try:
            self._database.write(batch)
            self._watermark.record(self._database.latest_sequence_number())
        except Exception as error:
            raise self._write_failed(error) from None
        self.syncs.on_written(self.durability)
        self._space.spend(size)

    def _check_free_space(self) -> None:
        left = self._space.left()
        self.disk_space = "none" if left < WRITE_FREE_MIN else "little" if left < self.disk_free_min else "enough"

    def _fsync(self) -> None:
        self._database.flush_wal(sync=True)

    def _run_syncer(self, step: Callable[[], None]) -> None:
        try:
            step()
        except Exception as error:
            raise self._failed(error, f"could not be synced ({error}): repair or replace the disk") from None

    def _write_failed(self, error: Exception) -> StoreError:
        return self._failed(error, f"could not be written ({error}): free space or repair the disk")

    def _failed(self, error: Exception, problem: str) -> StoreError:
        if any(cause in str(error) for cause in READ_ERRORS):
            return self._damaged(error)
        return StoreFailed(f"{self._folder} {problem}")

    def _damaged(self, error: Exception) -> StoreError:
        if is_environment_error(str(error)):
            return StoreFailed(f"{self._folder} cannot be read ({error}): fix the cause and restart this node")
        return mark_damaged(self._folder, f"cannot be read ({error})")
