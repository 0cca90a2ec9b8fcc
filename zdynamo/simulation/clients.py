"""Simulated clients: the production client core with randomized routing.

A request goes to any owner of its key, and often to a non-owner or a node that is marked down, so that the writes of
one key use many coordinators. Connections occasionally break, so that clients retry requests that were already applied.
"""

from collections.abc import Callable, Iterable, Sequence
from functools import partial
from random import Random

from zdynamo.client.engine.calls import Batch, Call
from zdynamo.client.engine.outcomes import DeadlinePassed, Outcome, raw_outcome
from zdynamo.client.engine.routing import FirstNode, Link, Routes
from zdynamo.protocol.chunks import requests_of
from zdynamo.protocol.client import (
    Absent,
    ChunkRequest,
    ClientRequest,
    DataRequest,
    Done,
    Found,
    OutcomeUnknown,
    WriteKeys,
    WriteRequest,
)
from zdynamo.simulation.checks.history import Operation, OperationOutcome
from zdynamo.simulation.node import SimulatedNode
from zdynamo.simulation.simulator import Simulation
from zdynamo.simulation.virtual_driver import VirtualDriver, name_of

ANY_NODE_RATIO = 0.25  # The share of requests sent to any node.
PRODUCTION_RATIO = 0.1  # The share of requests routed as in production.
RESET_RATIO = 0.01  # The share of requests whose connection breaks while they are in flight.
LATE_MS_MAX = 3_000  # The longest delay of a late attempt.
CLOCK_OFFSETS_MS = (0, 0, 0, 0, -200, 200, -100_000, 100_000)  # of clients
RANDOM_ROUTES_RATIO = 0.7  # The share of faulty clients that route at random.

RecordedCall = tuple[Operation, DataRequest]


class RandomRoutes(Routes):
    """Picks a random node, usually an owner. Prefers responsive nodes that have not been tried."""

    def __init__(self, bootstrap: Iterable[str], *, random: Random, anywhere: float = ANY_NODE_RATIO) -> None:
        """Create routes that ignore ownership with probability `anywhere`."""
        super().__init__(bootstrap)
        self._random = random
        self._anywhere = anywhere
        self.ordinary_suspension.length = self.linearizable_suspension.length = 0  # Direct reads meet every fault.

    def pick(
        self, request: ClientRequest, first_node: FirstNode, tried: Sequence[Link], owners: tuple[Link, ...] = ()
    ) -> Link | None:
        chance = self._random.random()
        if chance >= 1 - PRODUCTION_RATIO:
            return super().pick(request, first_node, tried)
        up = self.up()
        fresh = [link for link in up if link not in tried] or up
        candidates = [link for link in fresh if not link.is_unresponsive] or fresh
        if chance >= self._anywhere:
            owners = self.owners(request)
            candidates = [link for link in candidates if link in owners] or candidates
        return candidates[int(self._random.random() * len(candidates))] if candidates else None


class UnreliableDriver(VirtualDriver):
    """A driver whose connections occasionally break while a request is in flight."""

    late_ratio = 0.0  # The share of writes that the network delays.
    has_resets = True

    def send(self, address: str, messages: list[ClientRequest]) -> None:
        simulation, name = self.simulation, name_of(address)
        for _ in messages:
            if self._random.random() < RESET_RATIO and self.has_resets:
                simulation.at(simulation.network.delayed_ms(), self._break, name)
        if (
            self.late_ratio
            and isinstance(messages[0], WriteRequest | WriteKeys)
            and self._random.random() < self.late_ratio
        ):
            at_ms = simulation.time_ms + self._random.randint(1, LATE_MS_MAX)
            simulation.at(at_ms, self._send_late, simulation.nodes.get(name), address, messages)
        else:
            super().send(address, messages)

    def _send_late(self, process: SimulatedNode | None, address: str, messages: list[ClientRequest]) -> None:
        if self.simulation.nodes.get(name_of(address)) is process:  # Otherwise their connection has ended.
            super().send(address, messages)


def connect(simulation: Simulation, random: Random, cluster: str, *, is_faulty: bool = False) -> UnreliableDriver:
    """Create a client of the cluster with this ID. A faulty client may have a wrong clock and route at random."""
    names = sorted(simulation.disks)
    is_random = is_faulty and random.random() < RANDOM_ROUTES_RATIO
    return UnreliableDriver(
        simulation,
        tuple(names),
        random=random,
        beside=random.choice(["", *names]) if is_faulty else "",
        routes=partial(RandomRoutes, random=random) if is_random else Routes,
        cluster=cluster,
        clock_offset_ms=random.choice(CLOCK_OFFSETS_MS) if is_faulty else 0,
    )


