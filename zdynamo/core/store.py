"""The interface between the core and a storage engine."""

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Literal, Protocol, TypeVar

from msgspec import Struct, msgpack

from zdynamo.core.durability.schedule import SyncSchedule
from zdynamo.protocol.cluster import CheckpointFile

# With "enough" space, all writes are accepted. With "little" (below `disk_free_min`), new values are refused, which
# reserves the rest for deletes and node metadata. With "none", the reserve is nearly used up and nothing is written.
DiskSpace = Literal["enough", "little", "none"]


class CompactionStatus(Struct):
    """The progress of an engine in reclaiming disk space, since the process started."""

    compactions: int = 0  # Key ranges compacted, automatically or on request.
    level0_files: int = 0  # Flushed write buffers that await compaction.
    write_stalls: int = 0  # Times that the engine delayed or stopped writes, because flushes or compactions lagged.
    error: str = ""  # Why a range of the latest plan was not compacted.
    manual: Literal["never", "requested", "running", "finished"] = "never"  # The state of the latest `Store.compact`.
    ranges_done: int = 0  # This and the following fields describe that manual compaction.
    ranges_total: int = 0
    manual_error: str = ""


class SalvageBlocked(Exception):
    """A scrub has found damage that a restart would not repair. The message names the obstacle and its remedy."""


class DamagedStores:
    """The stores that salvages have replaced. An engine without files has none, and uses this class as it is."""

    salvaged_at_ms: tuple[int, ...] = ()  # The wall times of the latest salvages.
    is_pending = False  # The last damaged store awaits `keep` or `delete`.

    def count_since(self, wall_ms: int) -> int:
        """Return the number of salvages after a wall time."""
        return sum(at_ms > wall_ms for at_ms in self.salvaged_at_ms)

    def kept(self) -> list[str]:
        """Return the paths of the stores that were left to an operator."""
        return []

    def keep(self) -> None:
        """Leave the pending store, if any, to an operator. Raises: StoreFailed."""

    def delete(self) -> None:
        """Delete the pending store in the background."""


