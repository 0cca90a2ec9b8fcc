"""Replace a damaged store with a copy of its readable key ranges. The node then recovers the gaps from its peers.

A gap covers all levels of the store. Dropping only the damaged table, as RocksDB's repair does, would expose the values
that it had overwritten or deleted. If the extent of the damage is unknown, as in the log or the MANIFEST, all metadata
counts as a gap, which makes the node treat the records as a stale copy.

The copy is built in `store.salvaging`, and becomes `store.salvaged` when it is durable. Two more renames put it in
place. After a crash the salvage starts over, unless only the last rename is missing.
"""

import os
import shutil
import time
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from pathlib import Path

from msgspec import msgpack
from rocksdict import Rdict, RdictIter, WriteOptions

from zdynamo.core.replica.damage import Damage
from zdynamo.core.store import KEYS_END, LOST_WRITES_KEY, OWN_KEYS
from zdynamo.errors import StoreDamaged, StoreFailed, ZdynamoError
from zdynamo.storage.damage import HISTORY, MARKER, DamagedDirectories
from zdynamo.storage.rocksdb_directory import (
    BOOT_FILE,
    is_environment_error,
    open_database,
    open_read_only,
    rebuild_manifest,
)
from zdynamo.storage.space import free_bytes
from zdynamo.storage.watermark import Watermark
from zdynamo.system.durable import rename_durably, sync_tree
from zdynamo.system.machine import directory_id, machine_boot

CONSENT = "SALVAGE_ANYWAY"  # An operator creates this file to salvage the only copy, or to exceed the daily limit.
DAILY_SALVAGES_MAX = 3  # After this many, the node does not start, because its disk is failing.
FAILING_DISK = f"after {DAILY_SALVAGES_MAX} salvages in 24 hours: copy it to a new disk"
ONLY_COPY = "and no other node has its keys: keep it, and restore a backup to another directory"
DAY_MS = 86_400_000
HISTORY_MAX = 100  # Older salvages are forgotten.
RESERVE_BYTES = 64 * 2**20  # Room above `disk_free_min` for the recovery, which precedes the old store's deletion.
PROGRESS_BYTES = 64 * 2**20  # Progress is reported after each such amount.
SEARCH_MARGIN_BYTES = 64  # The end of a gap is located to this many bytes beyond the length of its start.
GAPS_MAX = 1_000  # The last gap extends to the end of the store.


class Salvage:
    """The salvage of the store in `folder`, which must be closed."""

    def __init__(
        self,
        folder: Path,
        memory_bytes: int,
        *,
        is_replicated: bool,
        disk_free_min: int = 0,
        measure: Callable[[Path], int] = free_bytes,
    ) -> None:
        """`is_replicated` means that other nodes own the same keys. `measure` returns a directory's free bytes."""
        self._folder = folder
        self._memory_bytes = memory_bytes
        self._is_replicated = is_replicated
        self._disk_free_min = disk_free_min
        self._measure = measure
        self._draft = folder.with_suffix(".salvaging")
        self._ready = folder.with_suffix(".salvaged")
        self._gaps: list[tuple[bytes, bytes]] = []

    def steps(self) -> Iterator[str]:
        """Salvage the store if it is marked as damaged, and describe each completed step.

        Raises:
            StoreDamaged: An operator must act first. The store is unchanged.
            StoreFailed, ConfigError: The copy could not be written.
        """
        try:
            if os.path.exists(self._ready) and not self._folder.exists():
                rename_durably(self._ready, self._folder)
            for leftover in (self._ready, self._draft):
                shutil.rmtree(leftover, ignore_errors=True)
            if os.path.exists(self._folder / MARKER):  # An inaccessible store is reported when it is opened.
                yield from self._replace_store()
        except Exception as error:  # rocksdict raises nothing narrower.
            shutil.rmtree(self._draft, ignore_errors=True)
            if isinstance(error, ZdynamoError):
                raise
            raise StoreFailed(f"{self._folder} cannot be salvaged ({error}): fix the cause and restart") from None

    def _replace_store(self) -> Iterator[str]:
        earlier = DamagedDirectories(self._folder)
        now_ms = time.time_ns() // 10**6
        spare_bytes = self._measure(self._folder.parent) - self._disk_free_min
        if obstacle := find_obstacle(self._folder, spare_bytes, loses_keys=False):  # Only the copy reveals any gaps.
            raise StoreDamaged(obstacle)
        yield "started"
        copy = self._draft / "store"
        with closing(open_database(copy, self._memory_bytes)) as target:
            yield from self._fill(target)
            target.flush()
        with suppress(FileNotFoundError):
            shutil.copy(self._folder / "FORMAT", copy)
        history = (*earlier.salvaged_at_ms, now_ms)[-HISTORY_MAX:]
        (copy / HISTORY).write_text("".join(f"{at_ms}\n" for at_ms in history))
        sync_tree(copy)
        rename_durably(copy, self._ready)
        shutil.rmtree(self._draft)
        yield "synced the copy"
        earlier.keep()
        rename_durably(self._folder, earlier.pending)
        yield f"moved the damaged store to {earlier.pending.name}"
        rename_durably(self._ready, self._folder)
        yield "finished"

    def _fill(self, target: Rdict) -> Iterator[str]:
        """Copy the readable ranges, and add the damage report."""
        unlogged = WriteOptions()
        unlogged.disable_wal = True  # type: ignore[method-assign, assignment]  # The stub declares a method.
        target.set_write_options(unlogged)
        is_confined = False
        if (source := self._open_source()) is not None:
            try:
                yield from self._copy(source, target)
                is_confined = self._has_whole_log(source) and target.get(LOST_WRITES_KEY) is None
            finally:
                with suppress(Exception):  # Closing tries to flush, which a read-only store refuses.
                    source.close()
        if unhandled := target.get(LOST_WRITES_KEY):  # The node has not started since the previous salvage.
            self._gaps += msgpack.decode(unhandled, type=Damage).gaps
        target[LOST_WRITES_KEY] = msgpack.encode(Damage(tuple(self._gaps), directory_id(self._folder), is_confined))
        yield f"copied all but {len(self._gaps)} key ranges"

    def _open_source(self) -> Rdict | None:
        """Open the damaged store by the strictest method that works, or return None."""
        links = self._link_files()
        if (source := self._try_open(links, skip_damage=False)) is not None:
            return source
        self._add_gap(OWN_KEYS, KEYS_END)  # Any write may be missing, so the metadata cannot vouch for the records.
        if (source := self._try_open(links, skip_damage=True)) is not None:
            return source
        with suppress(StoreDamaged):
            rebuild_manifest(links, self._memory_bytes)
            return open_read_only(links, self._memory_bytes, skip_damage=True)
        self._add_gap(b"", OWN_KEYS)
        return None

    def _try_open(self, links: Path, *, skip_damage: bool) -> Rdict | None:
        """Return None if the store does not open, or if a damaged table without records makes every seek fail."""
        try:
            source = open_read_only(links, self._memory_bytes, skip_damage=skip_damage)
        except StoreDamaged:
            return None
        error = _seek_error(source, b"")
        if any(table["start_key"] >= OWN_KEYS and table["name"] in error for table in source.live_files()):
            return None
        return source

    def _link_files(self) -> Path:
        """Link the essential files, so that they stay unchanged and damage to the others has no effect."""
        links = self._draft / "source"
        links.mkdir()
        for pattern in ("*.sst", "*.log", "MANIFEST-*", BOOT_FILE):
            for file in self._folder.glob(pattern):
                (links / file.name).symlink_to(file.absolute())
        manifests = list(links.glob("MANIFEST-*"))
        if len(manifests) == 1:
            (links / "CURRENT").write_text(f"{manifests[0].name}\n")
        else:
            (links / "CURRENT").symlink_to(self._folder.absolute() / "CURRENT")
        return links

    def _copy(self, source: Rdict, target: Rdict) -> Iterator[str]:
        start = b""
        copied = reported = 0
        while start < KEYS_END:
            pairs = source.iter()
            pairs.seek(start)
            while pairs.valid():
                key = pairs.key()
                target[key] = value = pairs.value()
                start = key + b"\0"
                copied += len(key) + len(value)
                if copied >= reported + PROGRESS_BYTES:
                    reported = copied
                    yield f"copied {copied // 2**20} MiB"
                pairs.next()
            if not _read_error(pairs):
                return
            end = _next_readable(source, start) if len(self._gaps) < GAPS_MAX else KEYS_END
            self._add_gap(start, end)
            start = end

    def _has_whole_log(self, source: Rdict) -> bool:
        with suppress(OSError), closing(Watermark(self._folder, machine_boot())) as watermark:
            return watermark.check(source.latest_sequence_number())
        return False

    def _add_gap(self, start: bytes, end: bytes) -> None:
        if not self._is_replicated and (obstacle := _missing_consent(self._folder, ONLY_COPY)):
            raise StoreDamaged(obstacle)
        self._gaps.append((start, end))


