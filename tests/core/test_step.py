"""Components take the placement and the time from the node's step."""

import pytest
from support.nodes import ManualStep, view

from zdynamo.core.events import Send
from zdynamo.core.peers.fencing import Fence
from zdynamo.core.ring.placement import Placement
from zdynamo.protocol.peer import FetchReplica, ReplicaRefused

OUTDATED = FetchReplica(request=1, deadline_ms=100, layout=-1, key=b"\0\0")


def test_a_component_that_is_used_before_the_first_view_fails_with_the_reason():
    fence = Fence(ManualStep())

    with pytest.raises(AssertionError, match=r"read placement\.layout before the node received its first view"):
        fence.intercept("b", OUTDATED)


def test_a_component_has_the_current_placement_whenever_it_was_created():
    step = ManualStep()
    early = Fence(step)
    step.publish(Placement(view()))
    late = Fence(step)

    refusal = [Send("b", ReplicaRefused(1, "stale layout", layout=view().layout.number))]
    assert early.intercept("b", OUTDATED) == late.intercept("b", OUTDATED) == refusal
