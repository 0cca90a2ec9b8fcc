"""Open a RocksDB directory with bounded memory, without ever replacing a damaged store with an empty one.

Compactions run at a slightly lower CPU priority. At the normal one, they take half of a busy core. A much lower one
would stall the writes, checkpoints and shutdowns that wait for them, and an unprivileged process cannot raise it again.
"""

import errno
import os
import shutil
import sys
from contextlib import suppress
from functools import cache
from pathlib import Path
from threading import Thread
from typing import Literal

from rocksdict import AccessType, BlockBasedIndexType, BlockBasedOptions, Cache, DBRecoveryMode, Env, Options, Rdict

from zdynamo.common.system.durable import rename_durably
from zdynamo.common.system.machine import machine_boot
from zdynamo.common.system.permissions import access_remedy
from zdynamo.common.system.processes import store_files_max
from zdynamo.config.options import MEMORY_BYTES_MIN
from zdynamo.errors import ConfigError
from zdynamo.server.storage.damage import mark_damaged
from zdynamo.server.storage.logs import check_headers
from zdynamo.server.storage.reads.row_cache import CAPACITY_BYTES, row_cache_bytes

WRITE_BUFFER_BYTES = 8 * 2**20
WRITE_BUFFERS_MAX = 3  # One is active while the others are flushed. Writes stall at the limit.
WRITE_BUFFER_FILTER_SHARE = 0.01  # For a Bloom filter, with which reads of other keys skip the buffer's slow search.
DEFAULT_MEMORY_SHARE = 1 / 16  # The rest is left to requests, sidecars, the page cache and other nodes on the machine.
DEFAULT_MEMORY_BYTES_MAX = 256 * 2**20  # Caches the indexes and filters of about 90 million keys.
# A compaction needs free space for its output. These two sizes keep it within the default `storage.disk_free_min`.
BASE_LEVEL_BYTES = 64 * 2**20
COMPACTION_BYTES_MAX = 128 * 2**20
COMPACTION_NICE = 5  # Leaves compactions a quarter of a busy core. At RocksDB's own low priority, they starve.
LOG_FILE_BYTES_MAX = 2**20
LOG_FILES_MAX = 2
TABLE_FORMAT = 6  # Pinned, so that a newer RocksDB cannot write tables that prevent a rollback.
BLOOM_BITS = 10  # Bits per key: 99% of reads of absent keys need no data block.
METADATA_BLOCK_BYTES = 4096  # Indexes and filters are partitioned, so that those of large files can be cached.
DATA_BLOCK_BYTES = 4096  # RocksDB's default. A block is larger if its last value is.
CLOCK_CACHE_BYTES_MAX = 8 * 2**30  # Above this size, each of an LRU cache's 64 shards has room for the largest value.
BOOT_FILE = "BOOT"  # Contains the machine's boot ID from when the store was last opened.
UNUSABLE_CODES = ("EACCES", "EPERM", "EROFS", "ENOSPC", "EDQUOT", "EFBIG", "EMFILE", "ENFILE", "ENOMEM")
UNUSABLE = (
    "/LOCK:",
    *(os.strerror(getattr(errno, code)) for code in UNUSABLE_CODES),  # Each C library has its own wording.
    "(os error ",  # rocksdict could not save its settings, which it does even for a read-only store.
)

Recovery = Literal["strict", "until_tear", "skip_damage"]
RECOVERY_MODES = {
    "strict": DBRecoveryMode.tolerate_corrupted_tail_records,  # Only a log's last entry may be short, as after a kill.
    "until_tear": DBRecoveryMode.point_in_time,
    "skip_damage": DBRecoveryMode.skip_any_corrupted_record,
}


