"""Records the key operations of simulated clients as a history for the linearizability checker."""

from collections.abc import Callable, Sequence
from itertools import count
from math import inf
from typing import Any

from msgspec import Struct
from msgspec.structs import replace

from zdynamo.client.engine.outcomes import Outcome, fail
from zdynamo.client.values import decode_value
from zdynamo.errors import RequestError
from zdynamo.protocol import client as messages
from zdynamo.protocol.client import ANY_VERSION, KEEP_TTL, DataRequest, Delete, Get, Mutate, Put, Touch
from zdynamo.protocol.linearizable import version_in
from zdynamo.simulation.checks.register_model import Operation
from zdynamo.simulation.simulator import START_WALL_MS, Simulation

TICK_MS = 1e-6  # Orders the events of one millisecond, which the checker would otherwise treat as concurrent.

ClockTolerance = Callable[[float], int]  # Returns how far clock faults until a given time may shift an expiry.
# Given the start and the duration of a lease, returns the time by which it must have ended.
LeaseLimit = Callable[[int, int], float]


class RecordedCall(Struct):
    """A call and its outcome."""

    client: str
    request: DataRequest
    called: float
    returned: float
    outcome: Outcome


class Recorder:
    """The completed calls of a run."""

    def __init__(self, simulation: Simulation) -> None:
        self.calls: list[RecordedCall] = []
        self.watched_at: dict[bytes, float] = {}  # By the value of a put with a revision, when its read returned.
        self._simulation = simulation
        self._ticks = count(1)

    def now(self) -> float:
        """Return the virtual time, which is later than in any previous call."""
        return round(self._simulation.time_ms + next(self._ticks) * TICK_MS, 6)

    def history(
        self,
        tolerance: ClockTolerance = lambda _: 0,
        lease_starts: Sequence[int] = (),
        lease_limit: LeaseLimit = lambda start_ms, lease_ms: start_ms + 2 * lease_ms,
    ) -> list[Operation]:
        """Return one operation for each call. Within its limit, a lease may count from any of the `lease_starts`."""
        return [self._operation(call, tolerance, lease_starts, lease_limit) for call in self.calls]

    def _operation(
        self, call: RecordedCall, tolerance: ClockTolerance, lease_starts: Sequence[int], lease_limit: LeaseLimit
    ) -> Operation:
        request = call.request
        fields = _arguments(request) | _answer(call.outcome)
        if isinstance(request, Touch) and fields.get("result") == 0 and request.context:
            fields |= (
                {"outcome": "condition_failed", "result": None} if fields["version"] != fields["if_version"] else {}
            )
        if fields["action"] == "put":
            fields.pop("result", None)
        operation = Operation(
            request.key.decode(), called=call.called, returned=call.returned, client=call.client, **fields
        )
        if isinstance(request, Get | Delete):
            return operation
        if isinstance(request, Mutate) and request.revision != ANY_VERSION:
            return self._watched_put(operation, self.watched_at[request.value], tolerance)
        if request.ttl_ms == KEEP_TTL:
            return replace(operation, keeps_expiry=True)
        if isinstance(request, Mutate) and request.expires_ms:
            after = by = float(request.expires_ms - START_WALL_MS)
        elif request.ttl_ms > 0:
            is_lease = isinstance(request, Mutate) and request.is_lease
            ttl_ms = request.ttl_ms + is_lease * self._simulation.limits.clock_skew_ms
            after, by = int(call.called) + ttl_ms, int(call.returned) + ttl_ms
            if is_lease:  # [exemption: late-lease]
                seen_ms = self._last_seen_ms(request.key, operation.version or operation.if_version)
                by = max([by, *(at_ms + ttl_ms for at_ms in lease_starts if at_ms <= seen_ms)])
                by = min(by, lease_limit(int(call.returned), ttl_ms))
        else:
            return operation
        return replace(operation, expires_after=after - tolerance(after), expires_by=by + tolerance(inf))

    def _last_seen_ms(self, key: bytes, version: int | None) -> float:
        """Return when the last call that found this version of a key returned, or 0 if none did.

        An acquisition with an unknown outcome has no version, and may have stored any that no successful write has.
        """
        calls = [(call, _answer(call.outcome)) for call in self.calls if call.request.key == key]
        written = {answer["version"] for call, answer in calls if _is_successful_put(call, answer)}
        versions = {version} if version else {answer.get("version") or 0 for _, answer in calls} - written - {0}
        return max((call.returned for call, _ in calls for each in versions if _has_found(call, each)), default=0)

    def _watched_put(self, put: Operation, watched_at: float, tolerance: ClockTolerance) -> Operation:
        """Describe a put that copies the expiry of a read, and fails after any change to the key."""
        if put.outcome == "condition_failed":
            # [exemption: watch-aborts]
            may_keep_version = not put.if_version or self._may_be_touched(put, watched_at)
            return replace(put, outcome="not_applied") if may_keep_version else put
        # Reaping resets the revision of an absent key, but not within the clock skew of its deletion.
        is_remembered = put.returned - watched_at < self._simulation.limits.clock_skew_ms and not tolerance(inf)
        return replace(put, keeps_expiry=True, unchanged_since=watched_at if put.if_version or is_remembered else None)

    def _may_be_touched(self, put: Operation, watched_at: float) -> bool:
        """Return True if a touch may have taken effect between a put and the read that returned at `watched_at`."""
        calls = [call for call in self.calls if call.request.key.decode() == put.key]
        read = max((call for call in calls if call.returned < watched_at), key=lambda call: call.returned)
        touches = (call for call in calls if _arguments(call.request)["action"] == "touch")
        return any(
            touch.returned > read.called or _answer(touch.outcome).get("outcome") == "unknown"
            for touch in touches
            if touch.called < put.returned
        )


