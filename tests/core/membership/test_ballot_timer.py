"""A proposer repeats its messages less and less often, and backs off when it is preempted."""

from random import Random

import pytest

from zdynamo.core.membership.ballot_timer import BallotTimer


def back_off(timer, *, age_ms=0, has_quorum=True):
    """Return the delay after a ballot of this age has been preempted."""
    timer.on_new_ballot(now_ms=100_000 - age_ms)
    timer.on_preempted(now_ms=100_000, has_quorum=has_quorum)
    return timer.due_ms - 100_000


def test_the_delay_of_repetitions_doubles_up_to_two_seconds_and_starts_over_with_each_ballot():
    timer = BallotTimer(Random(1))

    for _ in range(2):
        timer.on_new_ballot(now_ms=0)
        due_ms = [timer.due_ms]
        for _ in range(5):
            timer.on_resend(now_ms=0)
            due_ms.append(timer.due_ms)

        assert due_ms == [200, 400, 800, 1_600, 2_000, 2_000]


def test_the_backoff_doubles_up_to_thirty_seconds_but_falls_while_no_quorum_responds():
    timer = BallotTimer(Random(1))

    for shortest_ms in [40 * 2**count for count in range(10)] + [30_000] * 3:
        assert shortest_ms <= back_off(timer) < 2 * shortest_ms
    assert back_off(timer, has_quorum=False) < 160


@pytest.mark.parametrize(("age_ms", "shortest_ms"), [(500, 500), (60_000, 2_000)])
def test_the_backoff_covers_the_age_of_the_ballot_up_to_two_seconds(age_ms, shortest_ms):
    assert shortest_ms <= back_off(BallotTimer(Random(1)), age_ms=age_ms) < 2 * shortest_ms


def test_further_rejections_of_a_preempted_ballot_do_not_postpone_the_next():
    timer = BallotTimer(Random(1))
    back_off(timer)
    due_ms = timer.due_ms

    timer.on_preempted(now_ms=due_ms - 1, has_quorum=True)

    assert (timer.is_preempted, timer.due_ms) == (True, due_ms)
