"""Logs the destructive actions of clients, so that an operator can choose a backup from before a mistake.

A client announces an action that has a start and an end. Other bulk deletions show only in their requests.
"""

from collections import Counter
from collections.abc import Sequence

from zdynamo.core.component import Handlers
from zdynamo.core.context import NodeContext, Service
from zdynamo.core.events import Effect, LogEvent, Reply
from zdynamo.protocol.client import Announce, ClientRequest, Delete, Done, Transact, WriteKeys
from zdynamo.protocol.keyspace import BUCKET_BYTES_MAX

DELETING_REQUESTS = frozenset({Delete, WriteKeys, Transact})
BULK_DELETES_MIN = 8  # Fewer deletes in one frame are routine, and are not logged.
DELETES_INTERVAL_MS = 1_000  # The deletes of this period share a line, which also bounds the table of their counts.


class Announcements(Service):
    def __init__(self, context: NodeContext) -> None:
        super().__init__(context)
        self._deletes = Counter[tuple[str, bytes]]()  # By bucket and token.
        self._timer = context.timers.add(self._log_deletes)

    def handlers(self) -> Handlers:
        return {Announce: self._log}

    def count_deletes(self, frame: Sequence[ClientRequest]) -> None:
        """Count the deletes that a client has sent together, if there are many."""
        deletes = [(bucket[:BUCKET_BYTES_MAX], each.token) for each in frame for bucket in _deleted_from(each)]
        if len(deletes) >= BULK_DELETES_MIN:
            self._deletes.update(deletes)
            self._timer.by(self._step.now_ms + DELETES_INTERVAL_MS)

    def _log_deletes(self) -> list[Effect]:
        deletes, self._deletes = self._deletes, Counter()
        return [
            LogEvent("destructive.deletes", {"bucket": bucket, "count": count}, token=token)
            for (bucket, token), count in deletes.items()
        ]

    def _log(self, client: bytes, request: Announce) -> list[Effect]:
        fields: dict[str, object] = {"action": request.action, "bucket": request.bucket[:BUCKET_BYTES_MAX]}
        if request.count is None:
            event = LogEvent("destructive.started", fields, token=request.token)
        else:
            event = LogEvent("destructive.finished", fields | {"count": request.count}, token=request.token)
        return [event, Reply(client, Done(request.request, b""))]


def _deleted_from(request: ClientRequest) -> list[str]:
    """Return the bucket of each key that a request deletes."""
    if type(request) is Transact:
        return [each.bucket for each in request.operations if each.operation == "delete"]
    if type(request) is WriteKeys and request.operation == "delete":
        return [request.bucket] * len(request.keys)
    return [request.bucket] if type(request) is Delete else []
