"""Lost writes and expired values in a cluster with one node down."""

from support.scenarios import NAMES, cluster, get, put, stored_record, stored_values, values

from zdynamo.core.store import LOST_WRITES_KEY
from zdynamo.protocol.client import QuorumNotMet


def test_a_node_that_lost_a_write_does_not_report_it_absent_even_after_a_second_restart():
    simulation = cluster()
    simulation.kill("c")
    truncated = simulation.disks["a"].store.copy()
    put(simulation, "a", b"k", b"v", pw=2)
    simulation.kill("a")
    simulation.kill("b")
    truncated.put(LOST_WRITES_KEY, b"")
    simulation.disks["a"].store = truncated

    simulation.start("a")
    simulation.kill("a")
    simulation.start("a")
    simulation.start("c")
    simulation.run(5_000)
    assert isinstance(get(simulation, "c", b"k", pr=2), QuorumNotMet)

    simulation.start("b")
    simulation.run(5_000)
    assert values(get(simulation, "c", b"k", pr=3, r=3)) == {b"v"}


def test_values_that_were_stripped_while_a_node_was_down_are_reaped_when_it_returns():
    simulation = cluster()
    put(simulation, "a", b"overwritten", b"old", w=3)
    put(simulation, "a", b"replicated", b"v", w=3, ttl_ms=1_000)
    simulation.kill("c")
    put(simulation, "a", b"overwritten", b"new", ttl_ms=1_000)
    keys = (b"overwritten", b"replicated")

    simulation.run(8_000)
    assert all(
        stored_record(simulation, name, key) and not stored_values(simulation, name, key)
        for name in "ab"
        for key in keys
    )

    simulation.start("c")
    simulation.run_until(lambda: not any(stored_record(simulation, name, key) for name in NAMES for key in keys))
