"""Decide at startup whether the store still contains every write that this node has acknowledged.

Each process fsyncs its generation, the machine's boot ID, the location of the store and, on shutdown, a clean-stop
mark. The store's generation is written before the membership's, so a lower one identifies a copy from before a later
start. A more recent copy is identified by its location. A killed process loses nothing, but a power cut can lose writes
that were not fsynced. The engine itself reports a truncated log.

One case is not detected: a copy from after the last start that is restored in place, such as a disk snapshot.
"""

from msgspec import Struct, msgpack

from zdynamo.core.records.dots import COUNTER_KEY
from zdynamo.core.store import LOST_WRITES_KEY, OWN_KEYS, Store

KEY = OWN_KEYS + b"session"
LOST_DISK = "its disk was lost"
OLD_STORE = "its store is an old copy"
OLD_FOLDER = "its data folder is an old copy"
COPIED = "its store was copied or moved: it may be an old copy"
LOST_WRITES = "its store lost committed writes: check the disk"
POWER_CUT = "its machine went down before all was on disk"


class _SavedSession(Struct, array_like=True):
    generation: int = 0
    machine: str = ""  # its boot id; "": not known
    clean: bool = False  # the process has stopped in order, with all on disk
    old_copy: int = 0  # the last one that members have told of
    place: str = ""  # of the store at the last start at which that was known
    fsyncs_always: bool = False  # The process fsynced every commit. Release 0.2 ignores and erases this field.


class StartupCheck:
    """This process's use of the store."""

    def __init__(self, store: Store, *, generation: int, machine: str, place: str, had_data: bool) -> None:
        """`generation`: the one that the membership kept last.

        `machine`: "" if nobody knows whether it has rebooted; `place`: "" if nobody knows whether this is a copy.
        """
        self._store = store
        self._left = _left(store)
        self.doubt = self._doubt(generation, machine, place, had_data)  # why something may be missing; "": nothing is
        self._left.generation = max(self._left.generation, generation + 1)
        self._left.machine, self._left.clean = machine, False
        self._left.place = place or self._left.place
        self._left.fsyncs_always = store.durability == "always"
        store.delete(LOST_WRITES_KEY)  # `Partitions` stores the reason for the recovery in the same commit.
        self._stage()

    def generation_seen(self, generation: int) -> None:
        """The membership has raised the generation of this process."""
        if generation > self._left.generation:
            self._left.generation = generation
            self._stage()

    def old_copy_seen(self, number: int) -> bool:
        """Whether this is news: members remember a later start of this node than its data folder does."""
        if number <= self._left.old_copy:
            return False
        self._left.old_copy = number
        self._stage()
        return True

    def leave(self) -> None:
        """Stage the mark of a clean stop; the commit that holds it fsyncs all before it."""
        self._left.clean = True
        self._stage()

    def _doubt(self, generation: int, machine: str, place: str, had_data: bool) -> str:
        store, left = self._store, self._left
        if store.get(COUNTER_KEY) is None:
            return LOST_DISK if had_data else ""
        if left.generation < generation:
            return OLD_STORE
        if place and left.place and place != left.place:
            return COPIED
        if store.get(LOST_WRITES_KEY) is not None:
            return LOST_WRITES
        rebooted = not machine or machine != left.machine
        unsynced = store.durable and not left.fsyncs_always
        return POWER_CUT if rebooted and unsynced and not left.clean else ""

    def _stage(self) -> None:
        self._store.put(KEY, msgpack.encode(self._left), synced=True)


def trust(store: Store) -> None:
    """Stage that the next process finds all that this store has ever acknowledged, wherever it lies by then."""
    left = _left(store)
    left.clean, left.place = True, ""
    store.put(KEY, msgpack.encode(left), synced=True)


def distrust(store: Store) -> None:
    """Stage that it is older than anything that its node may remember."""
    store.put(KEY, msgpack.encode(_SavedSession()), synced=True)


def _left(store: Store) -> _SavedSession:
    found = store.get(KEY)
    return msgpack.decode(found, type=_SavedSession) if found else _SavedSession()
