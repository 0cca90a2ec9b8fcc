"""Updates the tombstone index when a bucket changes to last-write-wins, under which more of its records are dead.

The scan is not persisted. If a restart interrupts it, the Merkle trees are rebuilt, and their scan does the same work.
"""

from zdynamo.core.background.throttle import RECORD_BYTES
from zdynamo.core.context import NodeContext, Service
from zdynamo.core.events import Effect, Now
from zdynamo.core.records.dots import BIRTH_BYTES
from zdynamo.core.records.record import decode_stored
from zdynamo.core.replica.merkle import SLICE_BYTES, SLICE_RECORDS
from zdynamo.core.ring.placement import Placement
from zdynamo.keyspace import PREFIX_BYTES

PAUSE_MS = 2  # The minimum interval between batches.


class Reindexing(Service):
    """Scans the records of changed buckets in throttled batches."""

    def __init__(self, context: NodeContext) -> None:
        super().__init__(context)
        self._timer = context.timers.add(self._scan_batch)
        self._lww: frozenset[str] = frozenset()
        self._cursors: dict[str, tuple[int, bytes]] = {}  # By bucket, the next partition and key to scan.

    @property
    def indexed(self) -> frozenset[str]:
        """The `lww` buckets that await no scan."""
        return self._lww.difference(self._cursors)

    def on_view(self, placement: Placement, before: Placement | None, now: Now) -> None:
        lww = self._buckets.lww_names
        if before is not None and (changed := sorted(lww - self._lww)):
            self._cursors |= dict.fromkeys(changed, (0, b""))
            self._timer.by(now.monotonic_ms)
        self._lww = lww

    def _scan_batch(self, placement: Placement, now: Now) -> list[Effect]:
        bucket, (partition, start) = next(iter(self._cursors.items()))
        name = bucket.encode()
        prefix = partition.to_bytes(PREFIX_BYTES, "big") + bytes((len(name),)) + name
        end = prefix[:-1] + bytes((prefix[-1] + 1,))  # UTF-8 never contains 0xFF.
        cursor, size = (partition + 1, b""), 0
        for count, (key, stored) in enumerate(self._store.scan(start or prefix, end)):
            if count >= SLICE_RECORDS or size >= SLICE_BYTES:
                cursor = partition, key
                break
            self._replica.tombstones.on_scanned(key, decode_stored(stored[BIRTH_BYTES:]))
            size += len(stored) + RECORD_BYTES
        self._throttle.spend(size)
        self._cursors[bucket] = cursor
        if cursor[0] == placement.partitions:
            del self._cursors[bucket]
        if self._cursors:
            self._timer.set(now.monotonic_ms + max(PAUSE_MS, self._throttle.pause_ms(now.monotonic_ms)))
        return []
