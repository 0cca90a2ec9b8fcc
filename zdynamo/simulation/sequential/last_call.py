"""Checks that the last put or delete of an `lww` key wins, also if the quorums of its calls do not intersect.

Each node has a client that every partition confines to the node's side, like a sidecar behind a load balancer. The
calls on a key use any of them, with any quorums and often with an outdated context. A key is read only at the end.
"""

from random import Random
from typing import Any

from zdynamo.client.api.steps import Pause, Steps
from zdynamo.client.api.validation import make_delete, make_get, make_put
from zdynamo.client.engine.calls import Submission
from zdynamo.client.engine.outcomes import context_of
from zdynamo.client.values import encode_value, value_of
from zdynamo.errors import RequestError
from zdynamo.simulation.checks.client_invariants import Violation
from zdynamo.simulation.checks.history import Key
from zdynamo.simulation.scripts import ask, until_answered
from zdynamo.simulation.sequential.delays import clock_error_ms, until_burst_ms
from zdynamo.simulation.sequential.oracle import LWW
from zdynamo.simulation.sequential.workload import Checker
from zdynamo.simulation.virtual_driver import VirtualDriver

CALLS_PER_KEY = (2, 2, 2, 3, 4)
QUORUMS = (None, 1)  # The default, or the lowest.
DELETE_RATIO = 0.6
CONTEXT_RATIO = 0.2


class LastCallSession:
    """Puts and deletes one new key after another, with one call at a time."""

    def __init__(self, name: str, clients: list[VirtualDriver], checker: Checker, random: Random) -> None:
        self._name = name
        self._clients = clients
        self._client = clients[0]
        self._simulation = clients[0].simulation
        self._checker = checker
        self._recorder = checker.recorder
        self._random = random
        self._allowed: dict[Key, list[str | None]] = {}  # The values that each key may have finally. None is absent.

    def submit(self, *calls: Submission[Any]) -> None:
        self._client.submit(*calls)

    def work(self, until_ms: int) -> Steps:
        while self._simulation.time_ms < until_ms:
            key = LWW, f"{self._name}-{len(self._allowed)}/".encode()
            self._allowed[key] = yield from self._write_repeatedly(key)
            yield Pause(until_burst_ms(self._simulation.time_ms, self._random))

    def read_finally(self) -> Steps:
        for key, allowed in self._allowed.items():
            found = value_of((yield from until_answered(make_get(key[1], LWW, pr=self._simulation.n))))
            self._recorder.coverage["last calls judged"] += 1
            self._recorder.coverage["last calls with one right result"] += len(set(allowed)) == 1
            if found.value not in allowed:
                what = f"the final value is {found.value} instead of {' or '.join(map(str, allowed))}"
                self._recorder.on_violation(Violation("last-call-wins", what, key))

    def _write_repeatedly(self, key: Key) -> Steps:
        """Make the calls on a key, and return the values that it may have after convergence."""
        random = self._random
        began_ms = self._simulation.time_ms
        values: list[str | None] = [None]  # The initial state, and the result of each call that may have taken effect.
        last = 0  # The index of the last acknowledged call.
        unknown: list[int] = []  # The calls that may still take effect. [exemption: unknown-outcome]
        retried: list[int] = []  # The calls of which a late attempt may arrive.
        has_receipts = True  # All quorums intersect, so receipts stop such an attempt. [exemption: disjoint-quorums]
        contexts = [b""]
        for number in range(random.choice(CALLS_PER_KEY)):
            value = None if number and random.random() < DELETE_RATIO else f"v{number}"
            context = random.choice(contexts) if random.random() < CONTEXT_RATIO else b""
            quorum = random.choice(QUORUMS)
            called_ms = self._simulation.time_ms
            try:
                contexts.append((yield from self._write(key, value, context or None, quorum)))
                last = len(values)
                values.append(value)
                retried += [last] * self._checker.may_have_late_attempt(key, began_ms)
            except RequestError as error:
                if error.may_be_applied:
                    unknown.append(len(values))
                    values.append(value)
            has_receipts &= quorum is None and self._had_majority(key, called_ms)
            yield Pause(clock_error_ms(self._simulation))
        return values[min([last, *unknown, *([] if has_receipts else retried)]) :]

    def _had_majority(self, key: Key, since_ms: int) -> bool:
        return not self._checker.may_be_sloppy or self._checker.reach.has_majority(self._client.host, key, since_ms)

    def _write(self, key: Key, value: str | None, context: bytes | None, quorum: int | None) -> Steps:
        """Put a value or, if it is None, delete the key. Return the new context."""
        self._client = self._random.choice(self._clients)
        request = (
            make_put(key[1], encode_value(value), LWW, context=context, w=quorum)
            if value
            else make_delete(key[1], LWW, context=context, r=quorum, w=quorum)
        )
        kind = f"confined {'put' if value else 'delete'}{' with context' if context else ''}"
        return self._recorder.record(key, self._client.host, kind, ask(request, context_of), value=value, w=quorum)
