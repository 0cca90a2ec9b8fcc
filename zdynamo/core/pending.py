"""The operations in progress on this node, with their pending replicas, deadlines and bytes in flight (paper 4.5).

After the client's response, an operation remains until every replica has responded or its deadline has passed. This
keeps the backlog of a slow peer known and bounded.
"""

from collections import defaultdict
from collections.abc import Callable, Iterable
from operator import attrgetter
from typing import Any, Protocol, TypeVar

from zdynamo.core.background.throttle import Throttle
from zdynamo.core.congestion import LARGE_BYTES, Congestion
from zdynamo.core.events import Effect, Reply, Send
from zdynamo.core.ring.placement import Placement
from zdynamo.core.settings import NodeLimits
from zdynamo.core.step import Step
from zdynamo.core.timers import NEVER, Timer
from zdynamo.protocol.client import Explained, KeysListed
from zdynamo.protocol.cluster import NodeId
from zdynamo.protocol.keyspace import partition_of_storage_key
from zdynamo.protocol.peer import DataAnswer, Forwarded

Callback = Callable[[DataAnswer], list[Effect]]  # Receives the response to a request that the node made itself.
Origin = bytes | tuple[NodeId, int] | Callback  # A client connection, or a forwarding peer and its operation number.
LocalAnswer = KeysListed | Explained  # Responses to requests that are never forwarded.


class Handler(Protocol):
    """The callbacks of the component that coordinates one kind of operation."""

    def on_response(self, replica: NodeId, message: Any, operation: Any, /) -> list[Effect]:
        """Handle a peer's response, which has the type `Operation.answer_type`."""
        ...

    def on_failure(self, replica: NodeId, operation: Any, /, *, unavailable: bool = False) -> list[Effect]:
        """Handle a replica's failure. If it is `unavailable` (unreachable or unwritable), a fallback may be used."""
        ...

    def on_timeout(self, operation: Any, /) -> list[Effect]:
        """Handle an operation whose `due_ms` has passed."""
        ...


class Operation:
    """The state of an operation that waits for peers, tracked by `Pending`."""

    number: int  # `Pending.add` sets this and the next two fields.
    handler: Handler
    began_ms = 0
    answer_type: type  # The type of the expected peer response.
    key = b""  # The storage key, or b"" if the operation has none or several.
    due_ms: int  # Monotonic time of the next timeout.
    size = 0  # Bytes sent to each replica.
    extended_ms = 0  # Time added to its timeouts because of transfer delays.
    deadline_at_ms = NEVER  # The deadline of the client's request, if there is one.
    is_outdated = False  # A replica has refused the operation because it has a newer layout.
    answered = False  # No client is waiting for a response.
    requester: tuple[Origin, bytes] | None = None  # The origin and ID of its only client request, for tracing.
    requests = 1  # The number of client requests in the operation.

    def __init__(self, peers: Iterable[NodeId] = ()) -> None:
        self.waiting = set(peers)  # Peers that have not responded yet.

    def needs_restart(self, placement: Placement) -> bool:
        """Return True if the key moves in this layout, or a replica has refused the operation for a stale layout."""
        return self.is_outdated or placement.fences[partition_of_storage_key(self.key)] == placement.layout


def drop_stale_replicas(responses: dict[NodeId, Any]) -> int:
    """Remove the responses whose `round` is more than one behind the newest, and return their number.

    Those replicas missed a whole reaping round, so they may return values whose tombstones have been reaped.
    """
    newest = max(response.round for response in responses.values())
    stale = [node for node, response in responses.items() if response.round + 1 < newest]
    for node in stale:
        del responses[node]
    return len(stale)


def answer(origin: Origin, message: DataAnswer | LocalAnswer, *, after: int | None = None) -> list[Effect]:
    """Return the effects that deliver a response to its origin. `after` is as in `Reply`."""
    if isinstance(origin, bytes):
        return [Reply(origin, message, after)]  # type: ignore[arg-type]  # No client sends a step.
    assert not isinstance(message, LocalAnswer)
    if isinstance(origin, tuple):
        peer, number = origin
        return [Send(peer, Forwarded(number, message), after)]
    return origin(message)


Kind = TypeVar("Kind", bound=Operation)

