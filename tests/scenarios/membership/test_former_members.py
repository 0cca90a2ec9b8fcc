"""State about a member affects only that member's partitions, and ends with its membership."""

from collections import deque

import pytest
from msgspec.structs import replace
from support.scenarios import all_own

from zdynamo.core.events import PeerUnreachable
from zdynamo.core.membership.member_table import REMOVED_MAX
from zdynamo.keyspace import partition_of
from zdynamo.protocol.client import Get, Put
from zdynamo.protocol.levels import FeatureLevel
from zdynamo.simulation.availability.cost import costs_like_new
from zdynamo.simulation.simulator import Simulation
from zdynamo.testkit import simulate


def tables_with(member, *roots):
    """Return the name of each dict or set, in any core object under the roots, that has a key for the member."""
    found = set()
    visited = set()
    ahead = [("", root) for root in roots]
    while ahead:
        name, value = ahead.pop()
        value = getattr(value, "__self__", value)
        if id(value) in visited:
            continue
        visited.add(id(value))
        if isinstance(value, dict | set) and any(member in (key if type(key) is tuple else [key]) for key in value):
            found.add(name)
        if isinstance(value, dict | list | deque):
            ahead += [(name, each) for each in (value.values() if isinstance(value, dict) else value)]
        elif type(value).__module__.startswith("zdynamo.core") and hasattr(value, "__dict__"):
            ahead += [(f"{type(value).__name__}.{field}", each) for field, each in vars(value).items()]
    return found


def test_a_removed_member_leaves_neither_state_nor_cost():
    sim = simulate(nodes=4, partitions=4)
    member = sim.simulation.disks["d"].kept.node
    db = sim.client(via="a")
    values = dict.fromkeys("abcdefgh", 1)
    db.put_many(values)
    db.delete_many(list(values))
    sim.run(1_000)
    sim.delay("a", "d", 70)
    db.put_many(values, w=3)
    sim.kill("d")
    db.put_many(values)

    sim.remove("d")
    sim.wait_until_ready()
    sim.run(2_000)
    sim.simulation.nodes["a"].node.step(PeerUnreachable(member, full=False), sim.simulation.now("a"))

    assert list(costs_like_new(sim.simulation)) == []
    for each in sim.simulation.nodes.values():
        assert tables_with(member, each.node, each.membership, each.links) == {"MemberTable._by_id"}


def test_below_level_4_a_lost_peer_stops_batching_only_in_its_own_partitions():
    simulation = Simulation(1, partitions=4, min_members=4)
    simulation.bootstrap_level = FeatureLevel(3, 3)
    simulation.start("a")
    for name in "bcd":
        simulation.start(name, "a")
    simulation.run_until(lambda: simulation.all_see("abcd") and all_own(simulation))
    simulation.run(500)
    unshared = {*range(4)} - simulation.nodes["d"].node.placement.read_here
    keys = [key for key in (b"%d" % number for number in range(40)) if partition_of(b"default", key, 4) in unshared][:3]
    puts = [Put(key.ljust(16, b"p"), "", 1_000, "default", key, b"", "") for key in keys]
    gets = [Get(key.ljust(16, b"g"), "", 1_000, "default", key) for key in keys]
    simulation.kill("d")
    simulation.run(20)

    simulation.request_all("a", puts + gets, lambda response: None)
    simulation.run(20)

    assert simulation.nodes["a"].node.counters["requests.plain_lane"] == 4
    assert {violation.promise for violation in costs_like_new(simulation)} == {"healed-cost"}


@pytest.mark.parametrize("ending", ["remove", "leave"])
def test_a_member_that_is_older_than_all_remembered_removals_can_end(ending):
    sim = simulate(nodes=4, partitions=2)
    for node in sim.simulation.nodes.values():
        old = sim.simulation.nodes["d"].view.me
        newer = replace(old, name="newer", status="removed", started_ms=old.started_ms + 1)
        node.membership.cluster.table.merge(replace(newer, id=f"{number:016x}") for number in range(REMOVED_MAX))

    if ending == "remove":
        sim.kill("d")
    getattr(sim, ending)("d")

    sim.run_until(lambda: all(old.id in sim.simulation.nodes[name].view.removed for name in "abc"), at_most_ms=20_000)
