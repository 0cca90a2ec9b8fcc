"""Indirect pings: a node that cannot reach a member asks others, the relays, to ping it (SWIM's ping-req)."""

from dataclasses import dataclass, field
from typing import Literal

from zdynamo.core.events import Send
from zdynamo.protocol.cluster import NodeId
from zdynamo.protocol.peer import IndirectPing, IndirectPong

RELAYED_MAX = 256  # at a time; beyond, an indirect ping is not answered, which confirms nothing
WAIT_MAX_MS = 5_000  # for a pong, whatever the asker says

Outcome = Literal["reached", "missed", "stalled"]  # stalled: the relay missed it, but has itself stood still


@dataclass(slots=True)
class IndirectProbe:
    """The relays that this node has asked to ping one member, and what they have answered."""

    number: int  # of its indirect pings
    relays: frozenset[NodeId]
    until_ms: int  # answers are waited for
    outcomes: dict[NodeId, Outcome] = field(default_factory=dict)

    def answered(self, relay: NodeId, number: int, outcome: Outcome) -> None:
        if number == self.number and relay in self.relays:
            self.outcomes.setdefault(relay, outcome)

    def is_over(self, now_ms: int) -> bool:
        return len(self.outcomes) == len(self.relays) or now_ms >= self.until_ms

    @property
    def reached(self) -> bool:
        return "reached" in self.outcomes.values()

    @property
    def confirmations(self) -> int:
        """Relays that could not reach the member either."""
        return sum(outcome == "missed" for outcome in self.outcomes.values())


@dataclass(slots=True)
class RelayedPing:
    """A ping that this node has sent for another."""

    asker: NodeId
    asked: IndirectPing
    number: int  # of the ping; only an answer to that or to a later one counts
    due_ms: int


class RelayedPings:
    """What this node was asked to ping, and answers to those who asked."""

    def __init__(self) -> None:
        self._waiting: list[RelayedPing] = []

    def begin(self, asker: NodeId, asked: IndirectPing, number: int, now_ms: int) -> bool:
        """Whether to send a ping of that number now."""
        if len(self._waiting) >= RELAYED_MAX:
            return False
        due_ms = now_ms + max(0, min(asked.wait_ms, WAIT_MAX_MS))
        self._waiting.append(RelayedPing(asker, asked, number, due_ms))
        return True

    def ponged(self, target: NodeId, number: int) -> list[Send]:
        """The member has answered a ping."""
        done = [each for each in self._waiting if each.asked.target == target and number >= each.number]
        return self._answer(done, reached=True, stalled=False)

    def overdue(self, now_ms: int, *, stalled: bool) -> list[Send]:
        """`stalled`: this node has just stood still, and may not have heard a pong."""
        return self._answer([each for each in self._waiting if now_ms >= each.due_ms], reached=False, stalled=stalled)

    def shift(self, stalled_ms: int) -> None:
        """This node stood still for so long."""
        for each in self._waiting:
            each.due_ms += stalled_ms

    @property
    def dues_ms(self) -> list[int]:
        """When each is overdue."""
        return [each.due_ms for each in self._waiting]

    def _answer(self, done: list[RelayedPing], *, reached: bool, stalled: bool) -> list[Send]:
        for each in done:
            self._waiting.remove(each)
        return [Send(each.asker, IndirectPong(each.asked.number, each.asked.target, reached, stalled)) for each in done]
