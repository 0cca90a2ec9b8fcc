"""Each bounded resource of a node refuses work while it is full, and has its whole capacity again afterwards."""

from itertools import count

import pytest
from support.nodes import LoneNode, confirmed_node, layout_changing, request_id, responses, view

from zdynamo.core.admin.traffic import SAMPLES_MAX
from zdynamo.core.anti_entropy.repair_sessions import SESSIONS_MAX
from zdynamo.core.bucket_lifecycle.changes import CHANGES_MAX
from zdynamo.core.bucket_lifecycle.drops import REQUESTS_MAX
from zdynamo.core.events import Tick, ViewChanged
from zdynamo.core.listing.base import LISTINGS_MAX
from zdynamo.core.listing.survey import SURVEYS_MAX
from zdynamo.core.ring.layout import with_reads_moved
from zdynamo.core.settings import NodeLimits
from zdynamo.protocol.client import (
    ChangeBucket,
    DropBucket,
    Get,
    KeysSurveyed,
    ListKeys,
    Overloaded,
    Put,
    Refused,
    Repair,
    SampleTraffic,
    SurveyKeys,
)

LIMITS = NodeLimits(requests_max=300)
REQUESTS = {  # The capacity, a request that waits for the silent peers, and the response beyond the capacity.
    "gets": (LIMITS.requests_max, lambda id, n: Get(id, "", 1_000, "default", b"%d" % n), Overloaded),
    "puts": (LIMITS.requests_max, lambda id, n: Put(id, "", 1_000, "default", b"%d" % n, b"", ""), Overloaded),
    "listings": (LISTINGS_MAX, lambda id, n: ListKeys(id, "", 1_000, "default", 0), Overloaded),
    "surveys": (SURVEYS_MAX, lambda id, n: SurveyKeys(id, "", 1_000, "default", 0), KeysSurveyed),
    "bucket changes": (CHANGES_MAX, lambda id, n: ChangeBucket(id, "", 1_000, f"b{n}", "create"), Overloaded),
    "bucket drops": (REQUESTS_MAX, lambda id, n: DropBucket(id, "", 1_000, f"b{n}"), Overloaded),
    "traffic samples": (SAMPLES_MAX, lambda id, n: SampleTraffic(id, "", 1_000), Refused),
    "repairs": (SESSIONS_MAX, lambda id, n: Repair(id, "", partition=n), Overloaded),
}


@pytest.mark.parametrize(("capacity", "make_request", "refusal"), REQUESTS.values(), ids=REQUESTS)
def test_requests_that_time_out_free_their_capacity(capacity, make_request, refusal):
    node = confirmed_node(limits=LIMITS)
    ids = map(request_id, count(1))

    for first in (0, capacity + 1):
        replies = [responses(node.submit(make_request(next(ids), first + n))) for n in range(capacity + 1)]
        for _ in range(20):
            node.monotonic_ms += 1_000
            node.wall_ms += 1_000
            node.step(Tick())

        assert [refusal in map(type, each) for each in replies] == [False] * capacity + [True]
        assert node.busy == {}


@pytest.mark.parametrize("kind", ["gets", "puts", "listings", "surveys"])
@pytest.mark.parametrize(
    "change",
    [view(others="bcd", number=2, layout=with_reads_moved(layout_changing("abc", "abd"))), view(number=2, down="bc")],
    ids=["new owners", "owners down"],
)
def test_a_request_that_a_new_view_restarts_or_fails_frees_its_capacity(kind, change):
    capacity, make_request, refusal = REQUESTS[kind]
    node = confirmed_node(limits=LIMITS)
    node.submit(make_request(request_id(0), 0))

    node.step(ViewChanged(change))
    node.monotonic_ms += 1_000
    node.wall_ms += 1_000
    node.step(Tick())
    node.step(ViewChanged(view(others="bcd", number=3, layout=change.layout)))
    replies = [responses(node.submit(make_request(request_id(n), n))) for n in range(1, capacity + 2)]

    assert [refusal in map(type, each) for each in replies] == [False] * capacity + [True]


def test_greetings_of_non_members_fill_the_table_of_handshakes_only_until_the_next_view(monkeypatch):
    monkeypatch.setattr("zdynamo.core.peers.handshake.HANDSHAKES_MAX", 3)
    node = LoneNode()

    for number, names in enumerate(["xy", "yx"], start=2):
        for name in names:
            node.receive(name, node.hello(name))

        assert node.node._handshakes._by_peer.keys() == {"b", "c", names[0]}
        node.step(ViewChanged(view(number=number)))
