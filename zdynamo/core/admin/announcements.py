"""Logs the destructive actions that clients announce, so that an operator can choose a backup from before a mistake."""

from zdynamo.core.component import Component, Handlers
from zdynamo.core.events import Effect, LogEvent, Reply
from zdynamo.protocol.client import Announce, Done
from zdynamo.protocol.keyspace import BUCKET_BYTES_MAX


class Announcements(Component):
    def handlers(self) -> Handlers:
        return {Announce: self._log}

    def _log(self, client: bytes, request: Announce) -> list[Effect]:
        fields: dict[str, object] = {"action": request.action, "bucket": request.bucket[:BUCKET_BYTES_MAX]}
        if request.count is None:
            event = LogEvent("destructive.started", fields, token=request.token)
        else:
            event = LogEvent("destructive.finished", fields | {"count": request.count}, token=request.token)
        return [event, Reply(client, Done(request.request, b""))]
