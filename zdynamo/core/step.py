"""The time and the placement with which a node processes its current event.

Components read both from here, so that a method takes only its subject. As arguments, they would only be passed on by
about half of the functions. The cost is that a signature does not show a dependency on time.
"""

from collections.abc import Callable
from typing import NoReturn, cast

from zdynamo.core.events import Now
from zdynamo.core.ring.placement import Placement


class Step:
    """The state of `Node.step`. Only the node changes it, before it calls any component.

    Between steps the time stands still, so a method that the driver calls directly takes the time as an argument.
    """

    def __init__(self, now: Now) -> None:
        self.now = now
        self.now_ms = now.monotonic_ms
        self.placement = cast("Placement", _BeforeFirstView())
        self._subscribers: list[Callable[[Placement], None]] = []

    def subscribe(self, subscriber: Callable[[Placement], None]) -> None:
        """Call `subscriber` with the current placement and with each later one, for the lifetime of the node."""
        self._subscribers.append(subscriber)
        subscriber(self.placement)

    def publish(self, placement: Placement) -> None:
        """Replace the placement of all components at once."""
        self.placement = placement
        for subscriber in self._subscribers:
            subscriber(placement)


class _BeforeFirstView:
    """The placement of a node that has not joined a cluster. Any use of it is a bug."""

    def __getattr__(self, name: str) -> NoReturn:
        raise AssertionError(f"a component read placement.{name} before the node received its first view")
