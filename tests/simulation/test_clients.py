"""Simulated clients: random routing, broken connections and the classification of outcomes."""

from random import Random

import pytest
from simulation.histories import get, put
from support.scenarios import cluster

from zdynamo.client.api.validation import make_get, make_put
from zdynamo.client.engine.outcomes import DeadlinePassed, NoNodeReached, Outcome
from zdynamo.protocol.client import (
    Absent,
    ClientRequest,
    ConditionFailed,
    Done,
    Found,
    OutcomeUnknown,
    Overloaded,
    QuorumNotMet,
    Refused,
)
from zdynamo.simulation.checks.history import Operation
from zdynamo.simulation.clients import SimulatedClient, outcome_of
from zdynamo.simulation.simulator import Simulation

KEY = b"k"
NAMES = ("a", "b", "c", "d", "e")
PUTS = 300
ID = bytes(16)


def call(client: SimulatedClient, operation: Operation, request: ClientRequest) -> None:
    """Run the simulation until the call completes."""
    operation.answers, operation.begin_ms = 0, client.simulation.time_ms
    client.call([(operation, request)], lambda *_: None)
    client.simulation.run_until(lambda: operation.answers > 0)


def client_of(simulation: Simulation) -> SimulatedClient:
    return SimulatedClient(simulation, "c0", NAMES[:1], Random(1))


def puts(simulation: Simulation, client: SimulatedClient) -> list[Operation]:
    """Put values under distinct keys, and replicate each to all its owners."""
    operations = [put(f"v{number}", 0, -1, outcome="") for number in range(PUTS)]
    for number, operation in enumerate(operations):
        call(client, operation, make_put(b"key-%d" % number, ("", operation.value), "default", w=3))
    return operations


@pytest.mark.slow
def test_requests_go_to_all_owners_of_a_key_and_to_non_owners() -> None:
    simulation = cluster(names=NAMES)
    client = client_of(simulation)

    for number in range(100):
        call(client, put(f"v{number}", 0, -1), make_put(KEY, ("", b"v%d" % number), "default"))

    counters = [node.node.counters for node in simulation.nodes.values()]
    assert sum(counted["puts"] > 10 for counted in counters) == simulation.n
    assert sum(counted["requests.forwarded"] > 2 for counted in counters) == len(NAMES) - simulation.n


@pytest.mark.slow
def test_a_retry_after_a_broken_connection_is_one_write() -> None:
    simulation = cluster(names=NAMES)
    client = client_of(simulation)

    written = puts(simulation, client)
    read = [get("", 0, -1) for _ in written]
    for number, operation in enumerate(read):
        call(client, operation, make_get(b"key-%d" % number, "default", r=3))

    assert {operation.outcome for operation in written} == {"ok"}
    assert 0 < sum(operation.doubled for operation in written) < PUTS // 10
    assert [operation.siblings for operation in read] == [(operation.value,) for operation in written]


@pytest.mark.parametrize(
    ("outcome", "write", "read"),
    [
        (Done(ID, b""), "ok", "ok"),
        (Found(ID, (), b""), "ok", "ok"),
        (Absent(ID, b""), "ok", "ok"),
        (OutcomeUnknown(ID, 2, 1), "unknown", "nothing"),
        (DeadlinePassed(500, attempts=1, last=""), "unknown", "nothing"),
        (DeadlinePassed(500, attempts=0, last=""), "nothing", "nothing"),
        (NoNodeReached(("a",)), "nothing", "nothing"),
        (QuorumNotMet(ID, 2, 1), "nothing", "nothing"),
        (ConditionFailed(ID, b""), "nothing", "nothing"),
        (Overloaded(ID, 50), "nothing", "nothing"),
        (Refused(ID, "no"), "nothing", "nothing"),
    ],
)
def test_errors_are_classified_as_documented(outcome: Outcome, write: str, read: str) -> None:
    assert (outcome_of(put("a", 0, 5), outcome), outcome_of(get("", 0, 5), outcome)) == (write, read)
