"""Raise the stored state of a stopped node to `OLDEST_LEVEL`, before the node loads it.

Records, registers, hints, layouts and votes of every level are valid at all later ones, so only two things change in
the store. Both steps can be repeated, and the caller saves the new level afterwards. After a crash, the next start
therefore continues.
"""

from itertools import islice

from zdynamo.core.membership.events import SavedMembership
from zdynamo.core.records.dots import BIRTH_BYTES
from zdynamo.core.records.record import decode_stored
from zdynamo.core.replica.partitions import Partitions
from zdynamo.core.replica.time_queue import TimeQueue
from zdynamo.core.replica.tombstones import COUNT_KEY, DELETED, EXPIRING, deleted_at_ms
from zdynamo.core.store import OWN_KEYS, Store

BY_KEY = OWN_KEYS + b"dead"  # The tombstone index below level 3: this prefix and a storage key, with the due time.
BATCH_ENTRIES = 1_000


def share_losses(store: Store, saved: SavedMembership) -> None:
    """Push the partitions with a recorded loss to their other owners, whose earlier release may have ignored it."""
    owners = saved.layout.owners if saved.layout else ()
    for number, partition in Partitions(store).items():
        if partition.loss_at_ms and saved.node in owners[number]:
            partition.record_loss(partition.loss_at_ms, is_unshared=True)
    store.put(COUNT_KEY, store.get(COUNT_KEY) or b"", synced=True)  # The marks must be durable before the new level.
    store.commit()


def reorder_index(store: Store) -> int:
    """Move the tombstone index from key order to its queues, and return the number of entries that were read.

    A node at any level can have such entries, because earlier releases moved them in the background.
    """
    deleted, expiring = TimeQueue(store, DELETED), TimeQueue(store, EXPIRING)
    queued, total, start = int.from_bytes(store.get(COUNT_KEY) or b""), 0, BY_KEY
    while batch := list(islice(store.scan(start, BY_KEY + b"\xff\xff"), BATCH_ENTRIES)):
        for start, due in batch:
            key = start.removeprefix(BY_KEY)
            store.delete(start)
            if due_ms := int.from_bytes(due):
                store.put(expiring.entry(key, due_ms), b"")
            elif stored := store.get(key):
                store.put(deleted.entry(key, deleted_at_ms(decode_stored(stored[BIRTH_BYTES:]))), b"")
            else:
                continue
            queued += 1
        store.put(COUNT_KEY, queued.to_bytes(8))
        store.commit()
        total += len(batch)
    return total
