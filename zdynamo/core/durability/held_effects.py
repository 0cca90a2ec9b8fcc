"""Effects that wait while the disk is behind (see `schedule.py`). To their recipients, they are delayed messages.

Reads, membership and errors do not wait. A read may reveal an unsynced write, as always under the `interval`
durability. It may also reveal a reaping round that only its leader has begun, which is harmless because a repair uses
the lowest round of its read. Votes and ring layouts are fsynced by their own commit.

A coordinator's requests to store a write do wait. Once a replica has acknowledged one, the coordinator's own copy is
therefore as durable as configured, and the response to the client, which is marked `is_committed`, need not wait again.
"""

from collections import deque
from collections.abc import Callable, Collection
from typing import NamedTuple, get_args

from zdynamo.core.durability.schedule import SyncSchedule
from zdynamo.core.events import Effect, Reply, Send
from zdynamo.protocol import codec, linearizable, peer
from zdynamo.protocol.client import Done, Modified
from zdynamo.protocol.cluster import NodeId
from zdynamo.protocol.layouts import LayoutMessage

HELD_BYTES_MAX = 32 * 2**20  # Further effects are dropped, like messages to a full queue.
EFFECT_BYTES = 512  # Approximate memory use of a held effect, excluding its payload.

MEMBERSHIP = (peer.Hello, peer.Refusal, peer.Ping, peer.Pong, peer.Table, peer.IndirectPing, peer.IndirectPong)
READS = (peer.FetchReplica, peer.FetchReplicas, peer.ReplicaFetched, peer.ListReplica, peer.ReplicaListed)
CONSENSUS = (*get_args(linearizable.Ballot), linearizable.Ballots, linearizable.RegisterVote, linearizable.BallotVotes)
OTHERS = (peer.Forward, peer.Inspect, peer.Inspected, linearizable.NotVoting)
# Any other peer message waits, which is the safe choice for a new one.
NEVER_HELD = frozenset((*MEMBERSHIP, *get_args(LayoutMessage), *READS, *CONSENSUS, *OTHERS))

Requests = Collection[tuple[NodeId, int]]  # Each is a coordinator and its request number.


class _Held(NamedTuple):
    effect: Send | Reply
    awaited_ms: int  # The commit that must be on disk first.
    generation: int | None  # Of the peer that the effect addresses.
    size: int


class HeldEffects:
    """A bounded queue of effects that wait for an fsync."""

    def __init__(
        self, syncs: SyncSchedule, counters: dict[str, int], generation_of: Callable[[NodeId], int | None]
    ) -> None:
        """Create an empty queue. `generation_of` identifies a member's process, and returns None for a non-member."""
        self._syncs = syncs
        self._counters = counters
        self._generation_of = generation_of
        self.queue: deque[_Held] = deque()
        self._bytes = 0

    def hold(self, effects: list[Effect], frames: list[peer.Frame]) -> list[Effect]:
        """Queue the effects of a turn that must wait, and return the others. `frames` is the input of that turn."""
        batch_reads = {
            (frame.sender, message.request)
            for frame in frames
            for message in frame.messages
            if type(message) is peer.FetchReplicas
        }
        batch_parts = {
            (effect.to, effect.message.request + 1 + index)
            for effect in effects
            if type(effect) is Send and type(effect.message) is peer.ReplicasAgreed and _must_wait(effect, batch_reads)
            for index in effect.message.apart
        }
        immediate = []
        for effect in effects:
            if isinstance(effect, Send | Reply) and _must_wait(effect, batch_reads, batch_parts):
                self._add(effect)
            else:
                immediate.append(effect)
        return immediate

    def release(self) -> list[Effect]:
        """Remove and return the effects whose wait has ended. Drop those for a peer that has restarted or left."""
        released: list[Effect] = []
        while self.queue and (not self._syncs.is_behind or self._syncs.is_synced(self.queue[0].awaited_ms)):
            held = self.queue.popleft()
            self._bytes -= held.size
            if held.generation == self._recipient_generation(held.effect):
                released.append(held.effect)
        return released

    def _add(self, effect: Send | Reply) -> None:
        self._counters["store.messages_held"] += 1
        if self._bytes < HELD_BYTES_MAX:
            size = EFFECT_BYTES + len(codec.encode(effect.message if isinstance(effect, Send) else [effect.answer]))
            self._bytes += size
            self.queue.append(_Held(effect, self._syncs.awaited_ms, self._recipient_generation(effect), size))

    def _recipient_generation(self, effect: Send | Reply) -> int | None:
        return self._generation_of(effect.to) if isinstance(effect, Send) else None


def _must_wait(effect: Send | Reply, batch_reads: Requests, batch_parts: Requests = ()) -> bool:
    match effect:
        case Reply(answer=response) | Send(message=peer.Forwarded(answer=response)):
            return isinstance(response, Done | Modified) and not effect.is_committed
        case Send(to, peer.ReplicasAgreed(request)):  # This answers batches of reads as well as batches of writes.
            return (to, request) not in batch_reads
        case Send(to, peer.ReplicaRefused(request)):  # A coordinator ignores it before the response to its batch.
            return (to, request) in batch_parts
    return type(effect.message) not in NEVER_HELD