def open_database(folder: Path, memory_bytes: int, recovery: Recovery = "strict") -> Rdict:
    """Open the store, creating it if the directory is missing or empty. Raises ConfigError or StoreDamaged."""
    try:
        if not has_files(folder):
            _create(folder, memory_bytes)
        database = _open(folder, _options(memory_bytes, recovery))
        (folder / BOOT_FILE).write_bytes(machine_boot().encode())
    except OSError as error:
        raise _unusable(folder, error.strerror or str(error)) from None
    return database


def open_read_only(
    folder: Path,
    memory_bytes: int = MEMORY_BYTES_MIN,
    *,
    recovery: Recovery = "until_tear",
    logs: Path | None = None,
) -> Rdict:
    """Open a store without changing it. It closes with its last reference. Raises ConfigError or StoreDamaged.

    With "skip_damage", RocksDB silently omits the log entries and tables that it cannot load. `logs` is another
    directory to take the logs from.
    """
    options = _options(memory_bytes, recovery)
    options.set_wal_dir(str(logs or folder))
    options.set_paranoid_checks(recovery != "skip_damage")
    return _open(folder, options, read_only=True, logs=logs)


def open_strictly(folder: Path) -> Rdict | None:
    """Open a store without changing it, or return None if a file is corrupt. Raises ConfigError or StoreDamaged."""
    try:
        return open_rocksdb(folder, _options(MEMORY_BYTES_MIN, "strict"), read_only=True)
    except Exception as error:
        if is_corruption(str(error)):
            return None
        raise open_error(folder, error) from None


def open_rocksdb(folder: Path, options: Options, *, read_only: bool, logs: Path | None = None) -> Rdict:
    """Open a store, unless RocksDB would hang on it. Raises Exception, because rocksdict raises nothing narrower."""
    if (folder / "CURRENT").exists():
        check_headers(folder, logs or folder)
    access = AccessType.read_only(False) if read_only else AccessType.read_write()
    # Without `column_families`, an existing store keeps its original cache size and has no Bloom filters.
    return Rdict(str(folder), options, {"default": options}, access)


def has_files(folder: Path) -> bool:
    """Return False if the directory is missing or empty. Raises ConfigError."""
    try:
        return folder.exists() and any(folder.iterdir())
    except OSError as error:
        raise _unusable(folder, error.strerror or str(error)) from None


def rebuild_manifest(folder: Path, memory_bytes: int) -> None:
    """Replace the MANIFEST with one that lists the tables in the directory. Raises ConfigError or StoreDamaged.

    The logs must be sanitized, or RocksDB can hang.
    """
    try:
        Rdict.repair(str(folder), _options(memory_bytes, "until_tear"))
    except Exception as error:
        raise open_error(folder, error) from None


def default_memory_bytes(available_bytes: int) -> int:
    """Return the memory budget of a store whose process may use `available_bytes`."""
    return max(MEMORY_BYTES_MIN, min(DEFAULT_MEMORY_BYTES_MAX, int(available_bytes * DEFAULT_MEMORY_SHARE)))


def is_environment_error(message: str) -> bool:
    """Return True if a RocksDB error is caused by a lock, permissions or resource limits, and not by damage."""
    return any(cause in message for cause in UNUSABLE)


def is_corruption(message: str) -> bool:
    """Return True if a RocksDB error concerns the content of a file, and not the device."""
    return message.startswith("Corruption") and "IO error" not in message


def has_rebooted(folder: Path) -> bool:
    """Return False if the store was last opened since the machine booted."""
    try:
        return not machine_boot() or machine_boot().encode() != (folder / BOOT_FILE).read_bytes()
    except OSError:
        return True


def _create(folder: Path, memory_bytes: int) -> None:
    """Create an empty store in a sibling directory and rename it, so that a crash leaves no partial store."""
    draft = folder.with_name(folder.name + ".new")
    if draft.exists():
        shutil.rmtree(draft)
    draft.mkdir(parents=True)
    options = _options(memory_bytes, "strict")
    options.create_if_missing(True)
    _open(draft, options).close()
    rename_durably(draft, folder)


