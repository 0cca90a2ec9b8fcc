"""The interface through which `Node` drives each part of the protocol."""

from collections.abc import Callable, Iterable

from zdynamo.core.events import Effect, Now
from zdynamo.core.ring.placement import Placement

Handlers = dict[type, Callable[..., list[Effect]]]


class Component:
    """A part of a node. A subclass overrides the methods that it needs."""

    def handlers(self) -> Handlers:
        """Return the handler for each type of peer message and client request that this component serves.

        A handler takes `(sender, message, placement, now)`. If a client request has a deadline, the node admits the
        request first and calls `(client, request, due_ms, placement, now)`.
        """
        return {}

    def on_view(self, placement: Placement, before: Placement | None, now: Now) -> list[Effect] | None:
        """React to a new membership view, and forget former members. `before` is None for the first view."""
        return None

    def statistics(self, placement: Placement, now: Now) -> dict[str, int]:
        """Return the gauges to report along with the node's counters."""
        return {}

    def notices(self, placement: Placement, now: Now) -> Iterable[str]:
        """Return the notices that `zdynamo status` shows to operators."""
        return ()
