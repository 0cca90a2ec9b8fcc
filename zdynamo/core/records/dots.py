"""Generation of dots, the unique identifiers of writes (paper 4.4).

A dot is `(actor, birth, counter)`. The actor is chosen at random at each start, and when the process may have resumed
from a snapshot, so a restored store never repeats a dot.

The birth is the counter of the actor's first write to its local copy of the key. Counters are node-wide and come
from blocks whose reservation is fsynced before use.

Actors must never be reused across restarts. A coordinator replicates a write before its fsync, so after a power cut its
copy can lack one of its own dots. A later write by the same actor would cover that dot and discard the write.
"""

from collections import deque

from zdynamo.core.store import OWN_KEYS, Store
from zdynamo.protocol.cluster import Dot

BLOCK = 1_000_000  # Counters reserved per fsync. The unused rest of a block is skipped after a restart.
COUNTER_KEY = OWN_KEYS + b"counter"
ACTORS_MAX = 64  # The writes of this process's earlier actors count as those of an earlier process.
BIRTH_BYTES = 8  # Size of the birth that precedes each stored record.


class Dots:
    """Generates dots, and records the highest reserved counter in the store."""

    def __init__(self, store: Store, actor: int) -> None:
        """Reserve a block of counters. Commit the store before the first call to `mint`."""
        self._store = store
        self.actor = actor
        self.actors = deque([actor], ACTORS_MAX)  # Those of this process, unless it has resumed from a snapshot since.
        self._next = int.from_bytes(store.get(COUNTER_KEY) or b"", "big")
        self._first = self._first_of_process = self._next  # Births up to this value belong to earlier actors.
        self._reserved = self._next
        self._check_at = self._next  # The counter at which the reservation must be checked again.
        self._staged_in = -1  # The commit count when the last block was staged, or -1 once it is committed.
        self._reserve()

    def change_actor(self, actor: int) -> None:
        """Continue as a new process would, because the next counters may have been used after a snapshot."""
        self.actor = actor
        self.actors.append(actor)
        self._first = self._next

    def is_of_this_process(self, birth: int) -> bool:
        """Return True if this process assigned `birth`, the counter of an actor's first write to a key."""
        return birth > self._first_of_process

    def mint(self, birth: int) -> Dot:
        """Return a new write ID. `birth` is the counter of this process's first write to the key.

        If `birth` is 0 or was assigned by an earlier process, this write counts as the first.
        """
        if self._next >= self._check_at:
            self._check_reservation()
        counter = self._next = self._next + 1
        return (self.actor, birth if birth > self._first else counter, counter)

    def can_mint(self, count: int) -> bool:
        """Return True if `count` dots are available before the next commit, with a reserve for single writes."""
        is_staged = self._store.commits == self._staged_in
        return self._next + count + BLOCK // 4 < self._reserved - BLOCK * is_staged

    def _check_reservation(self) -> None:
        """Reserve another block of counters when half of the last one is used."""
        if self._store.commits > self._staged_in >= 0:
            self._staged_in = -1
        kept = self._reserved if self._staged_in < 0 else self._reserved - BLOCK
        assert self._next < kept, "a whole block of counters was used before a commit"
        half = self._reserved - BLOCK // 2
        if self._next >= half and self._staged_in < 0:
            self._reserve()
        self._check_at = min(kept, half) if self._next < half else kept

    def _reserve(self) -> None:
        self._reserved += BLOCK
        self._staged_in = self._store.commits
        self._store.put(COUNTER_KEY, self._reserved.to_bytes(8, "big"), synced=True)