def _is_successful_put(call: RecordedCall, answer: dict[str, Any]) -> bool:
    return "outcome" not in answer and _arguments(call.request)["action"] == "put"


def _has_found(call: RecordedCall, version: int) -> bool:
    """Return True if a call has reported this version, or has succeeded on the condition that the key has it."""
    answer = _answer(call.outcome)
    is_met = "outcome" not in answer and _arguments(call.request).get("if_version") == version
    return is_met or answer.get("version") == version


def _arguments(request: DataRequest) -> dict[str, Any]:
    if isinstance(request, Get):
        return {"action": "get"}
    if isinstance(request, Mutate) and request.operation == "expire":
        return {"action": "touch", "replaces_expiry": True}
    if isinstance(request, Mutate) and request.operation == "bounded_increment":
        return {"action": "increment", "value": request.by, "minimum": request.minimum, "maximum": request.maximum}
    if isinstance(request, Mutate):
        values = {"increment": request.by, "delete": None, "touch": None}
        value = values[request.operation] if request.operation in values else _value(request)
        if_version = None if request.version == ANY_VERSION else request.version
        return {"action": request.operation, "value": value, "if_version": if_version}
    if isinstance(request, Put):
        if_version = 0 if request.condition == "absent" else version_in(request.context)
        return {"action": "put", "value": _value(request), "if_version": if_version}
    assert isinstance(request, Delete | Touch)
    return {"action": "delete" if isinstance(request, Delete) else "touch", "if_version": version_in(request.context)}


def _answer(outcome: Outcome) -> dict[str, Any]:
    match outcome:
        case messages.Found(context=context, siblings=siblings):
            expires_at = expires_ms - START_WALL_MS if (expires_ms := siblings[-1].expires_ms) else None
            return {"result": _value(siblings[-1]), "version": version_in(context), "expires_at": expires_at}
        case messages.Absent(context=context):
            return {"version": version_in(context)}
        case messages.Done(context=context, changed=changed):
            version = version_in(context)
            return {"result": None if version is None else int(changed), "version": version}
        case messages.Mutated(version=version, result=result):
            return {"result": result, "version": version}
        case messages.ConditionFailed(context=context):
            return {"outcome": "condition_failed", "version": version_in(context)}
        case messages.WrongType():
            return {"outcome": "wrong_type"}
    try:
        fail(outcome)
    except RequestError as error:  # The history holds exactly what an application is told.
        return {"outcome": "unknown" if error.may_be_applied else "not_applied"}


def _value(message: Put | Mutate | messages.SiblingValue) -> Any:
    return decode_value(message.content_type, message.value)
