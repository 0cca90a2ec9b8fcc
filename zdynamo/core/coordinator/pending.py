"""Which operations this node is working on, until when, and how many bytes they keep in flight.

An operation stays after its answer until every replica asked has been heard or its deadline has passed: what a slow
peer has not answered is known, and bounded.

A request in progress: whom it has asked, who has answered, and until when it waits (paper 4.5).
"""

from collections import defaultdict
from collections.abc import Iterable
from typing import Any, Protocol, TypeVar

from msgspec import Struct

from zdynamo.core.congestion import LARGE_BYTES, Congestion
from zdynamo.core.events import Effect, Now, Reply, Send
from zdynamo.core.ring.placement import Placement
from zdynamo.core.settings import NodeLimits
from zdynamo.core.throttle import Throttle
from zdynamo.core.timers import NEVER, Timer
from zdynamo.keyspace import partition_of_storage_key
from zdynamo.protocol.client import Explained, KeysListed, OutcomeUnknown
from zdynamo.protocol.cluster import NodeId
from zdynamo.protocol.peer import DataAnswer, Forwarded

Origin = bytes | tuple[NodeId, int]  # a client's connection, or the peer that forwarded and its request number
LocalAnswer = KeysListed | Explained  # of requests that are never forwarded


class Quorum(Struct, frozen=True):
    """How many answers a request waits for."""

    needed: int
    primary: int = 0  # so many of them from owners; of a read that names any, all from owners that know


def quorum_of(needed: int, primary: int) -> Quorum:
    """As it is wanted: answers from owners are answers."""
    return Quorum(needed if needed > primary else primary, primary)


class Handler(Protocol):
    """Whoever coordinates operations of one kind."""

    def on_response(
        self, replica: NodeId, message: Any, operation: Any, placement: Placement, now: Now
    ) -> list[Effect]:
        """A peer has done its part, or says how that went: a message of the type `Operation.answer_type`."""
        ...

    def on_failure(
        self, replica: NodeId, operation: Any, placement: Placement, now: Now, *, gone: bool = False
    ) -> list[Effect]:
        """The replica will not do its part. `gone`: it cannot be reached or written, another may take its place."""
        ...

    def on_timeout(self, operation: Any, placement: Placement, now: Now) -> list[Effect]:
        """Its `due_ms` has passed."""
        ...


class Operation:
    """What is known of it. `Pending` keeps all, and counts their answers."""

    number: int  # set by `Pending.add`, like the next two
    handler: Handler
    began_ms = 0
    answer_type: type  # the message by which a peer answers
    key = b""  # storage key of the record that it is about; b"": of none, or of many
    due_ms: int  # when to look at it again, monotonic
    size = 0  # bytes sent to each replica asked
    extended_ms = 0  # Time added to its timeouts because of transfer delays.
    deadline_at_ms = NEVER  # The deadline of the client's request, if there is one.
    is_outdated = False  # a replica wants it to be sent under a newer layout
    answered = False  # nobody waits for an answer any more
    needed = 0
    got = 0
    serves = 1  # so many requests

    def __init__(self, asked: Iterable[NodeId] = ()) -> None:
        self.waiting = set(asked)  # asked, and not heard from yet


class DataOperation(Operation):
    """One that a get, put or delete of a client has begun."""

    origin: Origin
    request: bytes  # the client's id of it
    unsure = False  # whether an earlier attempt may have been written


def drop_old_copies(answers: dict[NodeId, Any]) -> int:
    """Leave out what comes from owners who missed a whole reaping round: they may show what was removed since.

    Each answer has its `round`. Returns how many are left out.
    """
    newest = max(answer.round for answer in answers.values())
    old = [node for node, answer in answers.items() if answer.round + 1 < newest]
    for node in old:
        del answers[node]
    return len(old)


def answer(origin: Origin, message: DataAnswer | LocalAnswer) -> Effect:
    """The effect that brings an answer to whoever asked this node."""
    if isinstance(origin, bytes):
        return Reply(origin, message)
    peer, number = origin
    assert not isinstance(message, LocalAnswer)
    return Send(peer, Forwarded(number, message))


