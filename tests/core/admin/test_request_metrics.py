"""Counts and latencies of client requests."""

from bisect import bisect_left

import pytest
from hypothesis import given
from hypothesis import strategies as st
from support.nodes import LoneNode, get, put, request_id, responses

from zdynamo.core.admin.request_metrics import WAITING_MAX, RequestStatistics
from zdynamo.core.durations import BOUNDS_US, DurationRecorder
from zdynamo.core.events import Effect
from zdynamo.protocol.client import (
    GROUP,
    DescribeNode,
    Done,
    Found,
    GetKeys,
    KeysListed,
    KeysServed,
    ListKeys,
    NodeDescription,
    Overloaded,
    QuorumNotMet,
    RepairProgress,
    SiblingValue,
    WriteKeys,
)
from zdynamo.protocol.statistics import Histogram, RequestCounts

VALUE = SiblingValue("", b"v", 0)
UNASKED = Histogram(0, (0,) * (len(BOUNDS_US) + 1))


def request_counts(served: RequestStatistics, kind: str) -> RequestCounts:
    return next(requests for requests in served.requests() if requests.kind == kind)


def took(*each_us: int) -> Histogram:
    counts = [0] * (len(BOUNDS_US) + 1)
    for us in each_us:
        counts[bisect_left(BOUNDS_US, us)] += 1
    return Histogram(sum(each_us), tuple(counts))


def test_a_request_is_counted_by_type_and_outcome_with_its_latency() -> None:
    served = RequestStatistics()

    served.on_requests([put(1), get(2), put(3)], 1_000)
    served.on_responses([Done(request_id(1), b""), Found(request_id(2), b"", (VALUE,))], 1_700)
    served.on_responses([QuorumNotMet(request_id(3), 2, 1)], 6_001_000)

    assert request_counts(served, "put") == RequestCounts("put", {"done": 1, "quorum_not_met": 1}, took(700, 6_000_000))
    assert request_counts(served, "get") == RequestCounts("get", {"found": 1}, took(700))
    assert request_counts(served, "delete") == RequestCounts("delete", {}, UNASKED)


def test_an_immediate_rejection_is_counted_but_not_timed() -> None:
    served = RequestStatistics()

    served.on_requests([put(1)], 0)
    served.on_responses([Overloaded(request_id(1), 50)], 10)

    assert request_counts(served, "put") == RequestCounts("put", {"overloaded": 1}, UNASKED)


def test_a_duplicate_request_counts_once() -> None:
    served = RequestStatistics()
    served.on_requests([put(1)], 0)
    served.on_requests([put(1)], 100)

    served.on_responses([Done(request_id(1), b""), Done(request_id(1), b"")], 400)

    assert request_counts(served, "put") == RequestCounts("put", {"done": 1}, took(300))


def test_a_response_of_an_unrelated_type_is_ignored() -> None:
    served = RequestStatistics()
    served.on_requests([put(1)], 0)

    served.on_responses([RepairProgress(request_id(1), 1, True, 0, 0, 0, 0, 0, ())], 10)

    assert request_counts(served, "put") == RequestCounts("put", {}, UNASKED)


def test_reads_that_show_siblings_are_counted() -> None:
    served = RequestStatistics()
    served.on_requests([get(1), get(2)], 0)

    served.on_responses([Found(request_id(1), b"", (VALUE, VALUE)), Found(request_id(2), b"", (VALUE,))], 1)

    assert served.siblings == 1


def test_tracking_of_unanswered_requests_is_bounded() -> None:
    served = RequestStatistics()

    served.on_requests([put(number) for number in range(WAITING_MAX + 1)], 0)
    served.on_responses([Done(request_id(number), b"") for number in range(WAITING_MAX + 1)], 1)

    assert request_counts(served, "put").outcomes == {"done": WAITING_MAX}


@pytest.mark.slow
@given(st.lists(st.integers(-1, 20_000_000)))
def test_each_latency_falls_in_one_histogram_bucket(each_us: list[int]) -> None:
    histogram = DurationRecorder()

    for us in each_us:
        histogram.add(us)

    assert histogram.histogram() == took(*each_us)
    for place, bound in enumerate(BOUNDS_US):
        assert sum(histogram.counts[: place + 1]) == sum(us <= bound for us in each_us)


def test_a_node_reports_the_statistics_of_its_driver() -> None:
    node = LoneNode()
    node.node.request_statistics.on_requests([put(1)], 0)
    node.node.request_statistics.on_responses([Done(request_id(1), b"")], 900)
    node.node.turns.add(70)

    described = description(node.submit(DescribeNode(request_id(2), "")))

    assert described.statistics.requests[1] == RequestCounts("put", {"done": 1}, took(900))
    assert described.statistics.turns == took(70)
    assert described.statistics.bounds_us == BOUNDS_US
    assert (described.statistics.r, described.statistics.w) == (2, 2)


def description(effects: list[Effect]) -> NodeDescription:
    (answer,) = responses(effects)
    assert isinstance(answer, NodeDescription)
    return answer


def test_ranges_are_counted_separately_from_listings():
    served = RequestStatistics()

    served.on_requests([ListKeys(request_id(1), "", 1, "orders", GROUP, b"u/", with_values=True)], 0)
    served.on_responses([KeysListed(request_id(1), (), b"", False)], 1)

    assert [request_counts(served, kind).outcomes for kind in ("range", "list")] == [{"listed": 1}, {}]


def test_each_executed_key_of_a_chunk_counts_as_a_request():
    served, one, two = RequestStatistics(), request_id(10), request_id(20)
    found = Found(one, b"", (VALUE, VALUE))
    served.on_requests([GetKeys(one, "", 1, "b", (b"k",) * 4), WriteKeys(two, "", 1, "b", (b"k",) * 4, "delete")], 0)

    served.on_responses([KeysServed(one, (found, found, QuorumNotMet(one, 2, 1), None)), Overloaded(two, 1)], 200_000)

    assert request_counts(served, "get").outcomes == {"found": 2, "quorum_not_met": 1}
    assert (request_counts(served, "delete").outcomes, served.siblings) == ({"overloaded": 1}, 2)
    assert [(each.kind, each.key) for each in served.slow_requests(2, 0)] == [("get_many", b"k"), ("delete_many", b"k")]
