"""A repair counts only the comparisons that began after it, and its result can be polled for a while."""

from support.nodes import request_id, view

from zdynamo.core.anti_entropy.repair_sessions import SESSIONS_KEPT, SESSIONS_MAX, RepairSessions
from zdynamo.core.ring.placement import Placement
from zdynamo.protocol.client import Overloaded, Refused, Repair, RepairProgress

PLACEMENT = Placement(view())
COMPARISONS = [(peer, partition) for peer in "bc" for partition in range(PLACEMENT.partitions)]


def ask(sessions, **fields):
    return sessions.on_request(Repair(request_id(1), "", **fields), PLACEMENT, COMPARISONS, "throttled", now_ms=10)


def test_only_comparisons_since_the_request_count_and_each_counts_once():
    sessions = RepairSessions(first_number=6)
    ask(sessions, partition=0)

    for comparison, began_ms in ((("b", 0), 10), (("b", 0), 11), (("c", 0), 9), (("c", 1), 10)):
        sessions.on_compared(comparison, began_ms)
    sessions.on_roots_failed("b", began_ms=10, failure="b is down")
    waiting = ask(sessions, run=7)
    sessions.on_roots_failed("c", began_ms=10, failure="c is down")

    assert waiting == RepairProgress(request_id(1), 7, False, 2, 1, 0, 0, 0, failed=(), waits="throttled")
    assert ask(sessions, run=7) == RepairProgress(request_id(1), 7, True, 2, 1, 0, 0, 0, failed=(("c is down", 1),))


def test_at_the_limit_a_request_can_only_join_a_repair_until_one_ends():
    sessions = RepairSessions(first_number=0)
    runs = [ask(sessions, partition=number).run for number in range(SESSIONS_MAX)]

    assert ask(sessions, partition=1).run == runs[1]
    assert type(ask(sessions, partition=SESSIONS_MAX)) is Overloaded

    for peer in "bc":
        sessions.on_compared((peer, 0), began_ms=10)

    assert ask(sessions, partition=SESSIONS_MAX).run == SESSIONS_MAX + 1


def test_only_the_oldest_finished_repairs_are_forgotten():
    sessions = RepairSessions(first_number=0)
    ask(sessions, partition=1)

    for _ in range(SESSIONS_KEPT + 2):
        ask(sessions, partition=0)
        for peer in "bc":
            sessions.on_compared((peer, 0), began_ms=10)

    assert [type(ask(sessions, run=run)) for run in (1, 2, 3)] == [RepairProgress, Refused, RepairProgress]
