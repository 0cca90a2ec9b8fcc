"""A peer's reads wait while its connection is congested, but not beyond their deadlines."""

from support.nodes import LoneNode, put, sent

from zdynamo.core.congestion import CONNECTION_BYTES_MAX, SMALL_BYTES
from zdynamo.core.events import Tick
from zdynamo.protocol.peer import FetchReplica, ReplicaFetched


def test_reads_that_have_not_expired_are_served_in_order_once_the_connection_drains():
    node = LoneNode()
    node.submit(put(value=bytes(2 * SMALL_BYTES)))
    queued = node.node.congestion.peers.queued
    queued["b"] = CONNECTION_BYTES_MAX
    deadlines_ms = {1: 1_000, 2: 20, 3: 21}

    congested = node.receive("b", *(FetchReplica(*each, 1, node.key(b"k")) for each in deadlines_ms.items()))
    node.monotonic_ms += 10
    congested += node.step(Tick())
    queued.clear()
    node.monotonic_ms += 10
    drained = node.step(Tick())

    assert sent(congested, ReplicaFetched) == []
    assert [(peer, response.request) for peer, response in sent(drained, ReplicaFetched)] == [("b", 1), ("b", 3)]
