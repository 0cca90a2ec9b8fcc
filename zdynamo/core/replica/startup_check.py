"""Decide at startup whether the store still contains every write that this node has acknowledged.

Each process fsyncs its generation, the machine's boot ID, the location of the store and, on shutdown, a clean-stop
mark. The store's generation is written before the membership's, so a lower one identifies a copy from before a later
start. A more recent copy is identified by its location. A killed process loses nothing, but a power cut can lose writes
that were not fsynced. The engine itself reports a truncated log, and a power cut that left the boot ID unchanged.

Only peers can detect a copy from after the last start that is restored in place, such as a snapshot (`marks.py`).
"""

from collections.abc import Callable

from msgspec import Struct, msgpack

from zdynamo.core.records.dots import COUNTER_KEY
from zdynamo.core.recovery_causes import RecoveryCause
from zdynamo.core.replica.damage import load_damage
from zdynamo.core.store import LOST_WRITES_KEY, OWN_KEYS, Store, load_state

KEY = OWN_KEYS + b"session"
RESTORED = -1  # The generation of a store that was restored from a backup, to rejoin its cluster.


class _SavedSession(Struct, array_like=True):
    generation: int = 0
    machine: str = ""  # The machine's boot ID, or empty if unknown.
    clean: bool = False  # The process stopped cleanly, with all writes on disk.
    old_copy: int = 0  # The number of the last stale-copy report from other members.
    place: str = ""  # The last known location of the store.
    fsyncs_always: bool = False  # The process revealed no unsynced write.
    place_fraction: str = ""  # See `split_place`.


class StartupCheck:
    """Detects lost writes from the run metadata that the previous process saved, and saves that of this process."""

    def __init__(self, store: Store, *, generation: int, machine: str, place: str, had_data: bool) -> None:
        """Check for missing writes and stage this process's run metadata.

        `generation` is the last one that the membership saved. `machine` (the boot ID) and `place` (the store's
        location) are empty if unknown.
        """
        self._store = store
        self._session = load_state(store, KEY, _SavedSession)
        self._damage = load_damage(store)
        self.gaps = self._damage.gaps if self._damage else ()  # The key ranges that a salvage has lost.
        self.recovery_cause = self._find_cause(generation, machine, place, had_data)
        self.is_emptied_by_salvage = self._damage is not None and self.recovery_cause is RecoveryCause.LOST_DISK
        self._session.generation = max(self._session.generation, generation + 1)
        self._session.machine, self._session.clean = machine, False
        if place:
            self._session.place, self._session.place_fraction = split_place(place)
        self._session.fsyncs_always = store.durability == "always"
        store.delete(LOST_WRITES_KEY)  # `Partitions` stores the cause of the recovery in the same commit.
        self._stage()

    def record_generation(self, generation: int) -> None:
        """Stage the generation if the membership has raised it."""
        if generation > self._session.generation:
            self._session.generation = generation
            self._stage()

    def record_stale_report(self, number: int) -> bool:
        """Record a report that members know a later start than the data directory does. Return True if it is new."""
        if number <= self._session.old_copy:
            return False
        self._session.old_copy = number
        self._stage()
        return True

    def leave(self) -> None:
        """Stage the clean-stop mark. Its commit fsyncs all earlier writes."""
        self._session.clean = True
        self._stage()

    def _find_cause(self, generation: int, machine: str, place: str, had_data: bool) -> RecoveryCause:
        store, session = self._store, self._session
        if store.get(COUNTER_KEY) is None:
            return RecoveryCause.LOST_DISK if had_data else RecoveryCause.NONE
        if session.generation < generation:
            return RecoveryCause.RESTORED if session.generation == RESTORED else RecoveryCause.OLD_STORE
        if self._damage:
            place = self._damage.place or place
        if place and session.place and not _is_same_place(session, place):
            return RecoveryCause.COPIED
        if self._damage and not self._damage.is_confined:
            return RecoveryCause.LOST_WRITES
        rebooted = not machine or machine != session.machine
        unsynced = store.durable and not session.fsyncs_always
        return RecoveryCause.POWER_CUT if rebooted and unsynced and not session.clean else RecoveryCause.NONE

    def _stage(self) -> None:
        self._store.put(KEY, msgpack.encode(self._session), synced=True)


def split_place(place: str) -> tuple[str, str]:
    """Split "INODE:SECONDS.FRACTION" at the dot. The parts are stored separately, and older data has no fraction."""
    whole, _, fraction = place.partition(".")
    return whole, fraction


def _is_same_place(session: _SavedSession, place: str) -> bool:
    """Compare only the creation times if the file system has exact ones, because a remount can renumber the inodes."""
    whole, fraction = split_place(place)
    fractions = {fraction, session.place_fraction} - {""}
    if not fractions:
        return whole == session.place
    return len(fractions) == 1 and whole.partition(":")[2] == session.place.partition(":")[2]


def power_cut_report(read: Callable[[bytes], bytes | None]) -> tuple[bytes, bytes]:
    """Return the key and value with which an engine reports the loss of unsynced writes. `read` reads its store."""
    saved = read(KEY)
    session = msgpack.decode(saved, type=_SavedSession) if saved else _SavedSession()
    session.machine = ""  # An unknown boot ID counts as a reboot.
    return KEY, msgpack.encode(session)


def trust(store: Store) -> None:
    """Mark the store so that the next process treats it as complete, even in another location. The caller commits."""
    session = load_state(store, KEY, _SavedSession)
    session.clean, session.place = True, ""
    store.put(KEY, msgpack.encode(session), synced=True)


def distrust(store: Store) -> None:
    """Mark the store so that the next process treats it as restored from a backup. The caller commits."""
    store.put(KEY, msgpack.encode(_SavedSession(generation=RESTORED)), synced=True)
