"""Do the members have the same as this node: the same view of the cluster, the same table of buckets?

Heartbeats carry digests. Views differ for moments all the time, and tables are then exchanged at once. Where that does
not bring two members together, they do not reach each other with data, or one of them is at fault.
"""

from zdynamo.core.events import LogEvent
from zdynamo.core.membership.events import log_fields
from zdynamo.protocol.cluster import MemberRecord, NodeId

VIEWS_LASTING_MS = 10_000  # twice the slow exchange: by then two that reach each other are alike
VIEWS_REMEDY = "check the links between the two; if they are sound, start the one anew that differs from all others"
BUCKETS_REMEDY = "compare [buckets] in their configuration files, and restart the one that is wrong"
AGAIN_MS = 60_000  # between two warnings about a member that still differs


class Divergence:
    """The members that have something else than this node, as their heartbeats say."""

    def __init__(self, subject: str, remedy: str, lasting_ms: int = 0) -> None:
        """`subject`: of the events in the log. `lasting_ms`: differences that end earlier are nothing unusual."""
        self.members: set[NodeId] = set()
        self._subject = subject
        self._remedy = remedy
        self._lasting_ms = lasting_ms
        self._due_ms: dict[NodeId, int] = {}  # when to warn of a member that differs

    def heartbeat(self, record: MemberRecord, *, differs: bool, now_ms: int) -> LogEvent | None:
        """What there is to log, if this member has come to differ, or does no longer."""
        if not differs:
            self._due_ms.pop(record.id, None)
            if record.id not in self.members:
                return None
            self.members.remove(record.id)
            return LogEvent(f"{self._subject}.agree", log_fields(record))
        if now_ms < self._due_ms.setdefault(record.id, now_ms + self._lasting_ms):
            return None
        self._due_ms[record.id] = now_ms + AGAIN_MS
        self.members.add(record.id)
        return LogEvent(f"{self._subject}.differ", log_fields(record, remedy=self._remedy), "warning")
