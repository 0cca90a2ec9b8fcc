"""One struct for a call: made by its caller, routed by the core, and given back with the outcome.

Points in time are milliseconds of any clock that never goes back.
"""

from collections.abc import Callable
from typing import Any, Generic, TypeVar, get_args

from msgspec import Struct
from msgspec.structs import replace

from zdynamo.client.engine.outcomes import DeadlinePassed, NoNodeReached, Outcome
from zdynamo.client.engine.routing import Link
from zdynamo.protocol.client import (
    Checkpoint,
    ClientRequest,
    ConditionFailed,
    DescribeCluster,
    DescribeNode,
    OutcomeUnknown,
    Overloaded,
    Put,
    QuorumNotMet,
    ReadCheckpoint,
    Refused,
    WriteRequest,
)

MARGIN_MS = 50  # the node is given a tenth less than what is left, at most this, so that its answer comes in time
NODE_DEADLINE_MS_MAX = 60_000  # a node takes no longer deadline; the rest of a longer one stays with the client

T = TypeVar("T")
Denial = QuorumNotMet | OutcomeUnknown | Overloaded | Refused | ConditionFailed
WITHOUT_DEADLINE = frozenset((DescribeCluster, DescribeNode, Checkpoint, ReadCheckpoint))
WRITES = frozenset(get_args(WriteRequest))
WORDS: dict[object, str] = {
    Overloaded: "overloaded",
    QuorumNotMet: "quorum not met",
    OutcomeUnknown: "outcome unknown",
    ConditionFailed: "condition failed",
}

# Takes the outcome, on the thread of the driver. May return what wakes an event loop, to be called once a turn.
Completion = Callable[[Any], Callable[[], None] | None]


def nobody_waits(_: Any) -> None:
    """The completion of what has not been submitted yet."""


class Submission(Struct, Generic[T], eq=False, kw_only=True):
    """What a caller hands to the client in one piece, and gets one outcome for."""

    deadline_ms: int
    due_ms: int = 0  # when that has passed; set when it is submitted
    read: Callable[[Any], T]  # makes of the outcome what the caller gets; called where he waits; raises
    completion: Completion = nobody_waits
    timer: int = 0  # by which the core looks at it again; 0: it has had none

    def outcome_at_end(self, end: Outcome) -> Any:
        """The outcome if all that has not ended yet ends like this."""
        return end


class Call(Submission[T], Generic[T], eq=False):
    """One request. Invariant: `attempts_open` counts the attempts that may have left something behind."""

    request: ClientRequest
    only_at: str = ""  # the address of the one node to ask, "" for whichever serves best
    batch: "Batch[Any] | None" = None  # that it belongs to
    position: int = 0  # there
    # What follows is for the core alone.
    id: bytes = b""  # of the request, the same for every attempt
    bound_to: Link | None = None  # the one node to ask
    link: Link | None = None  # where the latest attempt is; None while the call waits for a node or a later try
    tried: list[Link] = []  # where earlier attempts went, each node once, the latest last
    attempts: int = 0
    attempts_open: int = 0
    patience_ms: int = 0
    hedge_after_ms: int = 0  # without an answer another node is asked as well, once; 0: no more
    pauses: int = 0
    tried_again: bool = False  # the one immediate retry after a missed quorum is spent
    last: Denial | None = None

    @property
    def is_write(self) -> bool:
        return type(self.request) in WRITES

    def leave(self) -> None:
        """The node that has it is no longer the one that decides."""
        assert self.link, "it is at a node"
        self.tried = [*(link for link in self.tried if link is not self.link), self.link]
        self.link = None

    def message(self, cluster: str, now_ms: int, wall_ms: Callable[[], int] | None) -> ClientRequest:
        """Return the message for the next attempt. Only the retry of a put reads the wall clock."""
        request = self.request
        if type(request) in WITHOUT_DEADLINE:
            return replace(request, request=self.id, cluster=cluster)
        left_ms = self.due_ms - now_ms
        left_ms = min(NODE_DEADLINE_MS_MAX, max(1, left_ms - min(MARGIN_MS, left_ms // 10)))
        if self.attempts_open > 1 and type(request) is Put and wall_ms:
            elapsed_ms = now_ms - (self.due_ms - self.deadline_ms)
            request = replace(request, started_at_ms=wall_ms() - elapsed_ms, elapsed_ms=elapsed_ms)
        if self.is_write:
            return replace(request, request=self.id, cluster=cluster, deadline_ms=left_ms, attempt=self.attempts_open)
        return replace(request, request=self.id, cluster=cluster, deadline_ms=left_ms)

    def verdict(self, unreached: NoNodeReached | None) -> Outcome:
        """How the call ends without a final answer: never *nothing was done* for a write that may have been kept.

        `unreached`: if every node has turned the connection down.
        """
        last = self.last
        if not self.attempts and unreached:
            return unreached
        if last and not (self.is_write and self.attempts_open):
            return last
        if isinstance(last, QuorumNotMet | OutcomeUnknown):
            return OutcomeUnknown(self.id, last.needed, last.got)
        if isinstance(last, ConditionFailed):
            return OutcomeUnknown(self.id, 1, 0)
        words = last.reason if isinstance(last, Refused) else WORDS.get(type(last), "")
        return DeadlinePassed(self.deadline_ms, self.attempts, words)


class Batch(Submission[T], Generic[T], eq=False):
    """Many requests of one caller. The core makes a call of each as soon as it fits in the window."""

    requests: list[ClientRequest]
    begun: int = 0  # so many are calls, or were
    outcomes: dict[int, Outcome] = {}  # by position

    @property
    def is_begun(self) -> bool:
        return self.begun == len(self.requests)

    @property
    def next_request(self) -> ClientRequest:
        return self.requests[self.begun]

    def next_call(self) -> Call[Any]:
        position, self.begun = self.begun, self.begun + 1
        return Call(
            self.requests[position],
            deadline_ms=self.deadline_ms,
            due_ms=self.due_ms,
            read=self.read,
            batch=self,
            position=position,
        )

    def outcome_at_end(self, end: Outcome) -> list[Outcome]:
        """The outcome of each request, in their order."""
        return [self.outcomes.get(position, end) for position in range(len(self.requests))]
