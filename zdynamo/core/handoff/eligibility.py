"""Whether this node may hold hints for the owners of a partition: it has to know their reaping round (paper 4.6).

A node that has lost its disk, or runs on an old copy, or has taken over another's place, would take writes under a
round that is long over, and every owner would refuse them as stragglers. So it asks. One owner that is sure of the
partition is enough: live owners are never more than one round apart, and none begins another without this node.
"""

from collections.abc import Callable, Iterator

from zdynamo.core.events import Effect, Now, Send
from zdynamo.core.replica.handlers import HeardRound
from zdynamo.core.replica.partitions import Partitions
from zdynamo.core.ring.placement import Placement
from zdynamo.core.timers import NEVER, Timer
from zdynamo.core.transfer.fetch import AGAIN_MS, LINK_MS, ROUND_MAX
from zdynamo.protocol.background import RoundsRequest, RoundsResponse
from zdynamo.protocol.cluster import NodeId

NOT_SURE = -1  # no round: this node is no owner, or not sure of it


class HintEligibility:
    """What this node asks about the partitions of others, and what it tells of its own."""

    def __init__(
        self, partitions: Partitions, timer: Timer, *, linked: Callable[[NodeId], bool], heard_round: HeardRound
    ) -> None:
        self._partitions = partitions
        self._timer = timer
        timer.callback = self.tick
        self._linked = linked
        self._heard_round = heard_round
        self._asked_ms: dict[NodeId, int] = {}  # when each peer was asked last

    def view_changed(self, placement: Placement, now: Now) -> None:
        """There may be others to ask."""
        self._timer.set(now.monotonic_ms if self._partitions.rounds_lost else NEVER)

    def tick(self, placement: Placement, now: Now) -> list[Effect]:
        """Ask those that may tell what is not known."""
        unknown = self._unknown(placement)
        if not unknown:
            if self._partitions.rounds_lost:
                self._partitions.mark_rounds(lost=False)
            return []
        due_ms, effects = now.monotonic_ms + AGAIN_MS, list[Effect]()
        for peer in sorted({owner for number in unknown for owner in placement.writers[number]}):
            if placement.is_down(peer):
                continue
            again_ms = self._asked_ms.get(peer, -AGAIN_MS) + AGAIN_MS
            if not self._linked(peer):
                due_ms = min(due_ms, now.monotonic_ms + LINK_MS)
            elif now.monotonic_ms < again_ms:
                due_ms = min(due_ms, again_ms)
            else:
                self._asked_ms[peer] = now.monotonic_ms
                effects.append(Send(peer, RoundsRequest()))
        self._timer.set(due_ms)
        return effects

    def wanted(self, sender: NodeId, message: RoundsRequest, placement: Placement, now: Now) -> list[Effect]:
        """Tell the rounds of what this node owns, where it is sure of them."""
        rounds = tuple(
            partition.round
            if placement.me in owners and (partition := self._partitions[number]).knows_round
            else NOT_SURE
            for number, owners in enumerate(placement.writers)
        )
        return [Send(sender, RoundsResponse(rounds))]

    def told(self, sender: NodeId, message: RoundsResponse, placement: Placement, now: Now) -> list[Effect]:
        """Begin the rounds that an owner is in, also if another has told less; what is here from two before goes."""
        if len(message.rounds) != len(placement.writers) or not self._partitions.rounds_lost:
            return []
        effects: list[Effect] = []
        for number, (owners, round) in enumerate(zip(placement.writers, message.rounds, strict=True)):
            if sender in owners and placement.me not in owners and NOT_SURE < round <= ROUND_MAX:
                effects += self._heard_round(sender, number, round, placement)
                self._partitions[number].begin_round(round)
                self._partitions.round_told(number)
        self._timer.set(now.monotonic_ms)
        return effects

    def notices(self, placement: Placement) -> Iterator[str]:
        """What an operator should know."""
        unknown = self._unknown(placement)
        if not unknown:
            return
        owners = {owner for number in unknown for owner in placement.writers[number]}
        waits = placement.names(sorted(owner for owner in owners if placement.is_down(owner)))
        yield (
            f"may hold no hints for others in {len(unknown)} partitions, since it may have lost in which reaping round "
            f"they are{f'; waiting for {waits}' if waits else ''}"
        )

    def _unknown(self, placement: Placement) -> list[int]:
        """Partitions of others whose round nobody has told."""
        if not self._partitions.rounds_lost:
            return []
        return [
            number
            for number, owners in enumerate(placement.writers)
            if placement.me not in owners and not self._partitions.may_hold_hints(number)
        ]
