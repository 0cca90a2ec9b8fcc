"""The attempts that a call records, and the calls that the core reports as slow or failed."""

import pytest
from client.engine.test_core import CLIENT, GET, PUT, STATUS, A, B, C, call, question, topology
from client.engine.test_health import NODE
from msgspec.structs import replace

from zdynamo.client.engine.calls import ATTEMPTS_KEPT, Batch
from zdynamo.client.engine.core import ClientCore
from zdynamo.client.engine.events import Answered, Cancelled, Complete, Connected, Disconnected, Report, Send, Tick
from zdynamo.client.engine.polls import Poll
from zdynamo.client.io.call_log import INTERVAL_MS, CallLog
from zdynamo.protocol.client import (
    Absent,
    ConditionFailed,
    DescribeNode,
    Done,
    Get,
    Overloaded,
    PollChanges,
    Put,
    QuorumNotMet,
    Refused,
)


class Scene:
    """A client whose nodes answer probes immediately, and data requests as `script` decides."""

    def __init__(self, script, *, is_connected=True):
        self.script = script  # Returns the delay and the response for a node and a request, or None for silence.
        self.now_ms = 0
        self.lines = []
        self.outcomes = {}
        self._log = CallLog()
        self._responses = []
        self._core = ClientCore([A], client=CLIENT, reports_calls=True)
        if is_connected:
            self.connect()

    def connect(self):
        for event in (Answered(A, topology(question(1), A, B, C)), *map(Connected, (A, B, C))):
            self.step(event)

    def submit(self, request, deadline_ms=2_000):
        self.step(submission := call(request, deadline_ms, at_ms=self.now_ms))
        return submission

    def run(self, for_ms):
        for self.now_ms in range(self.now_ms + 1, self.now_ms + for_ms + 1):  # noqa: B020 - it advances the clock
            for event in [event for at_ms, event in self._responses if at_ms == self.now_ms]:
                self.step(event)
            self.step(Tick())

    def step(self, event):
        for effect in self._core.step(event, self.now_ms):
            if isinstance(effect, Complete):
                self.outcomes[effect.submission] = effect.outcome
            elif isinstance(effect, Report):
                self.lines += filter(None, [self._log.fields_of(effect, self._core.topology, self.now_ms)])
            elif isinstance(effect, Send):
                self._serve(effect.address, effect.message)

    def _serve(self, address, message):
        if isinstance(message, DescribeNode) and message.is_brief:
            self._responses.append((self.now_ms + 1, Answered(address, replace(NODE, request=message.request))))
        elif isinstance(message, Get | Put) and (scripted := self.script(address, message)):
            self._responses.append((self.now_ms + scripted[0], Answered(address, scripted[1])))


def delaying(**delays_ms):
    """Return a script in which each node completes puts after its delay, by default 2 ms."""
    return lambda address, put: (delays_ms.get(address[6], 2), Done(put.request, b""))


def test_a_slow_call_is_reported_with_its_bucket_and_attempt():
    scene = Scene(delaying(a=300))
    scene.submit(replace(PUT, condition="absent"), deadline_ms=5_000)

    scene.run(1_000)

    assert scene.lines == [
        {
            "problem": "slow",
            "operation": "put",
            "bucket": "default",
            "outcome": "done",
            "duration_ms": 300,
            "attempts": "node a done after 300 ms",
            "suppressed": 0,
        }
    ]


@pytest.mark.parametrize(("connecting_ms", "is_reported"), [(260, False), (1_500, True)])
def test_a_first_call_has_time_to_connect_to_a_distant_cluster(connecting_ms, is_reported):
    scene = Scene(delaying(a=80, b=80, c=80), is_connected=False)
    put = scene.submit(PUT, deadline_ms=5_000)
    scene.run(connecting_ms)

    scene.connect()
    scene.run(1_000)

    assert (type(scene.outcomes[put]), bool(scene.lines)) == (Done, is_reported)


def test_a_slow_node_is_named_although_a_hedge_has_made_the_call_fast():
    scene = Scene(delaying(a=400))
    scene.submit(PUT)

    scene.run(1_000)

    (line,) = scene.lines
    assert line["duration_ms"] < 100
    assert line["attempts"] == "node a unanswered after 250 ms, node b done after 2 ms (hedge)"


