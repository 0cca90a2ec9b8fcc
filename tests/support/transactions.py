"""Owners that coordinate transactions, and whose forwarded steps a test can withhold."""

from support.nodes import WALL_MS
from support.owners import BUCKET, VOTING, Owners
from zdynamo.core.events import Tick
from zdynamo.protocol.client import Found, Get, KeyOperation, Transact
from zdynamo.protocol.keyspace import RECORDS_BUCKET, bucket_range, storage_key
from zdynamo.protocol.peer import Forward, Forwarded, Ping, Pong
from zdynamo.protocol.steps import KeyStep, RunSteps, StepsRun

PASSES_MAX = 200


def operation(kind, key, **fields):
    return KeyOperation(BUCKET, key, kind, **fields)


def puts(value, keys=(b"x", b"y")):
    return [operation("put", key, value=value) for key in keys]


def step_in(message):
    """Return the step or the response that a message forwards, a chunk of them, or None."""
    if type(message) is Forward and type(message.message) is KeyStep:
        return message.message.step
    if type(message) in (RunSteps, StepsRun):
        return message
    return message.answer if type(message) is Forwarded else None


class Coordinators(Owners):
    """Node a proposes, so all steps of the coordinators b and c are messages."""

    def __init__(self, *arguments, **limits):
        super().__init__(*arguments, **limits)
        self.withheld = ()  # The types of steps and responses that b does not exchange for now.
        self.steps = []  # Those that b has sent or received.
        self.run(self.put("a", b"", b"warm"), self.names)

    def transaction(self, operations, *, deadline_ms=5_000, bucket=BUCKET, **fields):
        fields = {"issued_ms": WALL_MS + self.time_ms, **fields}
        return Transact(self.next_id(), "", deadline_ms, bucket, tuple(operations), **fields)

    def begin(self, operations, via="b", **fields):
        """Run a new transaction as far as it gets, and return its request."""
        request = self.send(via, self.transaction(operations, **fields))
        self.settle()
        return request

    def transact(self, operations, via="b", **fields):
        return self.response(self.begin(operations, via, **fields))

    def repeat(self, request, via="c"):
        self.send(via, request)
        self.settle()
        return self.response(request)

    def settle(self):
        """Deliver all messages that are not withheld, and run the timers that are due."""
        for _ in range(PASSES_MAX):
            for name in self.names:
                self.step(name, Tick())
                if self.nodes[name].continuations.waiting:  # As at the end of a turn.
                    self.nodes[name].continuations.wake()
            messages = self.take(self.names, (*VOTING, Ping, Pong, RunSteps, StepsRun))
            self.in_flight += filter(self._is_withheld, messages)
            messages = [each for each in messages if not self._is_withheld(each)]
            if not messages and all(node.timers.next_due_ms for node in self.nodes.values()):
                return
            self.steps += [step for *ends, message in messages if "b" in ends and (step := step_in(message))]
            self.deliver(messages)
        raise AssertionError("the nodes keep exchanging messages")

    def wait(self, ms):
        for _ in range(0, ms, 100):
            self.advance(100)
            self.settle()

    def resume(self, withheld=()):
        self.withheld = withheld
        self.settle()

    def take_withheld(self):
        taken = list(filter(self._is_withheld, self.in_flight))
        self.in_flight = [each for each in self.in_flight if not self._is_withheld(each)]
        return taken

    def values(self, keys=(b"x", b"y")):
        """Read keys through node a, which may have to wait for their intents."""
        gets = [self.send("a", Get(self.next_id(), "", 5_000, BUCKET, key)) for key in keys]
        self.settle()
        while not all(map(self.response, gets)):
            self.wait(100)
        return [each.siblings[0].value if type(each) is Found else None for each in map(self.response, gets)]

    def intents(self, keys=(b"x", b"y")):
        registers = [self.register("a", storage_key(BUCKET.encode(), key, 1, ())) for key in keys]
        return [register.intent for register in registers if register.intent]

    def record_registers(self):
        stored = self.stores["a"].scan(*bucket_range(0, RECORDS_BUCKET.encode()))
        return [self.register("a", key) for key, _ in list(stored)]

    def sent(self, kind):
        return [step for step in self.steps if type(step) is kind]

    def _is_withheld(self, sent):
        return "b" in sent[:2] and isinstance(step_in(sent[2]), self.withheld)
