"""Batching of one step's requests for the same owners, with one message to each owner and one response from each.

Only simple puts and gets whose owners are all up are batched. A request is *detached*, and continues as an individual
operation with its progress so far, if a replica returns more than a plain acknowledgement, a peer is lost or times out,
or ownership changes. A batch of one request is sent as an individual operation.
"""

from abc import ABC, abstractmethod
from collections.abc import Iterable
from typing import Any, Generic, TypeVar

from zdynamo.core.coordinator.pending import DataOperation, Handler, Operation, Pending
from zdynamo.core.events import Effect, Now, Send
from zdynamo.core.peers.timeouts import PeerTimeouts
from zdynamo.core.ring.placement import Placement
from zdynamo.core.settings import NodeLimits
from zdynamo.protocol.cluster import NodeId
from zdynamo.protocol.peer import FetchReplicas, ReplicaFetched, ReplicasAgreed, ReplicaStored, StoreReplicas

GROUP_MAX = 128  # Maximum number of requests in a batch.
GROUP_BYTES_MAX = 2**18  # Once a batch reaches this size, the next request starts a new batch.

Member = TypeVar("Member")  # The state of one request in a batch.


class Batch(Operation, Generic[Member]):
    """Requests that wait for the same peers. `got` includes this node.

    A detached request has the operation number `number + 1 + index`, where `index` is its position in `members`.
    """

    answer_type = ReplicasAgreed
    held = 0  # Bytes of records retained until the batch completes.

    def __init__(self, peers: tuple[NodeId, ...], needed: int, due_ms: int, size_max: int) -> None:
        super().__init__(peers)
        self.peers = peers
        self.needed = needed
        self.got = 1
        self.due_ms = due_ms
        self.last_due_ms = due_ms  # The latest deadline of any member.
        self.size_max = size_max
        self.agreed: tuple[NodeId, ...] = ()
        self.members: list[Member | None] = []  # None marks a detached request.

    @property
    def is_full(self) -> bool:
        return self.size >= self.size_max or len(self.members) >= GROUP_MAX

    @property
    def together(self) -> list[Member]:
        return [member for member in self.members if member is not None]


