"""What the core needs of a storage engine."""

from collections import defaultdict
from collections.abc import Iterator
from typing import Literal, Protocol

from msgspec import Struct

from zdynamo.protocol.cluster import CheckpointFile

# enough: all is taken. little: below `disk_free_min`, what takes room is refused; the reserve is for deletes and for
# what the node keeps for itself. none: the reserve is nearly used up, and nothing is written.
DiskSpace = Literal["enough", "little", "none"]


class CompactionStatus(Struct):
    """The progress of an engine in reclaiming disk space, since the process started."""

    compactions: int = 0  # Key ranges compacted, automatically or on request.
    error: str = ""  # Why a range of the latest plan was not compacted.
    manual: Literal["never", "requested", "running", "finished"] = "never"  # The state of the latest `Store.compact`.
    ranges_done: int = 0  # This and the following fields describe that manual compaction.
    ranges_total: int = 0
    manual_error: str = ""


class Store(Protocol):
    """An ordered map of bytes with staged writes. One owner thread. Reads and scans see what is staged."""

    engine: str  # "memory" or "rocksdb"
    durability: str  # "always", "interval" or "never"
    durable: bool  # false: nothing outlives the process, and a restart is a lost disk
    room: DiskSpace  # on its disk, as of the last commit or sync
    commits: int  # so far: what was staged before the last of them is as durable as configured
    # Obsolete bytes by two-byte key prefix. Code that replaces or deletes a record adds the size of the old value,
    # which the engine does not know without a read. The engine subtracts the bytes that it has reclaimed.
    garbage: defaultdict[bytes, int]
    compaction: CompactionStatus

    def get(self, key: bytes) -> bytes | None: ...

    def put(self, key: bytes, value: bytes, *, synced: bool = False) -> None:
        """Stage a write; `synced`: the commit that holds it fsyncs, whatever the durability."""
        ...

    def delete(self, key: bytes) -> None: ...

    def want_sync(self) -> None:
        """The next commit fsyncs all up to then, whatever the durability, also if nothing is staged."""
        ...

    def commit(self) -> None:
        """Make what is staged as durable as configured. Raises: StoreFailed, then the node has to end."""
        ...

    def scan(self, start: bytes, end: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Pairs with start <= key < end, in order, as they are when the scan begins; read it before the next commit."""
        ...

    def has_records(self) -> bool:
        """Whether any key below OWN_KEYS is there."""
        ...

    def sync(self) -> None:
        """Fsync what is committed; called at the flush interval. Raises: StoreFailed."""
        ...

    def sizes(self) -> tuple[int, int]:
        """Bytes on its disk, and bytes that are free there; 0 and -1 if it has none."""
        ...

    def compact(self) -> None:
        """Start to compact the whole store in the background. A manual compaction in progress starts over."""
        ...

    def begin_checkpoint(self) -> None:
        """One will be made soon: write out, beside this thread, what is only in memory."""
        ...

    def make_checkpoint(self) -> tuple[CheckpointFile, ...]:
        """Keep all that is committed as files beside the store, in place of the last. Raises: CheckpointFailed."""
        ...

    def read_checkpoint(self, file: str, offset: int) -> bytes:
        """Some of a file from there on; b"" behind its end. Raises: CheckpointFailed."""
        ...

    def drop_checkpoint(self) -> None:
        """If there is one."""
        ...

    def close(self) -> None: ...


OWN_KEYS = b"\xff\xff"  # keys of the node itself start with this; no partition does
# An engine stores this key if committed writes are missing. `StartupCheck` removes it and starts a recovery.
LOST_WRITES_KEY = OWN_KEYS + b"lost writes"