def turned_down(operation: DataOperation, refusal: DataAnswer) -> list[Effect]:
    """The answer to what cannot be done: not a refusal, if an earlier attempt may have been written."""
    unknown = OutcomeUnknown(operation.request, operation.needed, 0)
    return [answer(operation.origin, unknown if operation.unsure else refusal)]


Kind = TypeVar("Kind", bound=Operation)

TRANSFERS_PER_REQUEST = 4  # A forwarded write is transferred again to each replica before its response arrives.
SCAN_MS = 20  # deadlines are looked at no more often than this


class Pending:
    """The operations in progress, by number."""

    def __init__(self, first_number: int, throttle: Throttle, timer: Timer, congestion: Congestion) -> None:
        self.congestion = congestion
        self._number = first_number
        self._throttle = throttle
        self._timer = timer
        timer.callback = self.expire
        self.now_ms = 0  # of this step
        self.waited_ms = 0  # what is added in this step has waited so long already
        self._operations: dict[int, Operation] = {}
        self.get = self._operations.get
        self._scanned_ms = 0
        self.unanswered = 0
        self.bytes_in_flight = 0
        self.bytes_to: defaultdict[NodeId, int] = defaultdict(int)

    def asked_by(self, number: int) -> tuple[Origin, bytes] | None:
        """Whose request this operation serves, and the client's id of it; None: nobody's, or it is over."""
        operation = self._operations.get(number)
        return (operation.origin, operation.request) if isinstance(operation, DataOperation) else None

    def add(self, operation: Operation, handler: Handler) -> None:
        """Begin it, under a number of its own."""
        self._number += 1
        operation.number, operation.handler = self._number, handler
        self._operations[self._number] = operation
        operation.began_ms = self.now_ms - self.waited_ms
        self.unanswered += operation.serves
        size = operation.size
        if size:
            self.bytes_in_flight += size
            for peer in operation.waiting:
                self.bytes_to[peer] += size
        if operation.due_ms < self._timer.due_ms:
            self.postpone(operation)
        if operation.serves > 1:
            self._number += operation.serves  # each has its own, in case that it goes on alone

    def expect(self, requests: int, size: int) -> None:
        """So many more are gathered, to be added in this step, and count already; less than 0: now they are added."""
        self.unanswered += requests
        self.bytes_in_flight += size

    def part(self, group: Operation, place: int, operation: Operation, handler: Handler) -> None:
        """What was in a group goes on by itself, under the number that was kept for it."""
        group.serves -= 1
        group.size -= operation.size
        operation.number, operation.handler, operation.began_ms = group.number + 1 + place, handler, group.began_ms
        operation.due_ms, operation.answered, operation.is_outdated = group.due_ms, group.answered, group.is_outdated
        self._operations[operation.number] = operation

    def on_response(self, replica: NodeId, message: Any, placement: Placement, now: Now) -> list[Effect]:
        """What a peer answers; it is nothing to an operation that is over, or has asked for something else."""
        operation = self._operations.get(message.request)
        if operation is None or type(message) is not operation.answer_type:
            return []
        return operation.handler.on_response(replica, message, operation, placement, now)

    def asked(self, operation: Operation, peer: NodeId) -> None:
        """One more peer has been asked."""
        operation.waiting.add(peer)
        self.bytes_to[peer] += operation.size

    def postpone(self, operation: Operation) -> None:
        """Its `due_ms` has changed."""
        self._timer.by(max(operation.due_ms, self._scanned_ms + SCAN_MS))

    def is_full(self, limits: NodeLimits) -> bool:
        """Whether no more may be taken on."""
        return self.unanswered >= limits.requests_max or self.bytes_in_flight >= limits.in_flight_bytes_max

    def waits(self, operation: Operation, until_ms: int, deadline_at_ms: int) -> bool:
        """Postpone it until its peers have had their time, or else to its deadline. Whether they have some left."""
        waits = self.now_ms < until_ms
        operation.due_ms = until_ms if waits and until_ms < deadline_at_ms else deadline_at_ms
        self.postpone(operation)
        return waits

    def counted(self, operation: Operation, peer: NodeId) -> bool:
        """The peer has done its part. Whether that counts: each does once, if it was asked."""
        if peer not in operation.waiting:
            return False
        operation.waiting.remove(peer)
        operation.got += 1
        self.bytes_to[peer] -= operation.size
        return True

    def gave_up(self, operation: Operation, peer: NodeId) -> None:
        """The peer will not do its part, and keeps nothing of the operation in its queue any more."""
        if peer in operation.waiting:
            operation.waiting.remove(peer)
            self.bytes_to[peer] -= operation.size

    def succeeded(self, operation: Operation) -> None:
        """A client has the answer that it waited for; call once."""
        self._throttle.answered(self.now_ms - operation.began_ms, self.now_ms, operation.serves)
        self.mark_answered(operation)

    def mark_answered(self, operation: Operation) -> None:
        """Nobody waits for an answer any more; call once. It is forgotten once it waits for nobody."""
        operation.answered = True
        self.unanswered -= operation.serves
        self.bytes_in_flight -= operation.size
        if not operation.waiting:
            self._operations.pop(operation.number, None)

    def forget_if_over(self, operation: Operation) -> None:
        """Forget an answered operation that waits for nobody."""
        if operation.answered and not operation.waiting:
            self._operations.pop(operation.number, None)

    def drop(self, operation: Operation) -> None:
        if self._operations.pop(operation.number, None) is None:
            return
        if not operation.answered:
            self.mark_answered(operation)
        for peer in operation.waiting:
            self.bytes_to[peer] -= operation.size

    def of_kind(self, kind: type[Kind]) -> list[Kind]:
        return [operation for operation in self._operations.values() if isinstance(operation, kind)]

    def outdated(self, kind: type[Kind], placement: Placement) -> list[Kind]:
        """Those that somebody waits for, on keys that change hands with this layout, or refused because of it."""
        return [
            operation
            for operation in self.of_kind(kind)
            if not operation.answered
            and (operation.is_outdated or placement.fences[partition_of_storage_key(operation.key)] == placement.layout)
        ]

    def waiting_for(self, peer: NodeId) -> list[Operation]:
        return [operation for operation in self._operations.values() if peer in operation.waiting]

    def expire(self, placement: Placement, now: Now) -> list[Effect]:
        """Run the timeout handler of each operation that is due."""
        now_ms = self._scanned_ms = self.now_ms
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
            effects += operation.handler.on_timeout(operation, placement, now)
        return effects

    def _extend(self, operation: Operation) -> None:
        """Extend the timeout of an operation whose record may still be in transit, never past a client's deadline."""
        if not operation.answered and (operation.size <= LARGE_BYTES or operation.deadline_at_ms == NEVER):
            return
        delay_ms = self.congestion.delays.round_trip_ms(operation.waiting, self.now_ms)
        latest_ms = NEVER
        if not operation.answered:
            delay_ms, latest_ms = TRANSFERS_PER_REQUEST * delay_ms, operation.deadline_at_ms
        if delay_ms > operation.extended_ms:
            operation.due_ms = min(latest_ms, self.now_ms + delay_ms)
            operation.extended_ms = delay_ms

    def statistics(self) -> dict[str, int]:
        """How much there is of it now."""
        return {"requests.unanswered": self.unanswered, "requests.bytes_in_flight": self.bytes_in_flight}

    def in_progress(self) -> dict[str, int]:
        """Whatever has a limit here."""
        return {
            "requests without an answer": self.unanswered,
            "operations": len(self._operations),
            "bytes in flight": self.bytes_in_flight,
            "bytes sent to one peer": max(self.bytes_to.values(), default=0),
            "bytes too few sent to one peer": -min(0, *self.bytes_to.values(), 0),
        }
