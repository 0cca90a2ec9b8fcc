"""Recovers the tombstone GC round numbers that a node must know before it may store hints (paper 4.6).

A node with a lost disk or a stale data directory, or a replacement node, would accept writes under an obsolete round,
and every owner would reject them. It therefore requests the rounds from the owners. One owner that knows its round is
sufficient: live owners are at most one round apart, and none advances without this node.

Retrying rejected hints is not an alternative, because they cannot be distinguished from writes that were reaped.
"""

from collections.abc import Iterator

from zdynamo.core.background.timing import RETRY_MS
from zdynamo.core.component import Handlers
from zdynamo.core.context import NodeContext, Service
from zdynamo.core.events import Effect, Send
from zdynamo.core.replica.handlers import OnPeerRound
from zdynamo.core.ring.placement import Placement
from zdynamo.core.timers import NEVER
from zdynamo.core.transfer.fetch import HANDSHAKE_POLL_MS, ROUND_MAX
from zdynamo.plurals import counted
from zdynamo.protocol.background import RoundsRequest, RoundsResponse
from zdynamo.protocol.cluster import NodeId

UNKNOWN_ROUND = -1  # Reported if this node may have lost the partition's round.


class HintEligibility(Service):
    """Requests and serves tombstone GC round numbers. A node cannot store a partition's hints without its number."""

    def __init__(self, context: NodeContext, on_peer_round: OnPeerRound) -> None:
        super().__init__(context)
        self._timer = context.timers.add(self.on_timer)
        self._on_peer_round = on_peer_round
        self._requested_at_ms: dict[NodeId, int] = {}  # when each peer was asked last
        self._verified: set[int] | None = None  # After `verify_rounds`, the partitions that an owner has reported.

    def handlers(self) -> Handlers:
        return {RoundsRequest: self.on_request, RoundsResponse: self.on_response}

    def on_view(self, placement: Placement, before: Placement | None) -> None:
        """Retry immediately if tombstone GC rounds are missing, because more owners may now be reachable."""
        placement.drop_former_members(self._requested_at_ms)
        self._timer.set(self._step.now_ms if self._partitions.rounds_lost or self._unverified() else NEVER)

    def verify_rounds(self) -> bool:
        """Compare the round of every partition with another owner's, once per process. Return True when that is done.

        Any records of a stale data directory that predate a drop or a reaped tombstone then enter quarantine.
        """
        if self._verified is None:
            self._verified = set()
            self._timer.by(self._step.now_ms)
        return not self._unverified()

    def on_timer(self) -> list[Effect]:
        """Request the missing tombstone GC round numbers from the reachable owners."""
        unknown = self._unknown()
        if not unknown and self._partitions.rounds_lost:
            self._partitions.mark_rounds(lost=False)
        unknown += self._unverified()
        if not unknown:
            return []
        due_ms = self._step.now_ms + RETRY_MS
        effects = list[Effect]()
        owners = {owner for number in unknown for owner in self._placement.writers[number]}
        for peer in self._placement.others_up(sorted(owners)):
            retry_at_ms = self._requested_at_ms.get(peer, -RETRY_MS) + RETRY_MS
            if not self._has_handshake(peer):
                due_ms = min(due_ms, self._step.now_ms + HANDSHAKE_POLL_MS)
            elif self._step.now_ms < retry_at_ms:
                due_ms = min(due_ms, retry_at_ms)
            else:
                self._requested_at_ms[peer] = self._step.now_ms
                effects.append(Send(peer, RoundsRequest()))
        self._timer.set(due_ms)
        return effects

    def on_request(self, sender: NodeId, message: RoundsRequest) -> list[Effect]:
        """Respond with the tombstone GC rounds that this node knows."""
        rounds = tuple(
            partition.round
            if (partition := self._partitions[number]).knows_round
            and (self._placement.me in owners or self._partitions.can_store_hints(number))
            else UNKNOWN_ROUND
            for number, owners in enumerate(self._placement.writers)
        )
        return [Send(sender, RoundsResponse(rounds))]

    def on_response(self, sender: NodeId, message: RoundsResponse) -> list[Effect]:
        """Adopt an owner's tombstone GC round numbers. Discard local records that are two or more rounds behind."""
        is_awaited = self._partitions.rounds_lost or self._verified is not None
        if len(message.rounds) != len(self._placement.writers) or not is_awaited:
            return []
        effects: list[Effect] = []
        for number, (owners, round) in enumerate(zip(self._placement.writers, message.rounds, strict=True)):
            if self._placement.me in owners and sender not in owners:  # All owners may have lost the round.
                effects += self._on_peer_round(sender, number, round)
            if sender not in owners or not UNKNOWN_ROUND < round <= ROUND_MAX:
                continue
            if self._verified is not None:
                effects += self._on_peer_round(sender, number, round)
                self._verified.add(number)
            if self._placement.me not in owners and self._partitions.rounds_lost:
                effects += self._on_peer_round(sender, number, round)
                self._partitions[number].begin_round(round)
                self._partitions.confirm_round(number)
        self._timer.set(self._step.now_ms)
        return effects

    def notices(self) -> Iterator[str]:
        """Yield an operator notice while unknown tombstone GC rounds prevent this node from storing hints."""
        unknown = self._unknown()
        if not unknown:
            return
        owners = {owner for number in unknown for owner in self._placement.writers[number]}
        down = self._placement.names_to_start(owners)
        yield (
            f"cannot store hints for {counted(len(unknown), 'partition until its', 'partitions until their')} "
            f"reaping rounds are known{f'; waiting for {down}' if down else ''}"
        )

    def _unverified(self) -> list[int]:
        """Return the partitions for which `verify_rounds` awaits another owner."""
        if self._verified is None:
            return []
        shared = (number for number, owners in enumerate(self._placement.writers) if owners != (self._placement.me,))
        return [number for number in shared if number not in self._verified]

    def _unknown(self) -> list[int]:
        """Return the partitions of other owners whose tombstone GC round is still unknown."""
        if not self._partitions.rounds_lost:
            return []
        return [
            number
            for number, owners in enumerate(self._placement.writers)
            if self._placement.me not in owners and not self._partitions.can_store_hints(number)
        ]
