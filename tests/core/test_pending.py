"""Operations release their share of the limits exactly once, and large ones get time for their transfers."""

import pytest
from support.nodes import ManualStep

from zdynamo.core.congestion import LARGE_BYTES, Congestion
from zdynamo.core.pending import Operation, Pending
from zdynamo.core.settings import NodeLimits
from zdynamo.core.timers import Timers


class Timeouts(list):
    """A handler that lists the operations that have timed out."""

    def on_timeout(self, operation):
        self.append(operation)
        return []


@pytest.fixture
def step():
    return ManualStep()


@pytest.fixture
def pending(step):
    """A table without a throttle, which only a successful operation would need."""
    return Pending(step, first_number=0, throttle=None, timer=Timers().add(), congestion=Congestion())


def add(pending, *, size=10, requests=1, deadline_at_ms=5_000):
    """Add an operation that waits for `b` and `c`, and is due at 1,000 ms."""
    operation = Operation("bc")
    operation.size = size
    operation.requests = requests
    operation.due_ms = 1_000
    operation.deadline_at_ms = deadline_at_ms
    pending.add(operation, Timeouts())
    return operation


@pytest.mark.parametrize("events", ["b c d answer", "answer b b c d", "b drop drop", "answer c drop"])
def test_a_finished_operation_leaves_no_count_in_any_order_of_events(pending, events):
    operation = add(pending, requests=3)
    pending.wait_for(operation, "d")

    assert (pending.unanswered, pending.bytes_in_flight, pending.bytes_to) == (3, 10, dict.fromkeys("bcd", 10))

    for event in events.split():
        if event == "answer":
            pending.mark_answered(operation)
        elif event == "drop":
            pending.drop(operation)
        else:
            pending.stop_waiting(operation, event)

    assert set(pending.in_progress().values()) == {0}


@pytest.mark.parametrize(("requests", "size", "is_full"), [(2, 9, False), (3, 9, True), (2, 10, True)])
def test_the_node_is_full_at_either_limit(pending, requests, size, is_full):
    add(pending, size=size, requests=requests)

    assert pending.is_full(NodeLimits(requests_max=3, in_flight_bytes_max=10)) == is_full


@pytest.mark.parametrize(
    ("size", "is_answered", "deadline_at_ms", "due_ms"),
    [
        pytest.param(LARGE_BYTES, False, 5_000, 1_000, id="small"),
        pytest.param(LARGE_BYTES + 1, False, 5_000, 1_400, id="large"),
        pytest.param(LARGE_BYTES + 1, False, 1_300, 1_300, id="near its deadline"),
        pytest.param(1, True, 1_050, 1_100, id="answered"),
    ],
)
def test_a_transfer_delay_postpones_a_timeout_once_and_never_past_a_clients_deadline(
    step, pending, size, is_answered, deadline_at_ms, due_ms
):
    operation = add(pending, size=size, deadline_at_ms=deadline_at_ms)
    if is_answered:
        pending.mark_answered(operation)
    pending.congestion.delays.observe("c", 100, now_ms=1_000, inbound=False)

    for now_ms in sorted({1_000, max(1_000, due_ms - 1), due_ms}):
        step.move_to(now_ms)
        pending.expire()

        assert operation.handler == [operation] * (now_ms == due_ms)
