"""Detects a second process that runs on a copy of this node's data directory.

Neither copy has replaced the other (see `protocol/cluster.py`), so the later process stops. It stops only after
the other process has responded directly, never because of gossip alone.
"""

from zdynamo.core.membership.events import QuerySeed
from zdynamo.protocol.client import Refused, Topology
from zdynamo.protocol.cluster import MemberRecord, NodeId

SIGHTINGS = 2  # Conflicting records required from one process. The first may predate this node's restart.
RESPONSE_MS = 2_000  # How long to wait for the other process to respond.


class IdConflict:
    """Tracks the other process that was last seen with this node's ID."""

    def __init__(self) -> None:
        self._process_id: str | None = None
        self._sightings = 0
        self._queried_at_ms: int | None = None

    def on_record(self, record: MemberRecord, mine: MemberRecord, now_ms: int) -> list[QuerySeed] | None:
        """Handle a record that another process published under this node's ID.

        Return None if the caller should refute the record. Otherwise return the queries to send: the process that
        started later probes the other one, and refutes nothing for `RESPONSE_MS`.
        """
        if record.process_id != self._process_id:
            self._process_id, self._sightings, self._queried_at_ms = record.process_id, 0, None
        if self._queried_at_ms is not None and now_ms - self._queried_at_ms < RESPONSE_MS:
            return []
        self._sightings = 1 if self._queried_at_ms is not None else self._sightings + 1
        self._queried_at_ms = None
        later = (record.started_ms, record.process_id) < (mine.started_ms, mine.process_id)
        if self._sightings < SIGHTINGS or not later:
            return None
        self._queried_at_ms = now_ms
        return [QuerySeed(record.addresses.client)]

    def is_confirmed(self, response: Topology | Refused, me: NodeId) -> bool:
        """Return True if `response` comes from the other process and claims this node's ID."""
        return (
            isinstance(response, Topology)
            and response.answered_by == me
            and any((each.record.id, each.record.process_id) == (me, self._process_id) for each in response.members)
        )