def find_obstacle(folder: Path, spare_bytes: int, *, loses_keys: bool) -> str:
    """Describe why a damaged store cannot be salvaged, with the remedy, or return "".

    `spare_bytes` is the free space above `disk_free_min`. `loses_keys` means that unreadable keys have no other copy.
    """
    recent = DamagedDirectories(folder).count_since(time.time_ns() // 10**6 - DAY_MS)
    if recent >= DAILY_SALVAGES_MAX and (obstacle := _missing_consent(folder, FAILING_DISK)):
        return obstacle
    if loses_keys and (obstacle := _missing_consent(folder, ONLY_COPY)):
        return obstacle
    missing = RESERVE_BYTES - spare_bytes
    for file in folder.iterdir():
        with suppress(FileNotFoundError):  # An open store deletes files in the background.
            missing += file.stat().st_size
    if missing <= 0:
        return ""
    return (
        f"{folder} is damaged, and its salvage needs {missing // 2**20 + 1} MiB more free space: "
        "keep the directory, free other space or enlarge the disk, and restart this node"
    )


def _missing_consent(folder: Path, reason: str) -> str:
    if (folder / CONSENT).exists():
        return ""
    return f"{folder} is damaged {reason}; to continue without the unreadable keys, create the file {folder / CONSENT}"


def _next_readable(source: Rdict, start: bytes) -> bytes:
    """Return a position after `start` at which a scan can resume, by exponential and then binary search."""
    width = len(start) + SEARCH_MARGIN_BYTES

    def is_readable(position: int) -> bool:
        return not _seek_error(source, position.to_bytes(width))

    low, end = (int.from_bytes(key.ljust(width, b"\0")) for key in (start, KEYS_END))
    step = 1
    while (high := min(low + step, end)) < end and not is_readable(high):
        low = high
        step *= 2
    while low + 1 < high:
        middle = (low + high) // 2
        if is_readable(middle):
            high = middle
        else:
            low = middle
    return min(high.to_bytes(width), KEYS_END)


def _seek_error(source: Rdict, key: bytes) -> str:
    pairs = source.iter()
    pairs.seek(key)
    return _read_error(pairs)


def _read_error(pairs: RdictIter) -> str:
    """Describe the damage at which an iterator has stopped, if any. Raise other errors, which must not cost data."""
    try:
        pairs.status()
    except Exception as error:
        if is_environment_error(str(error)):
            raise
        return str(error)
    return ""
