"""How the answers to a request are counted, and when too few can still come."""

from zdynamo.core.congestion import Congestion
from zdynamo.core.coordinator.pending import Pending
from zdynamo.core.coordinator.put_state import Write
from zdynamo.core.throttle import Throttle
from zdynamo.core.timers import Timers


def waiting_for(*asked: str, needed: int = 0) -> Write:
    operation = Write(b"client", b"request", b"key", 1000, lww=False, again=False)
    operation.waiting, operation.needed = set(asked), needed
    return operation


def nothing_pending() -> Pending:
    return Pending(1, Throttle(1000), Timers().add(), Congestion())


def test_a_repeated_answer_counts_once_and_one_of_somebody_who_was_not_asked_not_at_all() -> None:
    operation, pending = waiting_for("b", "c"), nothing_pending()

    assert [pending.counted(operation, replica) for replica in ("b", "b", "z", "c")] == [True, False, False, True]
    assert (operation.got, operation.waiting) == (2, set())


def test_a_quorum_is_lost_when_too_few_can_still_answer() -> None:
    operation, pending = waiting_for("b", "c", "d", needed=2), nothing_pending()
    pending.counted(operation, "b")

    lost = []
    for replica in ("c", "d"):
        pending.gave_up(operation, replica)
        lost.append(operation.lost)

    assert lost == [False, True]
