"""What of a simulated node outlives its process, and what can happen to it."""

from collections.abc import Callable
from dataclasses import dataclass, field
from random import Random

from zdynamo.core.membership.events import SavedMembership
from zdynamo.core.store import OWN_KEYS
from zdynamo.errors import StoreFailed
from zdynamo.protocol.cluster import CheckpointFile
from zdynamo.storage.memory import MemoryStore

DISK_FAILED = "the simulated disk has failed"
BEHIND_ALL = b"\xff" * 64  # no key is

Watch = Callable[[dict[bytes, bytes | None]], None]  # is shown what is being committed; None: deleted


class SimulatedStore(MemoryStore):
    """A store that outlives its process; what was committed since the last fsync does not outlive a power cut."""

    durability = "interval"
    durable = True

    def __init__(self, place: str = "first place") -> None:
        super().__init__()
        self.place = place
        self.breaks: Random | None = None  # the next commit fails, and chance says whether anything of it is kept
        self.watch: Watch | None = None
        self.on_replaced: Callable[[bytes, bytes], None] | None = None  # Receives entries replaced before their commit.
        self.checkpoint: SimulatedStore | None = None
        self._unsynced: list[dict[bytes, bytes | None]] = []  # what each commit since the last fsync has replaced

    def put(self, key: bytes, value: bytes, *, synced: bool = False) -> None:
        assert self.room != "none" or key >= OWN_KEYS, "a record is stored where there is no room"
        if self.on_replaced and (replaced := self._staged.get(key)):
            self.on_replaced(key, replaced)
        super().put(key, value, synced=synced)

    def commit(self) -> None:
        """Raises: StoreFailed."""
        breaks = self.breaks if self._staged else None
        if breaks is not None:
            self.breaks = None
            if breaks.random() < 0.5:
                self.forget_staged()
        if self._staged:
            if self.watch is not None:
                self.watch(self._staged)
            self._unsynced.append({key: self._committed.get(key) for key in self._staged})
            self._synced |= self.durability == "always"
        super().commit()
        if self._synced:
            self.sync()
        if breaks is not None:
            raise StoreFailed(DISK_FAILED)

    def sync(self) -> None:
        self._unsynced.clear()
        self._synced = False

    @property
    def has_staged(self) -> bool:
        return bool(self._staged)

    def forget_staged(self) -> None:
        """Drop what was staged: the process has ended before it could commit."""
        self._staged.clear()
        self._synced = False

    @property
    def unsynced(self) -> int:
        """The number of commits since the last fsync."""
        return len(self._unsynced)

    def cut_power(self, kept: int = 0) -> None:
        """Go back to the last fsync, but for so many commits since then that had reached the disk all the same."""
        self.forget_staged()
        lost, self._unsynced = self._unsynced[kept:], []
        for replaced in reversed(lost):
            self._staged.update(replaced)
            super().commit()

    def make_checkpoint(self) -> tuple[CheckpointFile, ...]:
        self.checkpoint = self.copy(f"copy of {self.place}")
        return ()

    def read_checkpoint(self, file: str, offset: int) -> bytes:
        """It has no files: who restores it takes the copy."""
        return b"" if self.checkpoint else super().read_checkpoint(file, offset)

    def drop_checkpoint(self) -> None:
        self.checkpoint = None

    def copy(self, place: str = "") -> "SimulatedStore":
        """A copy of all that is committed, at the same place if no other is given."""
        copied = SimulatedStore(place or self.place)
        copied.durability = self.durability
        copied.watch, copied.on_replaced = self.watch, self.on_replaced
        copied._staged.update(self.scan(b"", BEHIND_ALL))
        MemoryStore.commit(copied)
        return copied


@dataclass
class Disk:
    """What a machine keeps for a node: the store, the file of the membership, and which boot it is in."""

    store: SimulatedStore = field(default_factory=SimulatedStore)
    kept: SavedMembership = field(default_factory=SavedMembership)
    machine_boot: str = "first boot"
    slow_ms: tuple[int, int] = (0, 0)  # that a commit takes, from and to

    def copy(self, *, snapshot: bool = False) -> "Disk":
        """A backup of the whole data folder; of a snapshot nothing tells that it is one."""
        place = "" if snapshot else f"copy of {self.store.place}"
        return Disk(self.store.copy(place), self.kept, self.machine_boot)