class SimulatedClient(UnreliableDriver):
    """A client that makes concurrent calls and records each as an operation of the history."""

    def __init__(
        self, simulation: Simulation, name: str, names: tuple[str, ...], random: Random, *, routes_randomly: bool = True
    ) -> None:
        """Create a client that initially knows the nodes in `names`."""
        routes = partial(RandomRoutes, random=random) if routes_randomly else Routes
        super().__init__(
            simulation, names, random=random, routes=routes, clock_offset_ms=random.choice(CLOCK_OFFSETS_MS)
        )
        self.name = name
        self._in_flight: dict[bytes, Operation] = {}
        self._sent: set[bytes] = set()  # Requests in progress that have been sent at least once.

    def call(self, calls: list[RecordedCall], then: Callable[[Operation, Outcome], None]) -> None:
        """Submit concurrent calls and assign their request IDs. Record each outcome, then pass it to `then`."""
        number = int.from_bytes(self._core.next_request, "big")
        submitted = []
        for index, (operation, request) in enumerate(calls):
            operation.request = (number + index).to_bytes(16, "big")
            self._in_flight[operation.request] = operation
            completion = partial(self._on_outcome, operation, then)
            submitted.append(Call(request, read=raw_outcome, deadline_ms=operation.deadline_ms, completion=completion))
        self.submit(*submitted)

    def _on_outcome(self, operation: Operation, then: Callable[[Operation, Outcome], None], outcome: Outcome) -> None:
        self._in_flight.pop(operation.request, None)
        self._sent.discard(operation.request)
        operation.end_ms = self.simulation.time_ms
        operation.outcome = outcome_of(operation, outcome)
        operation.answer = type(outcome).__name__
        operation.answers += 1
        if isinstance(outcome, Found):
            operation.siblings = tuple(sibling.value for sibling in outcome.siblings)
        then(operation, outcome)

    def send(self, address: str, messages: list[ClientRequest]) -> None:
        for message in messages:
            operation = self._in_flight.get(message.request)
            if operation is not None:
                if message.request in self._sent:
                    operation.doubled = True
                self._sent.add(message.request)
        super().send(address, messages)


class BatchClient(SimulatedClient):
    """A client that submits its calls as one batch at a time, so that the core combines them into chunks."""

    def call(self, calls: list[RecordedCall], then: Callable[[Operation, Outcome], None]) -> None:
        """Submit calls that have different keys and the same deadline."""
        operations = self._by_key = {operation.key: operation for operation, _ in calls}
        for operation in operations.values():
            operation.request = b"unsent %b at %d" % (operation.key, operation.begin_ms)

        def complete(outcomes: list[Outcome]) -> None:
            for operation, outcome in zip(operations.values(), outcomes, strict=True):
                self._on_outcome(operation, then, outcome)

        requests: list[ClientRequest] = [request for _, request in calls]
        self.submit(Batch(requests, read=list, deadline_ms=calls[0][0].deadline_ms, completion=complete))

    def send(self, address: str, messages: list[ClientRequest]) -> None:
        """Learn the request ID of each operation. A key that a chunk has not executed gets a new one."""
        for message in messages:
            for request in requests_of(message) if isinstance(message, ChunkRequest) else [message]:
                if isinstance(request, DataRequest):
                    operation = self._by_key[request.key]
                    operation.doubled |= operation.request == request.request
                    operation.request = request.request
        super().send(address, messages)


def outcome_of(operation: Operation, outcome: Outcome) -> OperationOutcome:
    """Classify an outcome as "ok", "unknown" (a write may have been stored) or "nothing" (it had no effect)."""
    if operation.kind == "touch" and isinstance(outcome, Done) and not outcome.changed:
        return "unknown"  # The touch may have raced with another write and still been stored.
    if isinstance(outcome, Found | Absent | Done):
        return "ok"
    is_unknown = isinstance(outcome, OutcomeUnknown) or (isinstance(outcome, DeadlinePassed) and outcome.attempts > 0)
    return "unknown" if operation.kind != "get" and is_unknown else "nothing"