class Store(Protocol):
    """An ordered byte map with staged writes, owned by one thread. Reads and scans see staged writes."""

    engine: str  # "memory" or "rocksdb"
    durability: str  # "always", "interval" or "never"
    durable: bool  # If false, no data outlives the process, so a restart is equivalent to a lost disk.
    disk_space: DiskSpace  # Free disk space as of the last commit.
    disk_free_min: int  # The fewest free bytes that count as "enough".
    is_saturated: bool  # The disk is so far behind that records must be refused, or commits would soon block.
    syncs: SyncSchedule
    # Wakes the thread that runs a commit's fsync. Call it after each turn's output, or the two compete for the GIL.
    dispatch_sync: Callable[[], None]
    on_synced: Callable[[], None]  # Another thread calls this when an fsync has ended, for a commit to collect it.
    commits: int  # Number of commits so far.
    # Obsolete bytes by two-byte key prefix. Code that replaces or deletes a record adds the size of the old value,
    # which the engine does not know without a read. The engine subtracts the bytes that it has reclaimed.
    garbage: defaultdict[bytes, int]
    compaction: CompactionStatus
    damaged_stores: DamagedStores

    @property
    def has_staged(self) -> bool:
        """True if the next commit has anything to write."""
        ...

    @property
    def staged_record_keys(self) -> Iterable[bytes]:
        """The storage keys that the next commit writes or deletes, without the keys of metadata."""
        ...

    def get(self, key: bytes) -> bytes | None: ...

    def prefetch(self, keys: Iterable[bytes]) -> None:
        """Announce keys that will be read before the next commit, so that their disk reads can overlap.

        This changes no result. The engine iterates over `keys` later, and only if reads are slow, so a generator costs
        almost nothing while the data is cached. The generator must not use the store.
        """
        ...

    def put(self, key: bytes, value: bytes, *, synced: bool = False) -> None:
        """Stage a write. If `synced` is set, its commit blocks for an fsync, so use that only for rare writes."""
        ...

    def delete(self, key: bytes) -> None: ...

    def commit(self) -> None:
        """Write the staged changes, collect a finished fsync, and number one that is due for `dispatch_sync`.

        Raises: StoreFailed, after which the node must stop.
        """
        ...

    def scan(self, start: bytes, end: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Iterate in order over a snapshot of the pairs with start <= key < end. Valid until the next commit."""
        ...

    def scan_page(self, start: bytes, end: bytes, *, reverse: bool) -> Iterator[tuple[bytes, bytes | None]]:
        """Like `scan` within one partition, but in either direction, and for at most a few milliseconds.

        A scan that pauses ends with `(position, None)`. It has read up to and including that position, which is in the
        range but need not be a stored key.
        """
        ...

    def scan_partitions(
        self, partitions: Sequence[int], start: bytes, end: bytes, *, may_pause: bool
    ) -> Iterator[tuple[bytes, bytes | None]]:
        """Like a `scan` of the same range in each of these ascending partitions, whose prefix the bounds omit.

        If it `may_pause`, it does so like `scan_page`, but only within a run of deleted keys.
        """
        ...

    def scrub(self, start: bytes, *, is_replicated: bool, down: str = "") -> Iterator[tuple[bytes, bytes]]:
        """Iterate over the committed pairs from `start`. `is_replicated` means that other nodes own the same keys.

        `down` names those of them that are down, for which a salvage might have to wait.

        Raises:
            StoreDamaged: The node must stop, so that its next process salvages the store.
            SalvageBlocked: The store stays usable, also after a restart, until another reader meets the damage.
        """
        ...

    def seeker(self) -> Callable[[bytes], bytes | None]:
        """Return a function that finds the first committed key at or after its argument. Valid until the next commit.

        Repeated calls cost less than a `scan` each.
        """
        ...

    def has_records(self) -> bool:
        """Return True if the store contains any key below `OWN_KEYS`."""
        ...

    def save_summary(self, summary: bytes) -> None:
        """Try to keep data derived from the store's contents for the next process. Call it after the last commit."""
        ...

    def take_summary(self) -> bytes:
        """Remove and return the saved summary, or b"" if there is none or the store has since been written to."""
        ...

    def sizes(self) -> tuple[int, int]:
        """Return the store's size on disk and the free space in bytes, or (0, -1) if the engine uses no disk."""
        ...

    def compact(self) -> None:
        """Start to compact the whole store in the background. A manual compaction in progress starts over."""
        ...

    def begin_checkpoint(self) -> None:
        """Prepare for a checkpoint by flushing in-memory data in the background."""
        ...

    def make_checkpoint(self) -> tuple[CheckpointFile, ...]:
        """Save all committed data as checkpoint files, replacing the last checkpoint. Raises: CheckpointFailed."""
        ...

    def read_checkpoint(self, file: str, offset: int) -> bytes:
        """Return a chunk of a checkpoint file from `offset`, or b"" past its end. Raises: CheckpointFailed."""
        ...

    def drop_checkpoint(self) -> None:
        """Delete the checkpoint, if one exists."""
        ...

    def close(self) -> None: ...


OWN_KEYS = b"\xff\xff"  # Key prefix of node metadata. No partition has this prefix.
KEYS_END = OWN_KEYS + b"\xff"  # Sorts after every key.
# An engine stores this key if committed writes are missing. `StartupCheck` removes it and starts a recovery.
LOST_WRITES_KEY = OWN_KEYS + b"lost writes"

State = TypeVar("State", bound=Struct)


def load_state(store: Store, key: bytes, kind: type[State]) -> State:
    """Decode the node metadata that is stored under a key. If the key is absent, return the defaults of `kind`."""
    encoded = store.get(key)
    return msgpack.decode(encoded, type=kind) if encoded else kind()
