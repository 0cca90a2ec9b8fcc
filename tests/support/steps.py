"""Owners to which a test sends the steps of transactions, as a coordinator would."""

from support.nodes import WALL_MS, request_id
from support.owners import BUCKET, Owners
from zdynamo.core.events import Tick
from zdynamo.protocol.steps import Decide, Hold, KeyStep, Release, TransactionRecord
from zdynamo.protocol.transactions import KeyOperation

PATIENCE_MS = 500
RETENTION_MS = 600_000


def attempt_id(attempt):
    return request_id(1_000_000 + attempt)


class StepOwners(Owners):
    """Node a proposes. Attempts and requests are small numbers, and an attempt's number is also its default ticket."""

    def __init__(self, *arguments, **limits):
        self.resolved, self.concluded = [], []  # The calls of the resolver.
        super().__init__(*arguments, **limits)
        self.reachable = self.names
        self.issued_ms = WALL_MS + self.time_ms

    def resolve(self, key, intent):
        self.resolved.append(intent.attempt_id)
        return []

    def conclude(self, key, record):
        self.concluded.append(record)
        return []

    def key_step(self, step, key=b"k", request=None):
        return KeyStep(request or self.next_id(), "", 5_000, BUCKET, key, step)

    def hold_step(self, attempt, operation="put", key=b"k", *, ticket=None, is_reservation=False, **fields):
        ticket = (attempt if ticket is None else ticket).to_bytes(16)
        operation = KeyOperation(BUCKET, key, operation, **fields)
        hold = Hold(attempt_id(attempt), b"record", self.issued_ms, ticket, PATIENCE_MS, operation, is_reservation)
        return self.key_step(hold, key)

    def begin(self, request):
        """Run a request as far as it gets, and return it."""
        self.responses.pop(request.request, None)
        self.propose("a", request)
        self.settle()
        return request

    def settle(self, ms=0):
        """Let time pass on node a, and deliver all votes."""
        self.advance(ms, "a")
        self.flow(self.reachable)
        self.step("a", Tick())

    def ask(self, request):
        """Run a request, and return its response, or None if it is waiting."""
        return self.response(self.begin(request))

    def hold(self, *arguments, **fields):
        return self.ask(self.hold_step(*arguments, **fields))

    def release(self, attempt, number=0, key=b"k"):
        return self.ask(self.key_step(Release(attempt_id(attempt), number), key))

    def record(self, attempt, request=1, intents=((BUCKET, b"k", 7),)):
        request = attempt_id(1_000 + request)
        return TransactionRecord(attempt_id(attempt), request, self.issued_ms, 2, RETENTION_MS, b"outcome", intents)

    def decide_attempt(self, attempt, request=1, **outcome):
        """Send a Decide for the key `k`, which is a fence unless it has a `record` or a `failure`."""
        decide = Decide(attempt_id(attempt), self.issued_ms, **outcome)
        return self.ask(self.key_step(decide, request=attempt_id(1_000 + request)))

    def commit(self, attempt, request=1):
        return self.decide_attempt(attempt, request, record=self.record(attempt, request))

    def step(self, name, event):
        """Step a node, and wake its continuations as the end of a turn does."""
        super().step(name, event)
        if self.nodes[name].continuations.waiting:
            self.nodes[name].continuations.wake()

    def _start(self, name, *, had_data):
        super()._start(name, had_data=had_data)
        self.nodes[name]._proposer.waiting.resolver = self
