"""Plain requests of one step that concern the same owners travel together: one message to each, one answer from each.

Plain is a put or a get of a key whose owners are all there. As soon as something is not as usual a request goes on
alone, as far as it has come: when a replica has more to say than yes, when a peer is lost or silent, when owners
change. Who has no company goes alone from the start.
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

GROUP_MAX = 128  # requests, and
GROUP_BYTES_MAX = 2**18  # of what is sent for them; what comes then begins another group

Member = TypeVar("Member")  # what is known of a request in a group


class Batch(Operation, Generic[Member]):
    """Requests that wait for the same peers. `got` counts this node, too.

    One that has gone on alone has the number of the group, and its place there counted from 1 added to it.
    """

    answer_type = ReplicasAgreed
    held = 0  # bytes of records that are kept until its end

    def __init__(self, peers: tuple[NodeId, ...], needed: int, due_ms: int, size_max: int) -> None:
        super().__init__(peers)
        self.peers = peers
        self.needed = needed
        self.got = 1
        self.due_ms = due_ms
        self.last_due_ms = due_ms  # the deadline of the last of them
        self.size_max = size_max
        self.agreed: tuple[NodeId, ...] = ()
        self.members: list[Member | None] = []  # None: it has gone on alone

    @property
    def is_full(self) -> bool:
        return self.size >= self.size_max or len(self.members) >= GROUP_MAX

    @property
    def together(self) -> list[Member]:
        return [member for member in self.members if member is not None]


class Batches(ABC, Generic[Member]):
    """The groups of one kind: those that are being gathered, and those on their way."""

    def __init__(self, pending: Pending, handler: Handler, *, limits: NodeLimits, peer_timeouts: PeerTimeouts) -> None:
        """`handler`: of the operation that a member becomes when it goes on alone."""
        self._pending = pending
        self._handler = handler
        self._limits = limits
        self._peer_timeouts = peer_timeouts
        self.gathering = False  # whether what is plain has company now
        self._open: dict[tuple[NodeId, ...], Batch[Member]] = {}  # by its peers, the one to join
        self._gathered: list[Batch[Member]] = []

    @abstractmethod
    def _question(self, group: Batch[Member], deadline_ms: int, placement: Placement) -> StoreReplicas | FetchReplicas:
        """What its peers are asked."""

    @abstractmethod
    def _begin_alone(self, member: Member, placement: Placement, now: Now) -> list[Effect]:
        """It has no company."""

    @abstractmethod
    def _alone(self, member: Member, group: Batch[Member], placement: Placement) -> DataOperation:
        """The operation that it is by itself, as far as the group has come."""

    @abstractmethod
    def _agreement(self, operation: Any) -> ReplicaStored | ReplicaFetched:
        """What a peer that agrees would have answered to one that has gone on alone."""

    @abstractmethod
    def _answers(self, members: Iterable[Member]) -> list[Effect]:
        """What their clients are told, now that enough replicas agree."""

    def _prepare(self, group: Batch[Member], effects: list[Effect]) -> list[Member]:
        """Return the members to send. An override may remove members, and appends their responses to `effects`."""
        return list(filter(None, group.members))

    def send(self, placement: Placement, now: Now) -> list[Effect]:
        """Begin what was gathered."""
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
        """A peer agrees; what it answers apart comes next."""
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
        """The replica will not answer."""
        effects: list[Effect] = []
        for operation in self._dissolve(group, placement):
            effects += self._handler.on_failure(replica, operation, placement, now, gone=gone)
        self._pending.gave_up(group, replica)
        if not group.waiting:
            self._end(group)
        return effects

    def on_timeout(self, group: Batch[Member], placement: Placement, now: Now) -> list[Effect]:
        """Too long without an answer. As long as somebody who has gone on alone waits, late ones are heard."""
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
        """Whoever waits for an answer goes on alone."""
        for group in self._pending.of_kind(Batch):
            if group.handler is self and not group.answered:
                self._dissolve(group, placement)

    def _group(self, peers: tuple[NodeId, ...], needed: int, due_ms: int) -> Batch[Member] | None:
        """The one to join: the last one for these peers, or what is written first would arrive last.

        None: a peer has too much to work off.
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
        """`size`: of what is sent for it. It counts as in progress from now on."""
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
        """All go on alone. Returns those that have not before."""
        parted = [self._part(group, place, placement) for place in range(len(group.members))]
        return [operation for operation in parted if operation is not None]

    def _part(self, group: Batch[Member], place: int, placement: Placement) -> DataOperation | None:
        """One goes on alone; None: it has before."""
        member = group.members[place]
        if member is None:
            return None
        group.members[place] = None
        operation = self._alone(member, group, placement)
        self._pending.part(group, place, operation, self._handler)
        return operation

    def _parted(self, group: Batch[Member]) -> dict[int, Operation]:
        """By their places, those that have gone on alone, wait, and have not begun again under another number."""
        if group.serves == len(group.members):
            return {}
        numbers = {place: group.number + 1 + place for place, member in enumerate(group.members) if member is None}
        return {place: found for place, number in numbers.items() if (found := self._pending.get(number)) is not None}

    def _tell_parted(
        self, replica: NodeId, message: ReplicasAgreed, group: Batch[Member], placement: Placement, now: Now
    ) -> list[Effect]:
        """A peer has agreed to these as well, unless it answers them apart."""
        effects: list[Effect] = []
        for place, operation in self._parted(group).items():
            if place not in message.apart:
                effects += self._handler.on_response(replica, self._agreement(operation), operation, placement, now)
        return effects

    def _conclude(self, group: Batch[Member], now: Now) -> list[Effect]:
        self._pending.succeeded(group)
        return self._answers(group.together)

    def _end(self, group: Batch[Member]) -> None:
        """Nothing more is waited for."""
        self._pending.expect(0, -group.held)
        group.held = 0
        self._pending.drop(group)
