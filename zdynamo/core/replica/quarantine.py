"""Old copies out of sight: what this node held of a partition when it was found to have an old copy of it.

Something may have been removed since that copy was made, so nothing of it may be shown, merged or sent. It is moved to
the node's own keys, in slices; whoever comes to a key first moves it. A record that this very process has written over
nothing is no part of the old copy, and stays.

An old copy may have been made while an older one was in quarantine. Then what came in sight since then is moved too, to
what is there already: each value tells the reaping round in which it was moved, or a key that has been moved before
would be taken for done.
"""

from zdynamo.core.records.dots import BIRTH_BYTES, Dots
from zdynamo.core.records.record import EMPTY, decode_record, encode_record, merge
from zdynamo.core.replica.partitions import Partition
from zdynamo.core.replica.tombstones import Tombstones
from zdynamo.core.store import OWN_KEYS, Store
from zdynamo.keyspace import stretch

KEY = OWN_KEYS + b"quarantine"  # and the storage key; the value: `[round: 8 bytes][copy]`, no copy if none was held
ROUND_BYTES = 8
SLICE_RECORDS = 200  # moved in one step
SLICE_BYTES = 2**20


class Quarantine:
    """Moves copies out of sight, and gives them back."""

    def __init__(self, store: Store, dots: Dots, tombstones: Tombstones) -> None:
        self._store = store
        self._dots = dots
        self._tombstones = tombstones

    def hide(self, partition: Partition, key: bytes) -> bool:
        """Before a copy is read or stored while its partition is moved: if an old one is in the way, it goes first.

        Returns whether there was room for that; else nothing may be made of what is there.
        """
        if key > partition.quarantined_to:
            if self._store.room == "none":
                return False
            self._move(partition, key)
        return True

    def move(self, partition: Partition) -> None:
        """A slice; with the last one the partition is quarantined."""
        size, moved_to = 0, b""
        for count, (key, stored) in enumerate(self._store.scan(*stretch(partition.number, partition.quarantined_to))):
            if count >= SLICE_RECORDS or size >= SLICE_BYTES:
                partition.hidden_to(moved_to)
                return
            self._move(partition, key)
            moved_to = key
            size += len(stored)
        partition.go_on("quarantined")

    def take(self, partition: Partition) -> list[tuple[bytes, bytes]]:
        """Remove and return one batch of quarantined (storage key, stored copy) pairs, or [] if none remain."""
        start, end = stretch(partition.number)
        taken: list[tuple[bytes, bytes]] = []
        size = 0
        for key, stored in self._store.scan(KEY + start, KEY + end):
            if len(taken) >= SLICE_RECORDS or size >= SLICE_BYTES:
                break
            taken.append((key[len(KEY) :], stored[ROUND_BYTES:]))
            size += len(stored)
            self._store.delete(key)
            self._store.garbage[OWN_KEYS] += len(stored)
        return taken

    def _move(self, partition: Partition, key: bytes) -> None:
        """Move a copy into quarantine, unless it was already moved in this round."""
        round = partition.told_round.to_bytes(ROUND_BYTES, "big")
        moved = self._store.get(KEY + key) or b""
        if moved.startswith(round):
            return
        before, stored = moved[ROUND_BYTES:], self._store.get(key)
        if stored is None or self._is_new(stored):
            self._store.put(KEY + key, round + before)
            return
        self._store.put(KEY + key, round + (_merged(before, stored) if before else stored))
        self._store.delete(key)
        self._store.garbage[key[:2]] += len(stored)
        self._tombstones.forget(key)
        if partition.tree is not None:
            encoded = stored[BIRTH_BYTES:]
            partition.tree.replace(key, decode_record(encoded), encoded, EMPTY, b"")

    def _is_new(self, stored: bytes) -> bool:
        """Whether the copy has seen only what this process has minted."""
        if not self._dots.is_of_this_process(int.from_bytes(stored[:BIRTH_BYTES], "big")):
            return False
        clock, actor = decode_record(stored[BIRTH_BYTES:]).clock, self._dots.actor
        return all(dot[0] == actor for dot in clock.entries + clock.cloud)


def _merged(before: bytes, stored: bytes) -> bytes:
    """What has been moved twice; who takes it back does not look at the birth."""
    both = merge(decode_record(before[BIRTH_BYTES:]), decode_record(stored[BIRTH_BYTES:]))
    return stored[:BIRTH_BYTES] + encode_record(both)
