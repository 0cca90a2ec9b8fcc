"""Check that a closed store has every committed write, before RocksDB may change it.

RocksDB takes the lost end of a MANIFEST or a log for a torn write. It opens the store without an error, and deletes the
tables and log entries that it has skipped. But each write has one sequence number. The last number in the listed
tables, plus the number of writes in the logs, must therefore equal the latest number, and reach the watermark.
"""

import shutil
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Literal

from rocksdict import Rdict

from zdynamo.storage.damage import mark_damaged
from zdynamo.storage.rocksdb_directory import has_rebooted, open_error, open_read_only
from zdynamo.storage.watermark import reaches_watermark
from zdynamo.system.machine import machine_boot

Writes = Literal["synced", "unsynced"]


def check_complete(folder: Path, can_recover: Callable[[Writes], bool] = lambda _: False) -> None:
    """Raise StoreDamaged if committed writes are missing, and ConfigError if the directory is unusable.

    A store whose log merely ends early has nothing to salvage. It passes if the node `can_recover` the missing writes.
    """
    try:
        tables = _open_with_logs(folder, ())
        flushed = tables.latest_sequence_number()
        sequence = _last_consecutive_write(folder, flushed)
        if sequence is not None and reaches_watermark(folder, machine_boot(), sequence):
            return
        open_read_only(folder, recovery="strict")  # Reports a damaged entry, even after a reboot.
        # If the log continues the listed tables up to the last fsync, other tables are from interrupted work.
        is_leftover = sequence is not None and sequence > flushed and _missing_writes(folder, sequence) == "unsynced"
        if not is_leftover and (unlisted := unlisted_tables(folder, tables)):
            raise mark_damaged(folder, f"is damaged (its MANIFEST does not list {min(unlisted)})")
        if sequence is None or not can_recover(_missing_writes(folder, sequence)):
            raise mark_damaged(folder, "is damaged (its log lacks committed writes, or its WATERMARK is unreadable)")
    except OSError as error:
        raise open_error(folder, error) from None


def unlisted_tables(folder: Path, database: Rdict) -> set[str]:
    """Return the table files that the MANIFEST does not list. An interrupted flush or compaction also leaves some."""
    return {file.name for file in folder.glob("*.sst")} - {Path(table["name"]).name for table in database.live_files()}


def list_logs(folder: Path) -> list[Path]:
    """Return the write-ahead logs, oldest first."""
    return sorted(folder.glob("[0-9]*.log"), key=lambda log: (len(log.name), log.name))


def _missing_writes(folder: Path, sequence: int) -> Writes:
    return "unsynced" if reaches_watermark(folder, boot="", sequence=sequence) else "synced"


def _last_consecutive_write(folder: Path, flushed: int) -> int | None:
    """Return the sequence number up to which no write is missing, or None for a gap that no crash explains."""
    logs = list_logs(folder)
    database = open_read_only(folder)
    while flushed + _count_logged(database) < database.latest_sequence_number():
        if len(logs) <= 1 or not has_rebooted(folder):
            return None
        logs.pop()  # A power cut can spare the start of one log, and lose the unsynced end of the previous one.
        database = _open_with_logs(folder, logs)
    return database.latest_sequence_number()


def _count_logged(database: Rdict) -> int:
    return database.property_int_value("rocksdb.num-entries-active-mem-table") or 0


def _open_with_logs(folder: Path, logs: Sequence[Path]) -> Rdict:
    """Open the store as if it had only these logs."""
    copies = folder.with_suffix(".logs")
    shutil.rmtree(copies, ignore_errors=True)
    copies.mkdir()
    try:
        for log in logs:
            shutil.copy(log, copies)
        return open_read_only(folder, logs=copies)
    finally:
        shutil.rmtree(copies, ignore_errors=True)
