"""Every call completes exactly once and by its deadline, under arbitrary node and network behaviour."""

from client.engine.test_core import CLIENT, GET, PUT, STATUS, A, B, C, D, call, question, topology
from client.engine.test_core_batches import batch
from hypothesis import given, settings
from hypothesis import strategies as st

from zdynamo.client.engine.calls import Submission
from zdynamo.client.engine.core import ClientCore
from zdynamo.client.engine.events import (
    Answered,
    Cancelled,
    Complete,
    Connect,
    Connected,
    Disconnect,
    Disconnected,
    Send,
    Tick,
)
from zdynamo.protocol.client import (
    ClientRequest,
    ConditionFailed,
    DescribeCluster,
    Done,
    OutcomeUnknown,
    Overloaded,
    QuorumNotMet,
    Refused,
    Stale,
)

ANSWERS = [
    lambda id: Done(id, b""),
    lambda id: QuorumNotMet(id, 2, 1),
    lambda id: OutcomeUnknown(id, 2, 1),
    lambda id: Overloaded(id, 20),
    lambda id: Refused(id, "not now", retry=True),
    lambda id: Refused(id, "never"),
    lambda id: ConditionFailed(id, b""),
    lambda id: Stale(id, 1),
]
ADDRESSES = [A, B, C, D]  # The last is not a member.
DEADLINE_MS = 1_000
WINDOW = 4  # Limit on calls in flight. Single calls beyond it fail as overloaded.

moves = st.one_of(
    st.tuples(st.just("call"), st.sampled_from([PUT, GET, DescribeCluster(bytes(16), "")])),
    st.tuples(st.just("call_many"), st.integers(1, 6)),
    st.tuples(st.just("ask_one"), st.sampled_from(ADDRESSES)),
    st.tuples(st.just("withdraw"), st.integers(0, 50)),
    st.tuples(st.just("answer"), st.tuples(st.integers(0, 50), st.sampled_from(ANSWERS))),
    st.tuples(st.just("connect"), st.sampled_from(ADDRESSES)),
    st.tuples(st.just("disconnect"), st.sampled_from(ADDRESSES)),
    st.tuples(st.just("wait"), st.integers(1, 400)),
)


class World:
    """A model of the driver and the nodes."""

    def __init__(self) -> None:
        self.core = ClientCore([A, B], client=CLIENT, in_flight_max=WINDOW, wall_ms=lambda: 10**12 + self.now_ms)
        self.now_ms = 0
        self.unanswered: list[Send] = []
        self.opened: set[str] = set()
        self.up: set[str] = set()
        self.submitted: list[Submission] = []
        self.withdrawn: set[Submission] = set()
        self.ends: dict[Submission, int] = {}  # Completion times.

    def step(self, event) -> None:
        for effect in self.core.step(event, self.now_ms):
            if isinstance(effect, Send):
                assert effect.address in self.up, "only connected nodes are sent to"
                self.unanswered.append(effect)
            elif isinstance(effect, Complete):
                assert effect.submission not in self.ends, "a call ends once"
                assert effect.submission not in self.withdrawn, "a call that was withdrawn has no end"
                self.ends[effect.submission] = self.now_ms
            elif isinstance(effect, Connect):
                self.opened.add(effect.address)
            elif isinstance(effect, Disconnect):
                self.opened.discard(effect.address)
                self.up.discard(effect.address)

    def call(self, request: ClientRequest) -> None:
        self._submit(call(request, DEADLINE_MS, at_ms=self.now_ms))

    def call_many(self, count: int) -> None:
        requests = [PUT, GET] * (count // 2) + [GET] * (count % 2)
        self._submit(batch(requests, DEADLINE_MS, at_ms=self.now_ms))

    def ask_one(self, address: str) -> None:
        self._submit(call(STATUS, DEADLINE_MS, at_ms=self.now_ms, only_at=address))

    def _submit(self, submission: Submission) -> None:
        self.submitted.append(submission)
        self.step(submission)

    def withdraw(self, choice: int) -> None:
        waiting = [submission for submission in self.submitted if submission not in self.ends]
        if waiting:
            submission = waiting[choice % len(waiting)]
            self.withdrawn.add(submission)
            self.step(Cancelled(submission))

    def answer(self, choice) -> None:
        at, make = choice
        if self.unanswered:
            sent = self.unanswered.pop(at % len(self.unanswered))
            id = sent.message.request
            is_topology = isinstance(sent.message, DescribeCluster)
            answer = topology(id, A, B, C) if is_topology else make(id)
            self.step(Answered(sent.address, answer))

    def connect(self, address: str) -> None:
        if address in self.opened:
            self.up.add(address)
            self.step(Connected(address))

    def disconnect(self, address: str) -> None:
        if address in self.opened:
            self.up.discard(address)
            self.step(Disconnected(address))

    def wait(self, for_ms: int) -> None:
        until_ms = self.now_ms + for_ms
        while (due_ms := self.core.timers.next_due_ms) is not None and due_ms <= until_ms:
            self.now_ms = max(self.now_ms, due_ms)
            self.step(Tick())
        self.now_ms = until_ms


@settings(max_examples=100)
@given(st.lists(moves, max_size=60))
def test_each_call_ends_exactly_once_by_its_deadline_unless_cancelled(script):
    world = World()

    for move, argument in script:
        getattr(world, move)(argument)
    world.wait(DEADLINE_MS)

    assert set(world.ends) == set(world.submitted) - world.withdrawn
    assert all(ended_ms <= submission.due_ms for submission, ended_ms in world.ends.items())
    assert world.core.in_flight == 0
    world.step(Answered(A, topology(question(1), A, B, C)))
    assert D not in world.opened, "nothing is kept for a call that is over"
