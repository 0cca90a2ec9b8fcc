"""Announces a destructive action to one node, which logs it. The nodes otherwise see only its single writes."""

from contextlib import suppress

from zdynamo.client.api.steps import StepsTo
from zdynamo.client.api.validation import UNSENT, check_bucket
from zdynamo.client.engine.calls import Call
from zdynamo.client.engine.outcomes import raw_outcome
from zdynamo.errors import InvalidArgument
from zdynamo.protocol.client import Announce, AnnouncedAction

ANNOUNCEMENT_MS = 1_000  # If no node responds, the action continues after this long.


def announce(action: AnnouncedAction, bucket: str, count: int | None = None, token: bytes = b"") -> StepsTo[None]:
    """Announce the start of an action, or its end with the `count` of its keys. A refusal or failure is ignored."""
    with suppress(InvalidArgument):  # The action itself reports an invalid name.
        request = Announce(UNSENT, "", check_bucket(bucket), action, count, token)
        yield Call(request, read=raw_outcome, deadline_ms=ANNOUNCEMENT_MS)
