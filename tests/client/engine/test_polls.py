"""Long polls in the client core."""

from support.nodes import get, request_id

from zdynamo.client.engine.calls import Batch
from zdynamo.client.engine.core import ClientCore
from zdynamo.client.engine.events import Answered, Cancelled, Complete, Connect, Connected, Disconnected, Send, Tick
from zdynamo.client.engine.outcomes import DeadlinePassed, NoNodeReached, raw_outcome
from zdynamo.client.engine.polls import Poll
from zdynamo.protocol.client import Changes, Get, PollChanges

NODE = "tcp://a:1"


def poll():
    request = PollChanges(request_id(0), "", "default", b"k", False, request_id(1), 1, 5000)
    return Poll(request, only_at=NODE, read=raw_outcome, deadline_ms=7000, due_ms=7000)


def sent(effects, kind):
    return [effect.message for effect in effects if isinstance(effect, Send) and isinstance(effect.message, kind)]


def connected(**limits):
    core = ClientCore([NODE], client=bytes(8), **limits)
    core.step(Connected(NODE), 0)
    return core


def test_a_poll_waits_for_a_connection_and_records_when_its_response_arrived():
    core, waiting = ClientCore([NODE], client=bytes(8)), poll()

    assert core.step(waiting, 0) == [Connect(NODE)]
    assert core.step(Disconnected(NODE), 1) == []
    (message,) = sent(core.step(Connected(NODE), 2), PollChanges)
    changes = Changes(message.request, 2, (), False, 1, 0)

    assert core.step(Answered(NODE, changes), 30) == [Complete(waiting, changes)]
    assert (waiting.completed_at_ms, core.timers.next_due_ms) == (30, None)


def test_polls_do_not_count_as_calls_in_flight():
    core = connected(in_flight_max=1)
    for _ in range(3):
        core.step(poll(), 0)

    effects = core.step(Batch([get()], read=list, deadline_ms=1000, due_ms=1000), 0)

    assert len(sent(effects, Get)) == core.in_flight == 1


def test_a_quiet_node_is_not_probed_and_the_poll_fails_at_its_deadline():
    core, waiting = connected(), poll()
    core.step(waiting, 0)

    assert core.timers.next_due_ms == 7000
    assert core.step(Tick(), 7000) == [Complete(waiting, DeadlinePassed(7000, 1, "", is_read=True))]


def test_a_broken_connection_fails_its_polls_except_cancelled_ones():
    core, waiting, cancelled = connected(), poll(), poll()
    for event in (waiting, cancelled, Cancelled(cancelled), Cancelled(cancelled)):
        core.step(event, 0)

    assert core.step(Disconnected(NODE), 1) == [Complete(waiting, NoNodeReached((NODE,)))]
    assert core.timers.next_due_ms is None
