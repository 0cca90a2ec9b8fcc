"""Records the calls of a sequential run, and for one key also its attempts, peer messages and stored versions."""

from collections import defaultdict

from msgspec.structs import replace

from zdynamo.client.api.steps import Steps
from zdynamo.core.records.dots import BIRTH_BYTES
from zdynamo.core.records.receipts import DATE_BYTES
from zdynamo.core.records.record import Sibling, decode_record, receipts_in
from zdynamo.errors import RequestError, SiblingsFound
from zdynamo.protocol.client import DataRequest, Get
from zdynamo.simulation.checks.client_invariants import Violation
from zdynamo.simulation.checks.history import Key
from zdynamo.simulation.checks.trace import Line, format_record
from zdynamo.simulation.run_base import RunResult
from zdynamo.simulation.simulator import START_WALL_MS, Simulation

SHOWN_CALLS = 8  # A violation lists this many of its key's latest calls. The event trace has all of them.
SHOWN_RECEIPTS = 6  # The event trace lists this many receipts of a sibling.


class Recorder:
    """Adds the counts, latencies and violations of a run to `result`, and traces the events of the key `traced`."""

    def __init__(self, simulation: Simulation, result: RunResult, traced: Key | None) -> None:
        self._simulation = simulation
        self._traced = traced
        self._traced_requests: set[bytes] = set()
        self._calls: defaultdict[Key, list[str]] = defaultdict(list)
        self.lines: list[Line] = []
        self.retried: set[Key] = set()  # The keys with a write that a client or node has retried.
        self._forwarded: dict[bytes, DataRequest] = {}  # The latest forwarded request, by storage key.
        self._result = result
        self.coverage = result.coverage
        self.coverage.update({"keys retired": 0, "write retries": 0})

    def record(self, key: Key, host: str, kind: str, steps: Steps, **arguments: object) -> Steps:
        """Perform and record one call, and return its result."""
        begin_ms = self._simulation.time_ms
        shown = "".join(f" {name}={value}" for name, value in arguments.items() if value)
        self.on_call_started(key, host, kind + shown)
        try:
            result = yield from steps
        except (RequestError, SiblingsFound) as error:
            self.on_call_ended(key, kind, begin_ms, outcome=type(error).__name__)
            raise
        self.on_call_ended(key, kind, begin_ms, outcome="ok")
        return result

    def on_call_started(self, key: Key, host: str, description: str) -> None:
        self._calls[key].append(f"{description} by {host} at {self._simulation.time_ms}")
        if key == self._traced:
            self._trace(f"> {host} starts {description}")

    def on_call_ended(self, key: Key, kind: str, begin_ms: int, outcome: str) -> None:
        """Count a call whose outcome is "ok" or the name of an exception."""
        self._result.operations[f"sequential {kind}", outcome] += 1
        self.coverage["writes"] += kind not in ("get", "range") and outcome == "ok"
        self._result.latencies_ms[self._simulation.time_ms - begin_ms] += 1
        if key == self._traced:
            self._trace(f"< {kind} ends: {outcome}")

    def on_violation(self, violation: Violation) -> None:
        """Record the violation of a key, together with its latest calls."""
        assert violation.key is not None
        bucket, name = violation.key
        calls = "; ".join(self._calls[violation.key][-SHOWN_CALLS:])
        what = f"{name.decode()} in bucket {bucket}: {violation.what}. Latest calls: {calls}"
        self._result.violations.append(replace(violation, what=what))
        if violation.key == self._traced:
            self._trace(f"* {violation}")

    def on_attempt(self, sender: str, target: str, request: DataRequest) -> None:
        """Record a request that a client sends or a node forwards."""
        attempt = getattr(request, "attempt", 1)
        if attempt > 1:
            self.retried.add((request.bucket, request.key))
        if sender in self._simulation.nodes:
            self.coverage["writes forwarded"] += not isinstance(request, Get)
            self._forwarded[self._simulation.storage_key(request.bucket, request.key)] = request
        elif attempt > 1:
            self.coverage["write retries"] += 1
            self.coverage[f"write retries of {type(request).__name__}"] += 1
        if (request.bucket, request.key) == self._traced:
            self._traced_requests.add(request.request)
            name = f"{type(request).__name__} {_label(request.request)}"
            self._trace(f"  {sender} sends attempt {attempt} of {name} to {target}")

    def on_message(self, sender: str, target: str, message: object) -> None:
        """Trace a node's message if it names the traced key or responds to one of its requests."""
        if self._traced is None:
            return
        request = getattr(message, "request", b"")
        if request in self._traced_requests:
            self._trace(f"  {sender} responds {type(message).__name__} to {_label(request)}")
        elif self._traced[1].decode() in repr(message):
            self._trace(f"    {sender} sends {type(message).__name__} to {target}")

    def on_commit(self, name: str, staged: dict[bytes, bytes | None]) -> None:
        self._find_local_retries(staged)
        if self._traced is None:
            return
        stored_key = self._simulation.storage_key(*self._traced)
        if stored := staged.get(stored_key):
            record = decode_record(stored[BIRTH_BYTES:])
            self._trace(f"  {name} stores {format_record(record)}; from {', '.join(map(_origin, record.siblings))}")
        elif stored_key in staged:
            self._trace(f"  {name} stores no record")

    def _find_local_retries(self, staged: dict[bytes, bytes | None]) -> None:
        """Record the forwarded writes that their sender has retried itself. Only a receipt shows such a retry."""
        for stored_key, stored in staged.items():
            write = self._forwarded.get(stored_key)
            if write and stored and write.request in receipts_in(decode_record(stored[BIRTH_BYTES:]).siblings):
                self.retried.add((write.bucket, write.key))

    def _trace(self, line: str) -> None:
        self.lines.append((self._simulation.time_ms, line))


def _label(request: bytes) -> str:
    """Abbreviate a request ID to the start of its client's prefix and the end of its counter."""
    return f"#{request[:1].hex()}{request[14:16].hex()}"


def _origin(sibling: Sibling) -> str:
    """Format the request, expiry and receipts of a sibling."""
    text = _label(sibling.request)
    if sibling.expires_ms > 0:
        text += f" until {sibling.expires_ms - START_WALL_MS}"
    if receipts := [each for each in sibling.gone if len(each) != DATE_BYTES]:
        text += f" ({len(receipts)} receipts: {' '.join(map(_label, receipts[-SHOWN_RECEIPTS:]))})"
    return text
