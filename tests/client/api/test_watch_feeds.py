"""A watch keeps one poll at each owner, and knows when it may have missed a notification."""

import pytest
from support.topologies import topology

from zdynamo.client.api.watching.feeds import REFUSED_RETRY_MS, RETRY_MS, WAIT_MS, Feeds
from zdynamo.client.api.watching.scope import scope_of
from zdynamo.client.engine.events import Cancelled
from zdynamo.client.engine.outcomes import DeadlinePassed
from zdynamo.protocol.client import UNSUBSCRIBE, Changes, Overloaded, Refused


def changes(wall_ms=0):
    return Changes(bytes(16), sequence=1, keys=(), gap=True, layout=1, wall_ms=wall_ms)


def subscribed(nodes="abc", *, down=""):
    feeds = Feeds(scope_of("k"), id=bytes(16), bootstrap=())
    feeds.follow(topology(down=down), now_ms=0)
    for node, poll, wall_ms in zip("abc", feeds.advance(now_ms=0), (9_000, 10, 20), strict=True):
        if node in nodes:
            poll.completed_at_ms = 5
            feeds.on_outcome(poll, changes(wall_ms), now_ms=8)
    return feeds


@pytest.mark.parametrize(
    ("nodes", "down", "is_degraded"), [("abc", "", False), ("ab", "", True), ("ab", "c", False), ("", "abc", True)]
)
def test_a_watch_is_degraded_without_a_subscription_at_a_live_owner(nodes, down, is_degraded):
    assert subscribed(nodes, down=down).is_degraded == is_degraded


def test_one_wrong_clock_does_not_shift_the_time_of_the_cluster():
    assert subscribed().clock_offset_ms == 20 - 5


@pytest.mark.parametrize(
    ("outcome", "delay_ms"),
    [
        (DeadlinePassed(1, 1, ""), RETRY_MS),
        (Refused(bytes(16), "starting", retry=True), RETRY_MS),
        (Refused(bytes(16), "not allowed"), REFUSED_RETRY_MS),
        (Overloaded(bytes(16), 1), REFUSED_RETRY_MS),
    ],
)
def test_a_failed_poll_is_a_gap_and_its_subscription_starts_over_after_a_delay(outcome, delay_ms):
    feeds = subscribed()
    poll, *_ = feeds.advance(now_ms=1_000)

    is_gap = feeds.on_outcome(poll, outcome, now_ms=1_000)

    assert (is_gap, feeds.is_degraded, feeds.due_ms(now_ms=1_000)) == (True, True, 1_000 + delay_ms)
    assert feeds.advance(now_ms=999 + delay_ms) == []
    (retry,) = feeds.advance(now_ms=1_000 + delay_ms)
    assert (retry.only_at, retry.request.sequence, retry.request.wait_ms) == (poll.only_at, 0, 0)


def test_a_late_outcome_of_an_earlier_poll_is_ignored():
    feeds = subscribed()
    earlier, *_ = feeds.advance(now_ms=10)
    feeds.on_outcome(earlier, changes(), now_ms=10)
    (current,) = feeds.advance(now_ms=10)

    is_gap = feeds.on_outcome(earlier, DeadlinePassed(1, 1, ""), now_ms=10)

    assert (is_gap, feeds.is_degraded) == (False, False)
    assert current.deadline_ms > current.request.wait_ms == WAIT_MS


def test_closing_ends_each_subscription_and_cancels_the_poll_in_flight():
    *ended, cancelled = subscribed("ab").close()

    assert [(poll.request.sequence, poll.request.wait_ms) for poll in ended] == [(1, UNSUBSCRIBE)] * 2
    assert type(cancelled) is Cancelled
