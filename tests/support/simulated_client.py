"""A client for simulated clusters that sends each request to a random node."""

from collections.abc import Callable
from functools import partial
from random import Random

from zdynamo.client.api.validation import make_delete, make_get, make_put
from zdynamo.client.engine.outcomes import DeadlinePassed, NoNodeReached, Outcome
from zdynamo.protocol.client import ClientAnswer, ClientRequest
from zdynamo.simulation.clients import RandomRoutes
from zdynamo.simulation.simulator import Simulation
from zdynamo.simulation.virtual_driver import VirtualDriver

BUCKET = "default"
DEADLINE_MS = 2_000

Then = Callable[[ClientAnswer | None], None]


class Client:
    """Passes the final response of each call to its callback, or None if the call timed out."""

    def __init__(self, simulation: Simulation, names: tuple[str, ...], random: Random) -> None:
        self._driver = VirtualDriver(
            simulation, names, random=random, routes=partial(RandomRoutes, random=random, anywhere=1.0)
        )

    def put(self, key: bytes, value: bytes, then: Then, context: bytes = b"") -> None:
        self._ask(make_put(key, ("", value), BUCKET, context=context or None), then)

    def get(self, key: bytes, then: Then, r: int = 0) -> None:
        self._ask(make_get(key, BUCKET, r=r), then)

    def delete(self, key: bytes, then: Then) -> None:
        self._ask(make_delete(key, BUCKET), then)

    def _ask(self, request: ClientRequest, then: Then) -> None:
        def on_outcome(outcome: Outcome) -> None:
            then(None if isinstance(outcome, DeadlinePassed | NoNodeReached) else outcome)

        self._driver.ask(request, DEADLINE_MS, on_outcome)
