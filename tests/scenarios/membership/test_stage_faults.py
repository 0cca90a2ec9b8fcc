"""A join that runs in stages survives a fault while moves are deferred."""

import pytest
from support.scenarios import all_own, cluster, owners, put, request_id, send_request, stored_values

from zdynamo.protocol.client import ChangeMember

pytestmark = pytest.mark.slow

KEYS = [b"%d" % number for number in range(64)]


def joining(role):
    """Return a cluster near the end of its first stage, its planned owner sets, and the member with this role."""
    simulation = cluster(names=tuple("abcdef"), partitions=64)
    for key in KEYS:
        put(simulation, "a", key, key, w=3)
    simulation.start("g", "a")
    simulation.run_until(lambda: simulation.newest_layout.step == "leaving")
    layout = simulation.newest_layout
    moves = list(zip(layout.places, layout.deferred, strict=True))
    driver = min(layout.voters)
    receivers = {layout.members[index].id for old, new in moves for index in new if index not in old}
    roles = {"driver": driver, "receiver": max(receivers), "bystander": max(layout.voters - receivers)}
    name = simulation.nodes["a"].node.placement.name_of(roles[role])
    return simulation, [set(new or old) for old, new in moves], name


def converge(simulation):
    """Complete the change, and assert that exactly the three owners store each key."""
    simulation.run_until(lambda: all_own(simulation))
    simulation.run(3_000)
    for key in KEYS:
        copies = [name for name in sorted(simulation.nodes) if stored_values(simulation, name, key) == {key}]
        assert copies == sorted(owners(simulation, key)) and len(copies) == 3


@pytest.mark.parametrize("role", ["driver", "bystander", "receiver"])
def test_a_join_keeps_its_plan_if_a_member_is_killed_and_restarted(role):
    simulation, planned, name = joining(role)

    simulation.kill(name)
    simulation.run(8_000)
    simulation.start(name)

    converge(simulation)
    assert list(map(set, simulation.newest_layout.places)) == planned


def test_deferred_moves_wait_until_their_receiver_has_free_space():
    simulation, planned, name = joining("receiver")

    simulation.disks[name].store.disk_space = "little"
    simulation.run(15_000)
    waiting = simulation.newest_layout
    simulation.disks[name].store.disk_space = "enough"

    converge(simulation)
    assert waiting.step == "rest" and any(waiting.deferred)
    assert list(map(set, simulation.newest_layout.places)) == planned


def test_a_join_completes_if_the_receiver_that_it_waits_for_is_removed():
    simulation, _, name = joining("receiver")
    node = simulation.nodes[name].view.me.id
    simulation.kill(name)
    del simulation.disks[name]
    simulation.run(8_000)
    assert any(simulation.newest_layout.deferred)

    send_request(simulation, min(simulation.nodes), ChangeMember(request_id(), "", node, "remove"))

    converge(simulation)