TRANSFERS_PER_REQUEST = 4  # A forwarded write is transferred again to each replica before its response arrives.
SKIP_MAX = 2**36  # Far more than the requests between a snapshot and its use. Millions of skips fit in 64 bits.
SCAN_MS = 20  # Minimum interval between scans for timeouts.


class Pending:
    """The operations in progress, by number."""

    def __init__(self, step: Step, first_number: int, throttle: Throttle, timer: Timer, congestion: Congestion) -> None:
        self.congestion = congestion
        self._step = step
        self._number = first_number
        self._throttle = throttle
        self._timer = timer
        timer.callback = self.expire
        self.waited_ms = 0  # How long the requests added in this step were queued.
        self._operations: dict[int, Operation] = {}
        self.get = self._operations.get
        self._scanned_ms = 0
        self.unanswered = 0
        self.listing_reads = 0  # The unanswered gets that listings have made, which have a separate limit.
        self.bytes_in_flight = 0
        self.bytes_to: defaultdict[NodeId, int] = defaultdict(int)

    @property
    def last_number(self) -> int:
        return self._number

    @property
    def oldest_number(self) -> int:
        """The lowest number of an operation in progress, or else the next number."""
        return min(self._operations, default=self._number + 1)

    def draw_number(self) -> int:
        """Return an unused number, for a request whose sender tracks the response itself."""
        self._number += 1
        return self._number

    def skip_numbers(self, salt: int) -> None:
        """Continue at an unrelated number, so that a late response to a lost run matches no new request."""
        self._number += salt % SKIP_MAX

    def asked_by(self, number: int) -> tuple[Origin, bytes] | None:
        """Return an operation's origin and client request ID, or None if it has completed or has none."""
        operation = self._operations.get(number)
        return operation.requester if operation else None

    def add(self, operation: Operation, handler: Handler) -> None:
        """Assign a number to an operation and start tracking it."""
        self._number += 1
        operation.number, operation.handler = self._number, handler
        self._operations[self._number] = operation
        operation.began_ms = self._step.now_ms - self.waited_ms
        self.unanswered += operation.requests
        size = operation.size
        if size:
            self.bytes_in_flight += size
            for peer in operation.waiting:
                self.bytes_to[peer] += size
        if operation.due_ms < self._timer.due_ms:
            self.reschedule(operation, operation.due_ms)
        if operation.requests > 1:
            self._number += operation.requests  # Reserve a number for each entry, in case it is split off.

    def add_part(self, part: Operation, handler: Handler) -> None:
        """Track an entry that was split off a batch. It already has a number and counts against the limits."""
        part.handler = handler
        self._operations[part.number] = part

    def on_response(self, replica: NodeId, message: Any) -> list[Effect]:
        """Pass a response to its operation's handler. Ignore it if the operation is gone or expects another type."""
        operation = self._operations.get(message.request)
        if operation is None or type(message) is not operation.answer_type:
            return []
        return operation.handler.on_response(replica, message, operation)

    def wait_for(self, operation: Operation, peer: NodeId) -> None:
        """Record that the operation was sent to an additional peer."""
        operation.waiting.add(peer)
        self.bytes_to[peer] += operation.size

    def reschedule(self, operation: Operation, due_ms: int) -> None:
        """Set the time of an operation's next timeout."""
        operation.due_ms = due_ms
        self._timer.by(max(due_ms, self._scanned_ms + SCAN_MS))

    def is_full(self, limits: NodeLimits) -> bool:
        """Return True if the node has reached its limit on requests or bytes in flight."""
        requests = self.unanswered - self.listing_reads
        return requests >= limits.requests_max or self.bytes_in_flight >= limits.in_flight_bytes_max

    def exceeds(self, share: float, limits: NodeLimits) -> bool:
        """Return True if the node uses more than a share of its limit on requests or bytes in flight."""
        requests = self.unanswered - self.listing_reads
        return requests > share * limits.requests_max or self.bytes_in_flight > share * limits.in_flight_bytes_max

    def free_requests(self, limits: NodeLimits) -> int:
        """Return how many more requests the node may admit."""
        return limits.requests_max - self.unanswered + self.listing_reads

    def wait_until(self, operation: Operation, until_ms: int) -> bool:
        """Reschedule an operation, and return True if `until_ms` is in the future.

        In that case the operation is due at `until_ms`, capped at its deadline. Otherwise it is due at its deadline.
        """
        is_future = self._step.now_ms < until_ms
        self.reschedule(operation, min(until_ms if is_future else NEVER, operation.deadline_at_ms))
        return is_future

    def stop_waiting(self, operation: Operation, peer: NodeId) -> bool:
        """Stop waiting for a peer, or return False if it was not awaited.

        Remove the operation if its client already has a response and no other peer is awaited.
        """
        if peer not in operation.waiting:
            return False
        operation.waiting.remove(peer)
        self.bytes_to[peer] -= operation.size
        if operation.answered and not operation.waiting:
            self._operations.pop(operation.number, None)
        return True

    def mark_succeeded(self, operation: Operation) -> None:
        """Mark a successful operation as answered and report its latency to the throttle. Call once."""
        self._throttle.answered(self._step.now_ms - operation.began_ms, self._step.now_ms, operation.requests)
        self.mark_answered(operation)

    def record_immediate_response(self) -> None:
        """Report to the throttle how long a request that needed no operation was queued."""
        self._throttle.answered(self.waited_ms, self._step.now_ms)

    def mark_answered(self, operation: Operation) -> None:
        """Release an operation's share of the admission limits, and forget it if no peer is pending. Call once."""
        operation.answered = True
        self.unanswered -= operation.requests
        self.bytes_in_flight -= operation.size
        if not operation.waiting:
            self._operations.pop(operation.number, None)

    def drop(self, operation: Operation) -> None:
        if self._operations.pop(operation.number, None) is None:
            return
        if not operation.answered:
            self.mark_answered(operation)
        for peer in operation.waiting:
            self.bytes_to[peer] -= operation.size

    def unanswered_of(self, kind: type[Kind]) -> list[Kind]:
        return [each for each in self._operations.values() if isinstance(each, kind) and not each.answered]

    def waiting_for(self, peer: NodeId) -> list[Operation]:
        return [operation for operation in self._operations.values() if peer in operation.waiting]

    def awaited_since(self) -> dict[NodeId, int]:
        """Return the start of the oldest unanswered operation that waits for each peer."""
        unanswered = [each for each in self._operations.values() if not each.answered]
        unanswered.sort(key=attrgetter("began_ms"), reverse=True)
        return {peer: operation.began_ms for operation in unanswered for peer in operation.waiting}

    def expire(self) -> list[Effect]:
        """Run the timeout handler of each operation that is due."""
        now_ms = self._scanned_ms = self._step.now_ms
        due: list[Operation] = []
        next_ms = NEVER
        for operation in self._operations.values():
            if operation.due_ms <= now_ms and operation.size:
                self._extend(operation)
            if operation.due_ms <= now_ms:
                due.append(operation)
            elif operation.due_ms < next_ms:
                next_ms = operation.due_ms
        self._timer.set(NEVER if next_ms == NEVER else max(next_ms, now_ms + SCAN_MS))
        effects: list[Effect] = []
        for operation in due:
            effects += operation.handler.on_timeout(operation)
        return effects

    def _extend(self, operation: Operation) -> None:
        """Extend the timeout of an operation whose record may still be in transit, never past a client's deadline."""
        if not operation.answered and (operation.size <= LARGE_BYTES or operation.deadline_at_ms == NEVER):
            return
        delay_ms = self.congestion.delays.round_trip_ms(operation.waiting, self._step.now_ms)
        latest_ms = NEVER
        if not operation.answered:
            delay_ms, latest_ms = TRANSFERS_PER_REQUEST * delay_ms, operation.deadline_at_ms
        if delay_ms > operation.extended_ms:
            operation.due_ms = min(latest_ms, self._step.now_ms + delay_ms)
            operation.extended_ms = delay_ms

    def statistics(self) -> dict[str, int]:
        """Return the gauges for unanswered requests and bytes in flight."""
        return {"requests.unanswered": self.unanswered, "requests.bytes_in_flight": self.bytes_in_flight}

    def in_progress(self) -> dict[str, int]:
        """Return the current usage of each bounded resource."""
        return {
            "requests without an answer": self.unanswered - self.listing_reads,
            "reads of listings": self.listing_reads,
            "operations": len(self._operations),
            "bytes in flight": self.bytes_in_flight,
            "bytes sent to one peer": max(self.bytes_to.values(), default=0),
            "bytes too few sent to one peer": -min(0, *self.bytes_to.values(), 0),
        }
