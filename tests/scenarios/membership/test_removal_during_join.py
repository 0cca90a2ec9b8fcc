"""A removal does not lower W while the cluster has N members, even if one of them cannot receive partitions."""

import pytest
from support.scenarios import BUCKET, DEADLINE_MS, all_own, cluster, put, request_id, send_request

from zdynamo.core.settings import NodeLimits
from zdynamo.protocol.client import ChangeMember, Done, Put


@pytest.mark.parametrize("returns", [True, False])
def test_a_removal_keeps_w_until_the_only_successor_returns_or_is_removed(returns):
    simulation = cluster(partitions=2, limits=NodeLimits(w=3))
    simulation.start("d", "a")
    simulation.run_until(lambda: simulation.all_see("abcd"))
    removals = {name: ChangeMember(request_id(), "", simulation.disks[name].kept.node, "remove") for name in "cd"}
    simulation.kill("c")
    simulation.kill("d")
    simulation.run(8_000)
    send_request(simulation, "a", removals["c"])
    simulation.lose_disk("c")
    simulation.run(3_000)
    assert [len(view.members) for view in simulation.views] == [3, 3]

    answer = send_request(simulation, "a", Put(request_id(), "", DEADLINE_MS, BUCKET, b"key", b"value", ""))

    assert not isinstance(answer, Done)
    if returns:
        simulation.start("d", "a")
    else:
        send_request(simulation, "a", removals["d"])
        simulation.lose_disk("d")
    simulation.run(3_000)
    assert all_own(simulation)
    put(simulation, "a", b"key", b"value")
