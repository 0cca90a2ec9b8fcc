"""A shortcut for the gets and puts of a turn that differ from an earlier one only in keys, values and contexts.

The first request with some *options* takes the general path, which checks them. If it is added to a batch, it becomes
the *leader* of those options. A later request with the same options would pass the same checks, so it copies the
leader's settings and joins the open batch for its own key.

The lane changes nothing until it has decided to take a request, which then is an ordinary entry of a batch. Every
other request, such as a put to a key that has siblings, takes the general path.
"""

from operator import attrgetter
from typing import Any

from zdynamo.core.context import NodeContext, Service
from zdynamo.core.coordinator.get import Read, ReadEntry, Reads
from zdynamo.core.coordinator.overwrite import Overwrites
from zdynamo.core.coordinator.plain_writes import BATCHED_VALUE_BYTES_MAX
from zdynamo.core.coordinator.put import ENTRY_BYTES, Write, WriteEntry, Writes
from zdynamo.core.events import Now
from zdynamo.core.records import record as records
from zdynamo.core.records.context import encode_context
from zdynamo.core.records.dots import Dots
from zdynamo.core.records.record import Sibling
from zdynamo.core.ring.placement import Placement
from zdynamo.keyspace import storage_key
from zdynamo.protocol.client import Get, Put
from zdynamo.protocol.peer import BatchedRecord

OWN_FIELDS = ("request", "key", "value", "context", "issued_ms")  # All other fields of a request are its options.
OPTIONS_OF = {
    kind: attrgetter(*(name for name in kind.__struct_fields__ if name not in OWN_FIELDS)) for kind in (Get, Put)
}


class PlainLane(Service):
    """Adds requests to the open batches of `Reads` and `Writes`."""

    def __init__(self, context: NodeContext, reads: Reads, writes: Writes, overwrites: Overwrites, dots: Dots) -> None:
        super().__init__(context)
        self.leaders: dict[tuple[Any, ...], Any] = {}  # Entries by options. Cleared at the end of the turn's requests.
        self._batchers: dict[type, Any] = {Get: reads.batcher, Put: writes.batcher}
        self._on_reported = overwrites.on_reported
        self._horizon = writes.horizon_ms
        self._dots = dots
        limits = self._limits
        self._value_bytes_max = min(BATCHED_VALUE_BYTES_MAX, limits.value_bytes_max, limits.value_warn_bytes - 1)
        if limits.siblings_warn <= 1:  # Even a single value is logged.
            self._value_bytes_max = -1

    def follow(self, request: Any) -> None:
        """Make a request the leader of its options if the general path has just added it to a batch."""
        kind = type(request)
        if kind not in OPTIONS_OF or (kind is Get and (request.layout or request.follows_vote)):  # A direct read.
            return
        entry = self._batchers[kind].newest
        if entry is not None and entry.request is request.request:
            self.leaders[OPTIONS_OF[kind](request)] = entry

    def take(self, client: bytes, request: Any, placement: Placement, now: Now) -> bool:
        """Add a request to an open batch, or return False if it must take the general path."""
        kind, limits = type(request), self._limits
        leader = self.leaders.get(OPTIONS_OF[kind](request)) if kind in OPTIONS_OF else None
        if leader is None or not 0 < len(request.key) <= limits.key_bytes_max or self._pending.is_full(limits):
            return False
        key = storage_key(request.bucket.encode(), request.key, placement.partitions)
        number, batcher = key[0] << 8 | key[1], self._batchers[kind]
        batch: Read | Write | None = batcher.open.get(placement.peers[number])
        if batch is None or batch.entry.quorum != leader.quorum or self._partitions[number].state != "settled":
            return False
        header = client, request.request, key, number, leader.deadline_at_ms, leader.quorum, leader.bucket_type
        if kind is Get:
            if client in self._congestion.clients.exhausted:
                return False
            entry: Any = ReadEntry(*header, False, False, True)
            self._counters["gets"] += 1
        else:
            entry = WriteEntry(*header, False, False, True)
            if not self._stage(entry, request, leader.draft.expires_ms):
                return False
            self._counters["puts"] += 1
        self._counters["requests.plain_lane"] += 1
        self._peer_timeouts.requests += 1
        batcher.submit(batch, entry, placement, now)
        return True

    def _stage(self, entry: WriteEntry, put: Put, expires_ms: int) -> bool:
        """Stage a put that has seen the key's only version, or has no context. Otherwise return False."""
        key, request, local = entry.key, entry.request, self._replica.load(entry.key)
        seen, latest = local.record.clock, 0
        if len(put.value) > self._value_bytes_max:
            return False
        whole_bytes = self._limits.whole_context_bytes
        if put.context and put.context != encode_context(seen, key, local.record.siblings, whole_bytes):
            return False
        for old in local.record.siblings:
            if latest or not old.time or request in old.gone:  # The key has siblings, or the put may be a duplicate.
                return False
            if old.request >= request and old.request[: records.CLIENT_BYTES] == request[: records.CLIENT_BYTES]:
                return False
            latest = old.time
        dot = self._dots.mint(local.birth)
        entry.draft = Sibling(dot, self._clock.next(latest), expires_ms, False, put.content_type, put.value, request)
        record = records.write(local.record, seen, entry.draft, self._horizon)
        encoded, succession = self._replica.stage_successor(key, dot[1], record, local)
        entry.seen = seen if put.context else None
        entry.staged = record
        entry.context = record.clock
        entry.sibling_count, entry.size = 1, len(encoded) + ENTRY_BYTES
        entry.unsent = BatchedRecord(self._partitions[entry.partition].round, key, encoded, succession)
        entry.on_reported = self._on_reported
        return True
