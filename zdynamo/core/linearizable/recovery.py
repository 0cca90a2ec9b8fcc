"""Handles `zdynamo bucket recover`, which makes partitions available that have too few complete owners.

Ordinary buckets continue with the records that the owners have already exchanged (`transfer/losses.py`).

For linearizable buckets, each incomplete owner copies the registers and promises of all remaining owners and live
members, whether or not they vote, and then votes again. This includes quarantined registers (`stale_registers.py`).
Every new majority includes such an owner, so it has all writes that survive anywhere.

The lost stores may have granted terms that no survivor has seen. The owner therefore promises a much higher
term (`term_after_loss`), which keeps versions and fencing tokens increasing.
"""

from collections.abc import Callable, Iterable

from zdynamo.core.component import Handlers
from zdynamo.core.context import NodeContext, Service
from zdynamo.core.events import Effect, LogEvent, Reply
from zdynamo.core.linearizable.catch_up import CatchUp
from zdynamo.core.records.register import SEQUENCE_BITS
from zdynamo.protocol.client import MIN_TOKEN_MAX, RecoverPartitions, RecoveryProgress, Refused

UNTRUSTED_CLOCK = "recovery needs a confirmed clock, but this node has reached too few members: start more members"
OTHER_LAYOUT = "the layout has changed: repeat the request with the current layout"


class Recovery(Service):
    """Starts recoveries and reports their progress. A new layout or a restart ends them, so clients repeat requests."""

    def __init__(self, context: NodeContext, catch_up: CatchUp, accept_loss: Callable[[Iterable[int]], int]) -> None:
        super().__init__(context)
        self._accept_loss = accept_loss
        self._catch_up = catch_up

    def handlers(self) -> Handlers:
        return {RecoverPartitions: self.on_request}

    def on_request(self, client: bytes, request: RecoverPartitions) -> list[Effect]:
        """Recover those of the requested partitions in which this node is incomplete."""
        if not 0 <= request.min_token <= MIN_TOKEN_MAX:
            reason = f"min_token is {request.min_token}: use 0 to {MIN_TOKEN_MAX}"
            return [Reply(client, Refused.invalid(request.request, reason))]
        if request.layout != self._placement.layout:
            return [Reply(client, Refused(request.request, OTHER_LAYOUT, retry=True))]
        if not self._clock.is_trusted:
            return [Reply(client, Refused(request.request, UNTRUSTED_CLOCK, retry=True))]
        remaining = sorted(set(request.partitions).intersection(self._replica.votes.incomplete(self._placement)))
        effects: list[Effect] = [Reply(client, RecoveryProgress(request.request, tuple(remaining)))]
        if accepted := self._accept_loss(request.partitions):
            effects.append(LogEvent("partitions.loss_accepted", {"count": accepted}, "warning", token=request.token))
        if started := self._catch_up.force(remaining, request.min_token >> SEQUENCE_BITS):
            effects.append(LogEvent("linearizable.recovering", {"count": started}, "warning", token=request.token))
        return effects
