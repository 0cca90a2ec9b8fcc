"""The interface through which `Node` drives each part of the protocol."""

from collections.abc import Callable, Iterable

from zdynamo.core.events import Effect
from zdynamo.core.ring.placement import Placement
from zdynamo.core.step import Step
from zdynamo.protocol.statistics import TransferDetails

Handlers = dict[type, Callable[..., list[Effect]]]


class Component:
    """A part of a node, with the same lifetime. A subclass overrides the methods that it needs.

    Its methods take the current placement from `self._placement`, and the current time from `self._step`.
    The node calls the methods below only on the components that `Node._build_components` lists.
    """

    def __init__(self, step: Step) -> None:
        self._step = step
        step.subscribe(self._use_placement)

    def _use_placement(self, placement: Placement) -> None:
        self._placement = placement

    def handlers(self) -> Handlers:
        """Return the handler for each type of peer message and client request that this component serves.

        A handler takes `(sender, message)`. If a client request has a deadline, the node admits the request first and
        calls `(client, request, due_ms)`.
        """
        return {}

    def on_view(self, placement: Placement, before: Placement | None) -> list[Effect] | None:
        """React to a new membership view, and forget former members. `before` is None for the first view."""
        return None

    def statistics(self) -> dict[str, int]:
        """Return the gauges to report along with the node's counters."""
        return {}

    def notices(self) -> Iterable[str]:
        """Return the notices that `zdynamo status` shows to operators."""
        return ()

    def transfers(self) -> Iterable[TransferDetails]:
        """Describe the transfers in progress. The node adds their notices to the others."""
        return ()
