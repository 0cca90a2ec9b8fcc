"""Priorities and the even spread over zones take effect in a running cluster, from feature level 3."""

from support.scenarios import all_own, get, put, request_id, send_request, values

from zdynamo.protocol.client import FinalizeUpgrade
from zdynamo.protocol.levels import FeatureLevel
from zdynamo.simulation.simulator import Simulation


def started(zones, *, level=3, n=3, **priorities):
    simulation = Simulation(1, n=n, partitions=8, min_members=len(zones))
    simulation.zones, simulation.priorities = dict(zip("abcdef", zones, strict=False)), priorities
    simulation.bootstrap_level = FeatureLevel(level, level)
    for name in simulation.zones:
        simulation.start(name, *"a"[: name != "a"])
    simulation.run_until(lambda: simulation.all_see(simulation.zones) and all_own(simulation))
    return simulation


def owner_names(simulation):
    """Return the owners of each partition, as node b knows them."""
    placement = simulation.nodes["b"].node.placement
    return ["".join(map(placement.name_of, owners)) for owners in placement.readers]


def test_a_changed_priority_takes_effect_after_a_restart():
    simulation = started("xyz", a=2, b=1)
    before = owner_names(simulation)

    simulation.stop("c")
    simulation.priorities["c"] = 3
    simulation.start("c")
    simulation.run(2_000)

    assert (set(before), set(owner_names(simulation))) == ({"abc"}, {"cab"})


def test_a_layout_follows_priorities_and_spreads_evenly_only_after_finalizing():
    simulation = started("xxxyyy", level=2, n=4, a=1, b=1, c=1)
    put(simulation, "a", b"key", b"value")
    simulation.run(1_500)

    def spreads():
        return {"".join(simulation.zones[name] for name in owners) for owners in owner_names(simulation)}

    assert {each.count("x") for each in spreads()} != {2}
    assert {member.record.priority for member in simulation.nodes["b"].view.members} == {0}

    send_request(simulation, "a", FinalizeUpgrade(request_id(), "", 3))
    simulation.run_until(lambda: spreads() == {"xxyy"}, 10_000)

    assert values(get(simulation, "f", b"key")) == {b"value"}


def test_finalizing_alone_starts_the_rebalance_to_an_even_spread():
    simulation = started("xxxyy", level=2, n=4)
    assert any({*"abc"} <= {*owners} for owners in owner_names(simulation))

    send_request(simulation, "a", FinalizeUpgrade(request_id(), "", 3))

    simulation.run_until(lambda: all({*"de"} <= {*owners} for owners in owner_names(simulation)), 10_000)