def _open(folder: Path, options: Options, *, read_only: bool = False, logs: Path | None = None) -> Rdict:
    try:
        return open_rocksdb(folder, options, read_only=read_only, logs=logs)
    except Exception as error:
        raise open_error(folder, error) from None


def open_error(folder: Path, error: Exception) -> Exception:
    """Return the error with which a start fails. Mark the store if the cause may be damage."""
    reason = " ".join(str(error).split())
    if is_environment_error(reason):
        return _unusable(folder, reason)
    return mark_damaged(folder, f"is damaged ({reason})" if is_corruption(reason) else f"cannot be opened ({reason})")


@cache
def _start_compaction_thread() -> None:
    """Start RocksDB's compaction thread from a thread of lower priority, which it inherits."""

    def start() -> None:
        with suppress(OSError):  # A sandbox may forbid this.
            os.nice(COMPACTION_NICE)
        Env().set_low_priority_background_threads(1)

    if sys.platform == "linux":  # Elsewhere, a priority applies to the whole process.
        starter = Thread(target=start)
        starter.start()
        starter.join()


def _options(memory_bytes: int, recovery: Recovery) -> Options:
    _start_compaction_thread()
    options = Options(raw_mode=True)
    options.create_if_missing(False)
    options.set_write_buffer_size(WRITE_BUFFER_BYTES)
    options.set_max_write_buffer_number(WRITE_BUFFERS_MAX)
    options.set_memtable_prefix_bloom_ratio(WRITE_BUFFER_FILTER_SHARE)
    options.set_memtable_whole_key_filtering(True)
    options.set_max_background_jobs(2)  # One flush and one compaction.
    options.set_max_bytes_for_level_base(BASE_LEVEL_BYTES)
    options.set_max_compaction_bytes(COMPACTION_BYTES_MAX)
    options.set_max_open_files(store_files_max())
    options.set_keep_log_file_num(LOG_FILES_MAX)
    options.set_max_log_file_size(LOG_FILE_BYTES_MAX)
    options.set_stats_dump_period_sec(0)
    options.set_stats_persist_period_sec(0)
    options.set_wal_recovery_mode(RECOVERY_MODES[recovery]())
    options.set_block_based_table_factory(table_options(memory_bytes))
    return options


def table_options(memory_bytes: int = MEMORY_BYTES_MIN) -> BlockBasedOptions:
    """Return the options with which table files are written and read."""
    blocks = BlockBasedOptions()
    blocks.set_format_version(TABLE_FORMAT)
    other_bytes = WRITE_BUFFERS_MAX * WRITE_BUFFER_BYTES + row_cache_bytes(memory_bytes) - CAPACITY_BYTES
    blocks.set_block_cache(_block_cache(memory_bytes - other_bytes))
    blocks.set_cache_index_and_filter_blocks(True)
    blocks.set_bloom_filter(BLOOM_BITS, False)
    blocks.set_index_type(BlockBasedIndexType.two_level_index_search())
    blocks.set_partition_filters(True)
    blocks.set_metadata_block_size(METADATA_BLOCK_BYTES)
    blocks.set_pin_top_level_index_and_filter(True)
    return blocks


def _block_cache(capacity: int) -> Cache:
    """Return a cache that retains the block of a large value, which reads of neighbouring keys also need.

    An LRU cache drops a block that exceeds one shard (512 KiB by default), so every seek decompresses it again. A clock
    cache evicts only on insertion, even if a block exceeds the capacity. It allocates its hash table at startup, which
    is too costly for a very large cache.
    """
    if capacity > CLOCK_CACHE_BYTES_MAX:
        return Cache(capacity)
    return Cache.new_hyper_clock_cache(capacity, DATA_BLOCK_BYTES)


def _unusable(folder: Path, reason: str) -> ConfigError:
    remedy = access_remedy(reason) or "fix the cause, or choose another directory"
    return ConfigError(f"node.data: {folder} cannot be used ({reason}): {remedy}")
