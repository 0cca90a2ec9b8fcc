"""Detects members whose cluster view or bucket settings differ from this node's.

Heartbeats carry digests of both. Brief differences between views are normal and trigger a table exchange. A persistent
difference indicates a broken data path or a faulty node.
"""

from zdynamo.core.events import LogEvent
from zdynamo.core.membership.events import log_fields
from zdynamo.protocol.cluster import MemberRecord, NodeId

VIEWS_GRACE_MS = 10_000  # Twice the periodic exchange interval, by which time connected nodes have converged.
VIEWS_REMEDY = "check the network between the two nodes, then restart the node whose view differs from all others"
BUCKETS_REMEDY = "compare [buckets] in both configuration files, then fix and restart the misconfigured node"
WARN_INTERVAL_MS = 60_000  # Interval between warnings about the same member.


class Divergence:
    """Tracks the members whose heartbeats carry a different digest from this node's."""

    def __init__(self, subject: str, remedy: str, grace_ms: int = 0) -> None:
        """Prefix log events with `subject`, and ignore differences shorter than `grace_ms`."""
        self.members: set[NodeId] = set()
        self._subject = subject
        self._remedy = remedy
        self._grace_ms = grace_ms
        self._due_ms: dict[NodeId, int] = {}  # when to warn of a member that differs

    def on_heartbeat(self, record: MemberRecord, *, differs: bool, now_ms: int) -> LogEvent | None:
        """Record whether the member differs. Return a log event if a warning is due or the member has converged."""
        if not differs:
            self._due_ms.pop(record.id, None)
            if record.id not in self.members:
                return None
            self.members.remove(record.id)
            return LogEvent(f"{self._subject}.agree", log_fields(record))
        if now_ms < self._due_ms.setdefault(record.id, now_ms + self._grace_ms):
            return None
        self._due_ms[record.id] = now_ms + WARN_INTERVAL_MS
        self.members.add(record.id)
        return LogEvent(f"{self._subject}.differ", log_fields(record, remedy=self._remedy), "warning")

    def forget(self, member: NodeId) -> None:
        self.members.discard(member)
        self._due_ms.pop(member, None)