class Batches(ABC, Generic[Member]):
    """Collects, sends and tracks the batches for one kind of request."""

    def __init__(self, pending: Pending, handler: Handler, *, limits: NodeLimits, peer_timeouts: PeerTimeouts) -> None:
        """Create a batcher whose detached requests are passed to `handler`."""
        self._pending = pending
        self._handler = handler
        self._limits = limits
        self._peer_timeouts = peer_timeouts
        self.gathering = False  # True while this step has several requests, so batching is worthwhile.
        self._open: dict[tuple[NodeId, ...], Batch[Member]] = {}  # The batch that accepts members, by set of peers.
        self._gathered: list[Batch[Member]] = []

    @abstractmethod
    def _question(self, group: Batch[Member], deadline_ms: int, placement: Placement) -> StoreReplicas | FetchReplicas:
        """Return the request to send to the batch's peers."""

    @abstractmethod
    def _begin_alone(self, member: Member, placement: Placement, now: Now) -> list[Effect]:
        """Start the only member of a batch as an individual operation."""

    @abstractmethod
    def _alone(self, member: Member, group: Batch[Member], placement: Placement) -> DataOperation:
        """Return an individual operation for a member, with the batch's progress so far."""

    @abstractmethod
    def _agreement(self, operation: Any) -> ReplicaStored | ReplicaFetched:
        """Return the individual response that a peer's batch acknowledgement implies for a detached operation."""

    @abstractmethod
    def _answers(self, members: Iterable[Member]) -> list[Effect]:
        """Return the client responses for members that have reached their quorum."""

    def _prepare(self, group: Batch[Member], effects: list[Effect]) -> list[Member]:
        """Return the members to send. An override may remove members, and appends their responses to `effects`."""
        return list(filter(None, group.members))

    def send(self, placement: Placement, now: Now) -> list[Effect]:
        """Send the collected batches."""
        if not self._gathered:
            return []
        effects: list[Effect] = []
        gathered, self._gathered = self._gathered, []
        self._open.clear()
        for group in gathered:
            self._pending.expect(-len(group.members), -group.size)
            members = self._prepare(group, effects)
            if len(members) == 1:
                effects += self._begin_alone(members[0], placement, now)
            elif members:
                effects += self._begin(group, placement, now)
        return effects

    def on_response(
        self, replica: NodeId, message: ReplicasAgreed, group: Batch[Member], placement: Placement, now: Now
    ) -> list[Effect]:
        """Count a peer's acknowledgement, and detach the members whose individual responses will follow."""
        for place in message.apart:
            if 0 <= place < len(group.members):
                self._part(group, place, placement)
        effects = self._tell_parted(replica, message, group, placement, now)
        if not self._pending.counted(group, replica):
            return effects
        took_ms = now.monotonic_ms - group.began_ms
        if took_ms > self._peer_timeouts.quick_ms:
            self._peer_timeouts.answered(replica, took_ms)
        group.agreed += (replica,)
        if group.serves and group.got >= group.needed and not group.answered:
            effects += self._conclude(group, now)
        if not group.waiting:
            self._end(group)
        return effects

    def on_failure(
        self, replica: NodeId, group: Batch[Member], placement: Placement, now: Now, *, gone: bool = False
    ) -> list[Effect]:
        """Detach all members and report the replica's failure to each."""
        effects: list[Effect] = []
        for operation in self._dissolve(group, placement):
            effects += self._handler.on_failure(replica, operation, placement, now, gone=gone)
        self._pending.gave_up(group, replica)
        if not group.waiting:
            self._end(group)
        return effects

    def on_timeout(self, group: Batch[Member], placement: Placement, now: Now) -> list[Effect]:
        """Detach and time out all members. Keep accepting late responses while a detached operation is waiting."""
        effects: list[Effect] = []
        for operation in self._dissolve(group, placement):
            effects += self._handler.on_timeout(operation, placement, now)
        if now.monotonic_ms >= group.last_due_ms or not self._parted(group):
            self._end(group)
        else:
            group.due_ms = group.last_due_ms
            self._pending.postpone(group)
        return effects

    def dissolve_all(self, placement: Placement) -> None:
        """Detach every request that has not been answered yet."""
        for group in self._pending.of_kind(Batch):
            if group.handler is self and not group.answered:
                self._dissolve(group, placement)

    def _group(self, peers: tuple[NodeId, ...], needed: int, due_ms: int) -> Batch[Member] | None:
        """Return the batch to join, or None if a peer's backlog is full.

        Only the newest batch for these peers accepts members, so that writes arrive in order.
        """
        needed = min(needed, len(peers) + 1)
        group = self._open.get(peers)
        if group is None or group.needed != needed or group.is_full:
            busiest = max(self._pending.bytes_to[peer] for peer in peers) + sum(each.size for each in self._gathered)
            left = self._limits.peer_bytes_max - busiest
            if left <= 0:
                return None
            group = self._open[peers] = Batch(peers, needed, due_ms, min(GROUP_BYTES_MAX, left))
            self._gathered.append(group)
        elif due_ms < group.due_ms:
            group.due_ms = due_ms
        elif due_ms > group.last_due_ms:
            group.last_due_ms = due_ms
        return group

    def _join(self, group: Batch[Member], member: Member, size: int) -> None:
        """Add a member that sends `size` bytes, and count it as in progress."""
        group.members.append(member)
        group.size += size
        self._pending.expect(1, size)

    def _begin(self, group: Batch[Member], placement: Placement, now: Now) -> list[Effect]:
        group.serves = len(group.members)
        group.due_ms = min(group.due_ms, now.monotonic_ms + self._limits.replica_timeout_ms)
        self._pending.add(group, self)
        question = self._question(group, group.last_due_ms - now.monotonic_ms, placement)
        effects: list[Effect] = [Send(peer, question) for peer in group.peers]
        return effects if group.got < group.needed else effects + self._conclude(group, now)

    def _dissolve(self, group: Batch[Member], placement: Placement) -> list[DataOperation]:
        """Detach all remaining members and return their operations."""
        parted = [self._part(group, place, placement) for place in range(len(group.members))]
        return [operation for operation in parted if operation is not None]

    def _part(self, group: Batch[Member], place: int, placement: Placement) -> DataOperation | None:
        """Detach the member at index `place` and return its operation, or None if it is already detached."""
        member = group.members[place]
        if member is None:
            return None
        group.members[place] = None
        operation = self._alone(member, group, placement)
        self._pending.part(group, place, operation, self._handler)
        return operation

    def _parted(self, group: Batch[Member]) -> dict[int, Operation]:
        """Return, by index, the detached operations that are still pending under their original numbers."""
        if group.serves == len(group.members):
            return {}
        numbers = {place: group.number + 1 + place for place, member in enumerate(group.members) if member is None}
        return {place: found for place, number in numbers.items() if (found := self._pending.get(number)) is not None}

    def _tell_parted(
        self, replica: NodeId, message: ReplicasAgreed, group: Batch[Member], placement: Placement, now: Now
    ) -> list[Effect]:
        """Pass a peer's acknowledgement to the detached operations, except those it responds to individually."""
        effects: list[Effect] = []
        for place, operation in self._parted(group).items():
            if place not in message.apart:
                effects += self._handler.on_response(replica, self._agreement(operation), operation, placement, now)
        return effects

    def _conclude(self, group: Batch[Member], now: Now) -> list[Effect]:
        self._pending.succeeded(group)
        return self._answers(group.together)

    def _end(self, group: Batch[Member]) -> None:
        """Drop the batch and release its bytes."""
        self._pending.expect(0, -group.held)
        group.held = 0
        self._pending.drop(group)
