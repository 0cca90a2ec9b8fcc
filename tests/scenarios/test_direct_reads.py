"""Direct reads by the production client in a simulated cluster."""

from random import Random

import pytest
from support.scenarios import BUCKET, DEADLINE_MS, NAMES, cluster, put, stored_values, values

from zdynamo.core.settings import NodeLimits
from zdynamo.keyspace import storage_key
from zdynamo.protocol.client import Get
from zdynamo.simulation.virtual_driver import VirtualDriver


@pytest.mark.parametrize("stale", NAMES)
def test_repeated_gets_repair_any_replica_and_count_once_each(stale: str) -> None:
    simulation = cluster(limits=NodeLimits(repair_interval_ms=0))
    client, outcomes = VirtualDriver(simulation, NAMES, random=Random(1)), []

    def read() -> None:
        client.ask(Get(b"", "", 0, BUCKET, b"k"), DEADLINE_MS, outcomes.append)
        simulation.run(100)

    def total(counter: str) -> int:
        return sum(node.node.counters[counter] for node in simulation.nodes.values())

    put(simulation, "a", b"k", b"v")
    simulation.run(1_000)
    read()  # The first get fetches the topology.
    simulation.nodes[stale].node.replica.drop(storage_key(BUCKET.encode(), b"k", simulation.partitions, grouped=()))

    for _ in range(10):
        read()

    assert list(map(values, outcomes)) == [{b"v"}] * 11
    assert stored_values(simulation, stale, b"k") == {b"v"}
    assert (total("gets"), total("reads.direct"), total("reads.direct_fallbacks")) == (11, 10, 1)
