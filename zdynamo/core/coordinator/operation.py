"""A request in progress: whom it has asked, who has answered, and until when it waits (paper 4.5)."""

from collections.abc import Iterable
from typing import Any, Protocol

from msgspec import Struct

from zdynamo.core.events import Effect, Now, Reply, Send
from zdynamo.core.ring.placement import Placement
from zdynamo.core.timers import NEVER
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

    def heard(self, replica: NodeId, message: Any, operation: Any, placement: Placement, now: Now) -> list[Effect]:
        """A peer has done its part, or says how that went: a message of the type `Operation.answer_type`."""
        ...

    def missed(
        self, replica: NodeId, operation: Any, placement: Placement, now: Now, *, gone: bool = False
    ) -> list[Effect]:
        """The replica will not do its part. `gone`: it cannot be reached or written, another may take its place."""
        ...

    def expired(self, operation: Any, placement: Placement, now: Now) -> list[Effect]:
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
