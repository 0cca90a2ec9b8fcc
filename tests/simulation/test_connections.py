"""Ordered connections delay messages, but never lose or reorder those of one link."""

from zdynamo.simulation.simulator import Simulation
from zdynamo.testkit import simulate


def test_a_link_delivers_in_order_despite_random_delays():
    simulation = Simulation(seed=1)
    simulation.order_connections()
    received = []

    for number in range(50):
        simulation.network.carry("a", "b", received.append, number)
    simulation.run(5)

    assert received == list(range(50))


def test_overlapping_stalls_delay_only_their_link_until_the_last_one_ends():
    simulation = Simulation(seed=1)
    simulation.network.delay_ms = (1, 1)
    connections = simulation.order_connections()
    arrivals_ms = {}
    for link in ("ab", "ba", "cb"):
        simulation.network.carry(*link, lambda link: arrivals_ms.update({link: simulation.time_ms}), link)

    connections.stall(("a", "b"), for_ms=9_000)
    connections.stall(("a", "b"), for_ms=100)
    simulation.run(10_000)

    assert arrivals_ms == {"ab": 9_000, "ba": 1, "cb": 1}


def test_a_resumed_node_reads_its_connections_in_any_order():
    simulation = Simulation(seed=1, partitions=1)
    simulation.order_connections()
    simulation.start("a")
    orders = set()

    for _ in range(10):
        received = []
        simulation.pause("a")
        for message in ("b1", "c1", "b2", "c2"):
            simulation.network.carry(message[0], "a", received.append, message)
            simulation.run(10)
        simulation.resume("a")
        simulation.run(50)
        orders.add(" ".join(received))

    assert orders == {"b1 b2 c1 c2", "c1 c2 b1 b2"}


def read_order_after_a_pause(seed):
    """Return the order in which a resumed node reads one message from each of 20 senders."""
    simulation = Simulation(seed, partitions=1)
    simulation.order_connections()
    simulation.start("a")
    simulation.pause("a")
    received = []
    for number in range(20):
        simulation.network.carry(f"sender{number}", "a", received.append, number)
    simulation.run(10)
    simulation.resume("a")
    simulation.run(50)
    return received


def test_the_seed_determines_the_order_in_which_a_resumed_node_reads():
    first, repeated, other = (read_order_after_a_pause(seed) for seed in (1, 1, 2))

    assert first == repeated != other


def test_each_client_has_separate_connections():
    cluster = simulate(nodes=3, partitions=1)
    connections = cluster.simulation.order_connections()
    stalled = cluster.client(via="a")
    connections.stall((stalled._virtual_driver.host, "a"), for_ms=200)

    delayed = stalled.submit_get("key")
    cluster.run(100)
    cluster.client(via="a").put("key", "later")

    assert delayed.result().value == "later"
