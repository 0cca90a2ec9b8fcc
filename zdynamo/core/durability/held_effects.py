"""Each effect waits for the fsync on which it depends (see `schedule.py`). To its recipient, it is a delayed message.

An effect that reveals only certain keys names their fsync in `after`. For any other, the type of its message decides.

A read may reveal a write that the durability setting allows to be unsynced. It may also reveal a reaping round that
only its leader has begun, which is harmless because a repair uses the lowest round of its read.

A request to store a write does not wait for the coordinator's own copy, so that all disks sync concurrently. A power
cut can leave an unacknowledged write on the replicas only, and its dot is never generated again (`records/dots.py`).
The request does wait for an overdue fsync, so the response to the client need not.

Fsyncs in the event loop would use less CPU time, but would make every read wait for the writes of other keys.
"""

from collections import Counter, defaultdict
from collections.abc import Callable
from typing import get_args

from msgspec import msgpack

from zdynamo.core.durability.schedule import SyncSchedule
from zdynamo.core.events import Effect, Reply, Send, ToRouter
from zdynamo.protocol import background, client, internal, layouts, linearizable, peer
from zdynamo.protocol.cluster import NodeId

HELD_BYTES_MAX = 32 * 2**20  # Counted while fsyncs are slow or paused. Further effects are dropped, as by a full queue.
EFFECT_BYTES = 512  # Approximate memory use of a held effect, excluding its payload.

# Never add a message that implies that the sender has anything on disk, unless the sender itself waits for that.
NEVER_HELD = frozenset((
    peer.Hello, peer.Refusal, peer.Ping, peer.Pong, peer.Table, peer.IndirectPing, peer.IndirectPong,
    internal.PathLost, internal.LayoutOutdated, internal.StoreReverted, *get_args(layouts.PaxosMessage),
    peer.FetchReplica, peer.FetchReplicas, peer.ListReplica, peer.Forward, peer.Inspect, peer.ReplicaRefused,
    peer.CompareSelection, background.FetchJournal, background.JournalPage,
    client.Refused, client.Overloaded, client.QuorumNotMet, client.OutcomeUnknown,
))  # fmt: skip
# These show clients and `/healthz` that the node works, so they wait only for a hung disk.
PROBE_RESPONSES = frozenset((client.Topology, client.NodeDescription))
STORES = frozenset((peer.StoreReplica, peer.StoreReplicas, peer.StoreHint, peer.StoreHints))
ACKNOWLEDGEMENTS = frozenset((peer.ReplicaStored, peer.ReplicasAgreed, client.Done, client.Modified))
# These may reveal any key, but acknowledge no ordinary write.
REPORTS = frozenset((
    *get_args(client.ClientAnswer | layouts.LayoutMessage | internal.MembershipMessage),
    peer.ReplicaListed, peer.SelectionCompared, peer.Inspected, linearizable.NotVoting, linearizable.LeaseReport,
)) - ACKNOWLEDGEMENTS  # fmt: skip


class HeldEffects:
    """The effects that wait, in one queue for each unfinished fsync."""

    def __init__(
        self, syncs: SyncSchedule, counters: dict[str, int], generation_of: Callable[[NodeId], int | None]
    ) -> None:
        """Create empty queues. `generation_of` identifies a member's process, and returns None for a non-member."""
        self._syncs = syncs
        self._counters = counters
        self._generation_of = generation_of
        self.queues = defaultdict[int, list[tuple[Effect, int | None]]](list)  # With the recipient's generation.
        self._bytes = Counter[int]()  # By fsync.

    def hold(self, effects: list[Effect]) -> list[Effect]:
        """Queue the effects of a committed turn that must wait, and return the others."""
        immediate: list[Effect] = []
        split_batches: set[NodeId] = set()
        for effect in effects:
            fsync = self._fsync_for(effect, split_batches)
            if fsync > self._syncs.finished:
                self._add(effect, fsync)
            else:
                immediate.append(effect)
        return immediate

    def release(self) -> list[Effect]:
        """Remove and return the effects whose wait has ended. Drop those for a peer that has restarted or left."""
        released: list[Effect] = []
        while self.queues and (fsync := min(self.queues)) <= self._syncs.finished:
            self._bytes.pop(fsync, None)
            released += [each for each, generation in self.queues.pop(fsync) if generation == self._generation(each)]
        return released

    def _fsync_for(self, effect: Effect, split_batches: set[NodeId]) -> int:
        """Return the number of an effect's fsync. `split_batches` collects the peers that await parts of a batch."""
        if (type(effect) is Send or type(effect) is Reply) and effect.after is not None:
            return effect.after
        message = _message_of(effect)
        if type(effect) is Send:
            if type(message) is peer.Pong and self._syncs.pong_delay_ms:
                return self._syncs.requested  # It is as late as a vote, which shows peers a slow or hung disk.
            if type(message) is peer.ReplicasAgreed and message.apart:
                split_batches.add(effect.to)
            if type(message) is peer.ReplicaRefused and effect.to in split_batches:
                return self._fsync_for_type(peer.ReplicasAgreed)  # A coordinator would ignore it before that response.
        return 0 if message is None else self._fsync_for_type(type(message))

    def _fsync_for_type(self, kind: type) -> int:
        syncs = self._syncs
        if kind in NEVER_HELD or (kind in PROBE_RESPONSES and not syncs.is_hung):
            return 0
        if kind in STORES:
            return syncs.awaited
        if kind in ACKNOWLEDGEMENTS:
            return max(syncs.awaited, syncs.last_commit)
        if kind in REPORTS:
            return syncs.requested
        return max(syncs.awaited, syncs.requested)  # The safe choice for a new message.

    def _add(self, effect: Effect, fsync: int) -> None:
        if self._syncs.is_behind or self._syncs.is_paused:
            self._counters["store.messages_held"] += self._syncs.is_behind
            if self._bytes.total() >= HELD_BYTES_MAX:
                return
            self._bytes[fsync] += EFFECT_BYTES + len(msgpack.encode(_message_of(effect)))
        self.queues[fsync].append((effect, self._generation(effect)))

    def _generation(self, effect: Effect) -> int | None:
        return self._generation_of(effect.to) if type(effect) is Send else None


def _message_of(effect: Effect) -> object:
    """Return the message or response in an effect, or None for a log event or the refusal of a non-member."""
    if type(effect) is Send or type(effect) is ToRouter:
        return effect.message.answer if type(effect.message) is peer.Forwarded else effect.message
    return effect.answer if type(effect) is Reply else None
