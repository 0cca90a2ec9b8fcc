"""Schedules outgoing gossip: broadcast heartbeats and rumors, and pairwise table exchanges (paper 4.8.1).

The member that removes another, or that leaves, sends its member table and layout to all members, which do not relay
it. A member that has missed it sees another digest in a heartbeat, and requests the sender's table.
"""

from collections import deque

from msgspec.structs import replace

from zdynamo.core.events import Send
from zdynamo.core.membership.cluster_state import ClusterState
from zdynamo.core.membership.detector.failure_detector import FailureDetector
from zdynamo.core.membership.events import Publish
from zdynamo.protocol.cluster import Layout, MemberRecord, NodeId
from zdynamo.protocol.gossip import Heartbeat, Rumor

HEARTBEAT_GAP_MIN_MS = 50  # Minimum interval between heartbeats, unless `heartbeat_ms` is shorter.
EXCHANGE_GAP_MIN_MS = 200  # Minimum interval between table exchanges with one member.
BROADCAST_MS = 1_000  # How long all members receive the heartbeats after their content has changed.
CATCH_UPS_MAX = 8  # Maximum catch-up exchanges in that interval. A few suffice, because updates spread quickly.


class Gossiper:
    """Builds gossip messages from this node's cluster state and failure detector."""

    def __init__(self, cluster: ClusterState, detector: FailureDetector, heartbeat_ms: int, now_ms: int) -> None:
        self.heartbeat_due_ms = now_ms
        self._cluster = cluster
        self._detector = detector
        self._heartbeat_ms = heartbeat_ms
        self._gap_min_ms = min(HEARTBEAT_GAP_MIN_MS, heartbeat_ms)
        self._heartbeat_at_ms = now_ms - self._gap_min_ms
        self._reported_suspects: set[NodeId] = set()  # The suspects and the incarnation in the last heartbeat.
        self._reported_incarnation = 0
        self._content: Heartbeat | None = None  # The last heartbeat, without its pause duration.
        self._changed_at_ms = self._broadcast_at_ms = now_ms
        self._exchanged_at_ms: dict[NodeId, int] = {}
        self._caught_up_at_ms: deque[int] = deque([-EXCHANGE_GAP_MIN_MS] * CATCH_UPS_MAX, maxlen=CATCH_UPS_MAX)

    def tick(self, now_ms: int) -> list[Publish]:
        """Publish a heartbeat if one is due or a member is newly suspected."""
        suspects = {member for member, _ in self._detector.suspects}
        return self.heartbeat(now_ms) if now_ms >= self.heartbeat_due_ms or suspects - self._reported_suspects else []

    def refute(self, now_ms: int) -> list[Publish]:
        """Publish a heartbeat if this node has raised its incarnation to refute a suspicion."""
        return self.heartbeat(now_ms) if self._detector.incarnation > self._reported_incarnation else []

    def heartbeat(self, now_ms: int) -> list[Publish]:
        """Publish a heartbeat now, or schedule it for the earliest time that the rate limit allows."""
        if now_ms - self._heartbeat_at_ms < self._gap_min_ms:
            self.heartbeat_due_ms = min(self.heartbeat_due_ms, self._heartbeat_at_ms + self._gap_min_ms)
            return []
        self._heartbeat_at_ms = now_ms
        self.heartbeat_due_ms = now_ms + self._heartbeat_ms
        cluster, detector = self._cluster, self._detector
        self._reported_suspects = {member for member, _ in detector.suspects}
        self._reported_incarnation = detector.incarnation
        heartbeat = Heartbeat(
            cluster.id, cluster.me.id, cluster.me.process_id, *cluster.digests, cluster.buckets.digest,
            detector.incarnation, detector.suspects, detector.health.stalled_ms(now_ms), cluster.level,
        )  # fmt: skip
        return [self._address(heartbeat, now_ms)]

    def _address(self, heartbeat: Heartbeat, now_ms: int) -> Publish:
        """Choose the recipients. In a cluster of M members, only one in M unchanged heartbeats goes to all of them."""
        if (content := replace(heartbeat, stalled_ms=0)) != self._content:
            self._content, self._changed_at_ms = content, now_ms
        has_changed = now_ms - self._changed_at_ms < BROADCAST_MS
        is_due = now_ms - self._broadcast_at_ms >= len(self._cluster.table.members) * self._heartbeat_ms
        if self._detector.neighbours is None or has_changed or is_due:
            self._broadcast_at_ms = now_ms
            return Publish(heartbeat)
        return Publish(heartbeat, monitors_only=True)

    def rumor(self, updates: list[MemberRecord], decided: Layout | None = None) -> list[Publish]:
        """Broadcast changed records, and the layout `decided` if this node has just decided it.

        Layouts are large, so receivers do not relay them. A node that misses one notices the digest in later
        heartbeats. Removals travel only in tables, which include the layout: a recovering node stops waiting for a
        removed owner, so it must also learn of that owner's successors. Likewise, a layout needs its members' records.
        """
        cluster = self._cluster
        records = cluster.table.members if decided else tuple(each for each in updates if each.status != "removed")
        return [Publish(Rumor(cluster.id, cluster.me.id, records, decided))] if records else []

    def exchange(self, member: NodeId, now_ms: int) -> list[Send]:
        """Send this node's table to a member and request its table, at most once per `EXCHANGE_GAP_MIN_MS`."""
        if now_ms - self._exchanged_at_ms.get(member, -EXCHANGE_GAP_MIN_MS) < EXCHANGE_GAP_MIN_MS:
            return []
        self._exchanged_at_ms[member] = now_ms
        return [Send(member, self._cluster.table_for(member, answer=True))]

    def forget(self, member: NodeId) -> None:
        self._exchanged_at_ms.pop(member, None)

    def catch_up(self, member: NodeId, now_ms: int) -> list[Send]:
        """Exchange tables with a member whose digests differ, subject to `CATCH_UPS_MAX`."""
        if now_ms - self._caught_up_at_ms[0] < EXCHANGE_GAP_MIN_MS:
            return []
        exchange = self.exchange(member, now_ms)
        if exchange:
            self._caught_up_at_ms.append(now_ms)
        return exchange

    def exchange_with_all(self, now_ms: int) -> list[Send]:
        return [send for record in self._cluster.others for send in self.exchange(record.id, now_ms)]
