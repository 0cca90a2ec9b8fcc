"""A node reads only as many bytes for a connection as it can send."""

from collections import Counter

import pytest
from support.nodes import LoneNode, get, put, responses, sent, view

from zdynamo.core.congestion import CONNECTION_BYTES_MAX
from zdynamo.core.events import Tick
from zdynamo.protocol.client import Found, Overloaded
from zdynamo.protocol.peer import FetchReplica, ReplicaFetched

VALUE = bytes(CONNECTION_BYTES_MAX // 4)


@pytest.mark.parametrize("seen", [view(others="", layout="a"), view()], ids=["one node", "three nodes"])
def test_reads_beyond_the_budget_of_a_turn_are_shed(seen):
    node = LoneNode(seen)
    node.submit(put(value=VALUE))

    replies = responses(node.submit(*(get(number) for number in range(10, 20))))

    assert Counter(map(type, replies))[Overloaded] == 6


def test_a_client_that_does_not_read_its_responses_can_still_get_small_values():
    node = LoneNode(view(others="", layout="a"))
    node.submit(put(1, b"large", VALUE), put(2, b"small"))
    node.node.congestion.clients.queued[b"client"] = CONNECTION_BYTES_MAX

    replies = responses(node.submit(get(3, b"large")) + node.submit(get(4, b"small")))

    assert list(map(type, replies)) == [Overloaded, Found]


def test_a_peers_reads_beyond_the_budget_are_served_in_a_later_turn():
    node = LoneNode()
    node.submit(put(value=VALUE))

    first = node.receive("b", *(FetchReplica(number, 1000, 1, node.key(b"k")) for number in range(6)))
    node.monotonic_ms += 10

    assert [len(sent(effects, ReplicaFetched)) for effects in (first, node.step(Tick()))] == [4, 2]
