"""Whom not to wait for: lost connections, and peers that are silent for longer than they usually are (paper 4.6).

A peer that does not answer within its replica timeout is treated as absent for that request. The timeout is the
configured one, or twice the slowest that the peer has been lately, and more for large records. Several timeouts in a
row, without any answer between them, are a reason to find out whether the peer is there at all.

What the process thread knows of members that the router does not: whether data gets through to them.

The router judges: it suspects the member at once, pings it, and asks others about it. A full queue is no evidence: it
means that there is too much to do.
"""

from collections.abc import Iterable
from typing import Literal

from zdynamo.core.events import Effect, Now, ToRouter
from zdynamo.core.ring.placement import Placement
from zdynamo.protocol.cluster import NodeId
from zdynamo.protocol.internal import PathLost
from zdynamo.protocol.peer import PeerMessage, ReplicaFetched, ReplicaRefused, ReplicasAgreed, ReplicaStored

SLOWEST = 10  # configured timeouts that a slow peer is waited for at most
FORGET = 0.01  # of the slowest answer of a peer, with each quicker one: about a hundred back
BYTES_PER_MS = 64 * 2**10  # of a record, that a slow link still moves
SHARE = 0.1  # of the requests for which a peer that nobody suspects may be replaced
SAVED_MAX = 50.0  # replacements that may come at once after a while without any
TIMEOUTS = 5  # one after the other, that are evidence against a peer: a pause of half a second is not
ANSWERS = (ReplicasAgreed, ReplicaStored, ReplicaFetched, ReplicaRefused)


class PeerTimeouts:
    """How long each peer is waited for, and whether it is at all."""

    def __init__(self, replica_timeout_ms: int) -> None:
        self.lost: set[NodeId] = set()  # whose connection broke, until they are heard again
        self._timeout_ms = replica_timeout_ms
        self.requests = 0  # that this node has taken on
        self._slowest_ms: dict[NodeId, float] = {}  # lately, of peers that need more than the configured timeout
        self.quick_ms = replica_timeout_ms // 2  # quicker answers change nothing now
        self._silences: dict[NodeId, tuple[int, int]] = {}  # timeouts since the last answer, and when the last was
        self._saved = SAVED_MAX  # replacements that were allowed
        self._counted = 0  # requests, when that was worked out

    def heard(self, peer: NodeId, messages: Iterable[PeerMessage]) -> None:
        """Its connection is there; and if answers are among these, data gets through to it."""
        self.lost.discard(peer)
        if peer in self._silences and any(isinstance(message, ANSWERS) for message in messages):
            del self._silences[peer]

    def timed_out(self, peer: NodeId, began_ms: int, now_ms: int) -> bool:
        """A request has waited for a peer since then, in vain. Whether that is evidence: the last of many in a row."""
        count, at_ms = self._silences.get(peer, (0, began_ms))
        if began_ms < at_ms:  # it has waited at the same time as the one before
            return False
        if count + 1 < TIMEOUTS:
            self._silences[peer] = count + 1, now_ms
            return False
        self._silences.pop(peer, None)
        return True

    def answered(self, peer: NodeId, took_ms: int) -> None:
        """A peer has answered after that time. To be told if it is above `quick_ms`."""
        before_ms = self._slowest_ms.pop(peer, 0.0)
        slowest_ms = took_ms if took_ms > before_ms else before_ms - (before_ms - took_ms) * FORGET
        if 2 * slowest_ms > self._timeout_ms:
            self._slowest_ms[peer] = slowest_ms
        self.quick_ms = -1 if self._slowest_ms else self._timeout_ms // 2

    def timeout_ms(self, peers: Iterable[NodeId], size: int) -> int:
        """How long to wait for all of these with a record of that size."""
        timeout_ms = self._timeout_ms
        if self._slowest_ms:
            slowest_ms = max((self._slowest_ms.get(peer, 0.0) for peer in peers), default=0.0)
            timeout_ms = max(timeout_ms, min(2 * int(slowest_ms), SLOWEST * timeout_ms))
        return timeout_ms + size // BYTES_PER_MS

    def may_replace(self, *, suspect: bool) -> bool:
        """Whether to have a silent peer replaced. Under overload all are silent, and replacing them makes it worse."""
        if suspect:
            return True
        self._saved = min(SAVED_MAX, self._saved + SHARE * (self.requests - self._counted))
        self._counted = self.requests
        if self._saved < 1:
            return False
        self._saved -= 1
        return True


def path_lost(placement: Placement, member: NodeId, cause: Literal["lost", "timeouts"]) -> list[Effect]:
    """Tell the router. Once is enough: while the member is suspect, saying it again changes nothing."""
    if member not in placement.members or member == placement.me:
        return []
    return [ToRouter(placement.view.cluster, placement.me, PathLost(member, cause))]


def timed_out(
    peers: Iterable[NodeId], began_ms: int, peer_timeouts: PeerTimeouts, placement: Placement, now: Now
) -> list[Effect]:
    """A request has waited for these since then, in vain: the router is told of whom that has happened too often."""
    silent = [peer for peer in peers if peer_timeouts.timed_out(peer, began_ms, now.monotonic_ms)]
    return [effect for peer in silent for effect in path_lost(placement, peer, "timeouts")]