def test_a_hedged_call_is_not_reported_if_its_first_node_responds_in_time():
    scene = Scene(delaying(a=200))
    put = scene.submit(PUT)

    scene.run(1_000)

    assert [attempt.kind for attempt in put.attempts] == ["first", "hedge"]
    assert scene.lines == []


def test_a_failed_call_is_reported_with_every_attempt_but_without_the_reasons():
    scene = Scene(lambda address, put: None if address == A else (3, QuorumNotMet(put.request, 2, 1, "of key cart")))
    scene.submit(PUT)
    scene.run(5)

    scene.step(Disconnected(A))
    scene.run(3_000)

    (line,) = scene.lines
    assert (line["problem"], line["outcome"]) == ("failed", "outcome_unknown")
    assert line["attempts"] == (
        "node a disconnected after 5 ms, node b quorum_not_met after 3 ms (retry), "
        "node c quorum_not_met after 3 ms (retry)"
    )
    assert "cart" not in str(line)


def test_a_quick_failover_from_a_stopped_node_is_not_reported():
    scene = Scene(delaying(a=10_000))
    put = scene.submit(PUT)

    scene.step(Disconnected(A))
    scene.run(1_000)

    assert (type(scene.outcomes[put]), scene.lines) == (Done, [])


@pytest.mark.parametrize(
    ("request_", "response"),
    [
        (GET, Absent(b"", b"")),
        (replace(PUT, condition="absent"), ConditionFailed(b"", b"")),
        (PUT, Refused(b"", "w is 9: use 1 to 3")),
    ],
)
def test_an_ordinary_result_is_not_reported(request_, response):
    scene = Scene(lambda _, message: (2, replace(response, request=message.request)))
    submission = scene.submit(request_)

    scene.run(1_000)

    assert (type(scene.outcomes[submission]), scene.lines) == (type(response), [])


def test_polls_and_administrative_cancelled_or_replaced_calls_are_not_reported():
    scene = Scene(lambda *_: None)
    request = PollChanges(bytes(16), "", "default", b"cart", False, bytes(16), 0, 1_000)
    scene.step(poll := Poll(request, only_at=A, read=list, deadline_ms=1_000, due_ms=1_000))
    status, cancelled, replaced = (scene.submit(each, deadline_ms=1_000) for each in (STATUS, PUT, PUT))
    scene.run(500)

    scene.step(Cancelled(cancelled))
    scene.script = delaying()
    scene.step(replacement := replace(call(PUT, 1_000, at_ms=500), replaces=replaced))
    scene.run(1_000)

    assert scene.outcomes.keys() == {poll, status, replaced, replacement}
    assert scene.lines == []


@pytest.mark.parametrize(("keys", "lines"), [(2, 1), (20, 0)])
def test_only_a_small_batch_is_reported_for_its_duration(keys, lines):
    scene = Scene(delaying(a=300))
    puts = [replace(PUT, key=b"%d" % number, condition="absent") for number in range(keys)]
    scene.step(batch := Batch(puts, read=list, deadline_ms=5_000, due_ms=5_000))

    scene.run(2_000)

    assert ({type(outcome) for outcome in scene.outcomes[batch]}, len(scene.lines)) == ({Done}, lines)


def test_lines_about_a_node_are_rate_limited_and_counted_but_do_not_hide_another_node():
    scene = Scene(delaying(a=300, b=300))
    for address in (A, A, A, B):
        scene.step(replace(call(PUT, 5_000), only_at=address))
    scene.run(INTERVAL_MS + 300)

    scene.step(replace(call(PUT, 5_000, at_ms=scene.now_ms), only_at=A))
    scene.run(300)

    assert [(line["attempts"][:6], line["suppressed"]) for line in scene.lines] == [
        ("node a", 0),
        ("node b", 2),
        ("node a", 0),
    ]


def test_the_list_of_attempts_is_bounded_and_ends_with_the_latest():
    scene = Scene(lambda _, put: (1, Overloaded(put.request, 10)))
    put = scene.submit(PUT)
    scene.run(1_000)

    scene.script = delaying()
    scene.run(100)

    assert put.sent > 4 * ATTEMPTS_KEPT
    assert len(put.attempts) == ATTEMPTS_KEPT
    assert put.attempts[-1].response == scene.outcomes[put] == Done(put.id, b"")
