"""A call has at most one timer, and cancelled timers do not accumulate."""

from zdynamo.client.engine.calls import Timed
from zdynamo.client.engine.timers import STALE_MAX, Timers


def test_only_the_latest_timer_of_a_call_is_due_and_only_once():
    timers = Timers()
    moved, cancelled, other = Timed(), Timed(), Timed()
    for submission, at_ms in ((moved, 10), (cancelled, 15), (other, 20), (moved, 20)):
        timers.wake(submission, at_ms)

    timers.forget(cancelled)

    assert timers.next_due_ms == 20
    assert [timers.due(now_ms) for now_ms in (19, 20, 21)] == [[], [other, moved], []]
    assert (timers.next_due_ms, moved.timer) == (None, None)


def test_unused_times_are_removed_without_losing_a_timer():
    timers = Timers()
    waiting, moved = Timed(), Timed()
    timers.wake(waiting, at_ms=1)

    for at_ms in range(2, 3 * STALE_MAX):
        timers.wake(moved, at_ms)

    assert len(timers) < STALE_MAX + 10
    assert timers.due(now_ms=3 * STALE_MAX) == [waiting, moved]
