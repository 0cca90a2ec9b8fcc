"""The files that record damage to a store.

DATA/store/DAMAGED    A process has met damage, so the next one must salvage the store.
DATA/store/SALVAGES   The times of the latest salvages, in Unix milliseconds.
DATA/store.damaged/   The store that the last salvage replaced. It is deleted when the node has recovered.
DATA/store.kept-N/    A damaged store that may have the last copy of a write. Only an operator deletes it.
"""

import shutil
from contextlib import suppress
from itertools import count
from pathlib import Path
from threading import Thread

from zdynamo.core.store import DamagedStores
from zdynamo.errors import StoreDamaged, StoreFailed
from zdynamo.system.durable import rename_durably, sync_path

MARKER = "DAMAGED"
HISTORY = "SALVAGES"
REMEDY = "keep the directory and restart this node, which then salvages the readable data"
# The framing of RocksDB's MANIFEST. A record's header has a masked CRC-32C (4 bytes), a length (2) and a type (1).
BLOCK_BYTES = 32 * 2**10
HEADER_BYTES = 7
CRC_POLYNOMIAL = 0x82F63B78
CRC_MASK_DELTA = 0xA282EAD8
UINT32 = 2**32 - 1


def mark_damaged(folder: Path, problem: str) -> StoreDamaged:
    """Make the next process salvage the store, and return the error with which this one stops."""
    try:
        (folder / MARKER).touch()
        sync_path(folder)
    except OSError as error:
        return StoreDamaged(f"{folder} {problem}, and is not writable ({error.strerror}): copy it to a working disk")
    return StoreDamaged(f"{folder} {problem}: {REMEDY}")


def has_damaged_length(manifest: Path) -> bool:
    """Return True if a complete record claims to extend beyond the end of a MANIFEST. Raises OSError.

    RocksDB takes such a record for a torn write. It ignores the rest of the file, and deletes the tables listed there.
    """
    with manifest.open("rb") as file:
        file.seek(manifest.stat().st_size // BLOCK_BYTES * BLOCK_BYTES)
        rest = file.read()
    while (size := HEADER_BYTES + int.from_bytes(rest[4:6], "little")) <= len(rest):
        rest = rest[size:]
    state = UINT32
    for byte in rest[HEADER_BYTES - 1 :]:  # The record is complete if its checksum matches at some length.
        state ^= byte
        for _ in range(8):
            state = state >> 1 ^ CRC_POLYNOMIAL * (state & 1)
        crc = state ^ UINT32
        if ((crc >> 15 | crc << 17) + CRC_MASK_DELTA) & UINT32 == int.from_bytes(rest[:4], "little"):
            return True
    return False


class DamagedDirectories(DamagedStores):
    """The damaged predecessors of the store in `folder`."""

    def __init__(self, folder: Path) -> None:
        self.pending = folder.with_suffix(".damaged")
        self.is_pending = self.pending.exists()
        self._kept = sorted(folder.parent.glob(f"{folder.name}.kept-*"))
        with suppress(OSError):  # An unreadable history must not prevent a salvage.
            self.salvaged_at_ms = tuple(int(word) for word in (folder / HISTORY).read_bytes().split() if word.isdigit())

    def kept(self) -> list[str]:
        return [str(path) for path in self._kept if path.exists()]

    def keep(self) -> None:
        if self.is_pending and self.pending.exists():
            names = (self.pending.with_suffix(f".kept-{number}") for number in count(1))
            target = next(path for path in names if not path.exists())
            try:
                rename_durably(self.pending, target)
            except OSError as error:
                raise StoreFailed(f"{self.pending} cannot be renamed ({error.strerror}): repair the disk") from None
            self._kept = sorted({*self._kept, target})
        self.is_pending = False

    def delete(self) -> None:
        self.is_pending = False
        Thread(target=shutil.rmtree, args=(self.pending,), kwargs={"ignore_errors": True}, daemon=True).start()
