"""Indirect pings: a node that cannot reach a member asks others, the relays, to ping it (SWIM's ping-req)."""

from dataclasses import dataclass, field
from typing import Literal

from zdynamo.core.events import Send
from zdynamo.protocol.cluster import NodeId
from zdynamo.protocol.peer import IndirectPing, IndirectPong

RELAYED_MAX = 256  # Concurrent relayed pings. Further requests get no response, which confirms no suspicion.
WAIT_MAX_MS = 5_000  # Caps the requested timeout.

Outcome = Literal["reached", "missed", "stalled"]  # "stalled" is a miss by a relay that was itself paused.


@dataclass(slots=True)
class IndirectProbe:
    """The relays that this node has asked to ping one member, and their results."""

    number: int  # of its indirect pings
    relays: frozenset[NodeId]
    until_ms: int  # The deadline for responses.
    outcomes: dict[NodeId, Outcome] = field(default_factory=dict)

    def on_response(self, relay: NodeId, number: int, outcome: Outcome) -> None:
        if number == self.number and relay in self.relays:
            self.outcomes.setdefault(relay, outcome)

    def is_over(self, now_ms: int) -> bool:
        return len(self.outcomes) == len(self.relays) or now_ms >= self.until_ms

    @property
    def reached(self) -> bool:
        return "reached" in self.outcomes.values()

    @property
    def confirmations(self) -> int:
        """The number of relays that also failed to reach the member."""
        return sum(outcome == "missed" for outcome in self.outcomes.values())


@dataclass(slots=True)
class RelayedPing:
    """A ping that this node has sent on behalf of another node."""

    requester: NodeId
    request: IndirectPing
    number: int  # Only a pong with this sequence number or a higher one counts.
    due_ms: int


class RelayedPings:
    """Tracks the pings that this node relays, and reports their results to the requesters."""

    def __init__(self) -> None:
        self._waiting: list[RelayedPing] = []

    def begin(self, requester: NodeId, request: IndirectPing, number: int, now_ms: int) -> bool:
        """Track a relayed ping with the sequence number `number`. Return False if too many are in flight."""
        if len(self._waiting) >= RELAYED_MAX:
            return False
        due_ms = now_ms + max(0, min(request.wait_ms, WAIT_MAX_MS))
        self._waiting.append(RelayedPing(requester, request, number, due_ms))
        return True

    def on_pong(self, target: NodeId, number: int) -> list[Send]:
        """Report success for the relayed pings that this pong satisfies."""
        done = [each for each in self._waiting if each.request.target == target and number >= each.number]
        return self._respond(done, reached=True, stalled=False)

    def expire(self, now_ms: int, *, stalled: bool) -> list[Send]:
        """Report failure for expired pings. `stalled` means that a local pause may have delayed the pong."""
        return self._respond([each for each in self._waiting if now_ms >= each.due_ms], reached=False, stalled=stalled)

    def shift(self, stalled_ms: int) -> None:
        """Extend all deadlines by the duration of a pause of this node."""
        for each in self._waiting:
            each.due_ms += stalled_ms

    @property
    def deadlines_ms(self) -> list[int]:
        """The deadline of each relayed ping."""
        return [each.due_ms for each in self._waiting]

    def _respond(self, done: list[RelayedPing], *, reached: bool, stalled: bool) -> list[Send]:
        for each in done:
            self._waiting.remove(each)
        return [
            Send(each.requester, IndirectPong(each.request.number, each.request.target, reached, stalled))
            for each in done
        ]
