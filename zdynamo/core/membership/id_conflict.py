"""Detects a second process that runs on a copy of this node's data directory.

Copies share a replacement epoch (see `protocol/epochs.py`), so the later process stops. It stops only after
the other process has responded directly, never because of gossip alone.
"""

from zdynamo.core.membership.events import AskSeed
from zdynamo.protocol.client import Refused, Topology
from zdynamo.protocol.cluster import MemberRecord, NodeId

SIGHTINGS = 2  # of our own record, raised by one other process: the first may be from before our restart
ANSWER_MS = 2_000  # that the other process has to answer


class IdConflict:
    """The process that was last seen to use this node's id."""

    def __init__(self) -> None:
        self._process_id: str | None = None
        self._sightings = 0
        self._asked_at_ms: int | None = None

    def sighted(self, record: MemberRecord, mine: MemberRecord, now_ms: int) -> list[AskSeed] | None:
        """Another process has raised this node's record. None: say what is true above that.

        Of two processes the later one asks whether the other is there, and says nothing until it has had its time.
        """
        if record.process_id != self._process_id:
            self._process_id, self._sightings, self._asked_at_ms = record.process_id, 0, None
        if self._asked_at_ms is not None and now_ms - self._asked_at_ms < ANSWER_MS:
            return []
        self._sightings = 1 if self._asked_at_ms is not None else self._sightings + 1
        self._asked_at_ms = None
        later = (record.started_ms, record.process_id) < (mine.started_ms, mine.process_id)
        if self._sightings < SIGHTINGS or not later:
            return None
        self._asked_at_ms = now_ms
        return [AskSeed(record.addresses.client)]

    def is_confirmed(self, answer: Topology | Refused, me: NodeId) -> bool:
        """Whether that process has answered, and says that it is this node."""
        return (
            isinstance(answer, Topology)
            and answer.answered_by == me
            and any((each.record.id, each.record.process_id) == (me, self._process_id) for each in answer.members)
        )
