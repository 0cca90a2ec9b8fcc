"""Announces a destructive action to one node, which logs it. The nodes otherwise see only its single writes."""

from zdynamo.client.api.steps import StepsTo
from zdynamo.client.api.validation import UNSENT
from zdynamo.client.engine.calls import Call
from zdynamo.client.engine.outcomes import raw_outcome
from zdynamo.protocol.client import Announce, AnnouncedAction

ANNOUNCEMENT_MS = 1_000  # If no node responds, the action continues after this long.


def announce(action: AnnouncedAction, bucket: str, count: int | None = None, token: bytes = b"") -> StepsTo[None]:
    """Announce the start of an action, or its end with the `count` of its keys. A refusal or failure is ignored."""
    yield Call(Announce(UNSENT, "", bucket, action, count, token), read=raw_outcome, deadline_ms=ANNOUNCEMENT_MS)
