"""The calls of one transaction or atomic read, which share a deadline.

An atomic read gets all its keys until two successive passes match. A key never returns to an earlier state, so all
values were then current between the passes. If writes keep changing the keys, a node holds them for a *locked read*.
That reports the *age* of the call, so that the time already spent counts towards its priority and its patience.
"""

from collections.abc import Callable, Sequence
from typing import Any, NoReturn

from zdynamo import errors
from zdynamo.client.api.steps import Pause, StepsTo
from zdynamo.client.api.validation import UNSENT
from zdynamo.client.engine.calls import Batch, Call
from zdynamo.client.engine.flow.control import margin_ms
from zdynamo.client.engine.outcomes import Outcome, answer_of, fail, raw_outcome
from zdynamo.protocol.client import (
    Absent,
    ClientRequest,
    DescribeCluster,
    Found,
    Get,
    OutcomeUnknown,
    Topology,
    Transacted,
    value_bytes_in,
)
from zdynamo.protocol.linearizable import version_in
from zdynamo.protocol.transactions import (
    LOCKED_READ_BYTES_MAX,
    TRANSACTION_BYTES_MAX,
    TRANSACTION_KEYS_MAX,
    TRANSACTION_LEVEL,
    KeyOperation,
    Transact,
    TransactionFailed,
)

PASSES_MAX = 3  # Of an atomic read, before it holds its keys.
NOT_FINALIZED = "transactions need feature level 7: upgrade all nodes to 0.14, and run zdynamo upgrade finalize"

Key = tuple[str, bytes]  # A bucket, and a key in it.
State = Found | Absent


class TransactionCalls:
    """Yields the calls of one transaction or atomic read. Every method raises RequestError if a call fails."""

    def __init__(
        self,
        bucket: str,
        *,
        deadline_ms: int,
        now_ms: Callable[[], int],
        known_topology: Callable[[], Topology | None],
        token: bytes = b"",
    ) -> None:
        """Start the deadline. `bucket` is the scope of idempotency keys, and `token` that of a gateway's caller."""
        self._bucket = bucket
        self._deadline_ms = deadline_ms
        self.now_ms = now_ms
        self._began_ms = now_ms()
        self._known_topology = known_topology
        self._token = token
        self._sizes: dict[Key, int] = {}  # Of the values that gets have returned.

    def send(
        self, operations: Sequence[KeyOperation], *, skips_queue: bool = False, **fields: Any
    ) -> StepsTo[Transacted | TransactionFailed | Absent]:
        """Send a `Transact` with these operations and further fields. Only one without operations can be `Absent`."""
        request = Transact(UNSENT, "", 0, self._bucket, tuple(operations), token=self._token, **fields)
        check_keys([(each.bucket, each.key) for each in operations])
        if (size := request.size) > TRANSACTION_BYTES_MAX:
            raise errors.InvalidArgument(
                f"the transaction has {size} bytes of keys and values: use at most {TRANSACTION_BYTES_MAX}, "
                "or store large values beforehand under new keys, and refer to those"
            )
        yield from self._require_level()
        outcome = yield self._call(request, skips_queue=skips_queue, value_bytes=size)
        if isinstance(outcome, Transacted | TransactionFailed | Absent):
            return outcome
        _fail(request, outcome)

    def get(self, keys: Sequence[Key]) -> StepsTo[list[State]]:
        """Get each key once. The states may be from different moments."""
        yield from self._require_level()
        gets: list[ClientRequest] = [Get(UNSENT, "", 0, *key, token=self._token) for key in keys]
        if len(gets) == 1:
            outcomes = [(yield self._call(gets[0]))]
        else:
            outcomes = yield Batch(gets, read=raw_outcome, deadline_ms=self._left_ms())
        states = list(map(_state_of, keys, outcomes))
        self._sizes |= {
            key: value_bytes_in([each]) for key, each in zip(keys, states, strict=True) if type(each) is Found
        }
        return states

    def read_atomically(self, keys: Sequence[Key]) -> StepsTo[list[State]]:
        """Return the states that the keys had at one moment during the call."""
        check_keys(keys)
        states = yield from self.get(keys)
        if len(keys) < 2:
            return states
        for _ in range(PASSES_MAX - 1):
            earlier, states = states, (yield from self.get(keys))
            if all(map(is_unchanged, earlier, states)):
                return states
        return list((yield from self.read_locked(keys)).values)

    def read_locked(self, keys: Sequence[Key], **fields: Any) -> StepsTo[Transacted]:
        """Read keys that a node holds meanwhile. `fields` are those of `send`."""
        if (size := sum(self._sizes.get(key, 0) for key in keys)) > LOCKED_READ_BYTES_MAX:  # A Hold rewrites its value.
            raise errors.InvalidArgument(
                f"the keys keep changing, and their values have {size} bytes: "
                f"read at most {LOCKED_READ_BYTES_MAX} at once"
            )
        gets = [KeyOperation(*key, "get") for key in keys]
        fields = {"skips_queue": True, "age_ms": self.now_ms() - self._began_ms, **fields}
        return answer_of((yield from self.send(gets, **fields)), Transacted)

    def pause(self, for_ms: int) -> Pause:
        return Pause(min(for_ms, self._left_ms()))

    def _require_level(self) -> StepsTo[None]:
        """Refuse a cluster without transactions. A node of the previous release could not even decode the request."""
        topology = self._known_topology()
        if topology is None or topology.level.active < TRANSACTION_LEVEL:  # It may just have been finalized.
            topology = answer_of((yield self._call(DescribeCluster(UNSENT, "", self._token))), Topology)
            if topology.level.active < TRANSACTION_LEVEL:
                raise errors.Refused(NOT_FINALIZED)

    def _call(self, request: ClientRequest, **options: Any) -> Call[Any]:
        return Call(request, read=raw_outcome, deadline_ms=self._left_ms(), **options)

    def _left_ms(self) -> int:
        left_ms = self._began_ms + self._deadline_ms - self.now_ms()
        if left_ms <= margin_ms(self._deadline_ms):
            raise errors.DeadlineExceeded(
                f"the transaction did not finish within {self._deadline_ms} ms, and nothing was written: "
                "retry it, or increase the deadline",
                may_be_applied=False,
            )
        return left_ms


def check_count(keys: int) -> None:
    if keys > TRANSACTION_KEYS_MAX:
        raise errors.InvalidArgument(
            f"the transaction has more than {TRANSACTION_KEYS_MAX} keys: divide it into several transactions"
        )


def check_keys(keys: Sequence[Key]) -> None:
    """Raise InvalidArgument unless the keys fit in one transaction, and each occurs once."""
    check_count(len(keys))
    seen: set[Key] = set()
    for key in keys:
        if key in seen:
            raise errors.InvalidArgument(f"{describe(key)} occurs twice: combine its operations into one")
        seen.add(key)


def describe(key: Key) -> str:
    bucket, name = key
    return f"key {name.decode(errors='backslashreplace')!r:.200} of bucket {bucket!r}"


def is_unchanged(earlier: State, later: State) -> bool:
    """Return True if a key cannot have changed between two gets. An absent key may have been created and reaped."""
    if type(earlier) is Absent and type(later) is Absent:
        return earlier.revision == later.revision and earlier.reaping_round == later.reaping_round >= 0
    return earlier.context == later.context and earlier.revision == later.revision


def _state_of(key: Key, outcome: Outcome) -> State:
    if not isinstance(outcome, State):
        fail(outcome)
    if version_in(outcome.context) is None:
        raise errors.Refused(
            f"transactions need linearizable buckets, and {key[0]!r} is not one: create a bucket with "
            'consistency="linearizable"'
        )
    return outcome


def _fail(request: Transact, outcome: Outcome) -> NoReturn:
    if type(outcome) is not OutcomeUnknown:
        fail(outcome)
    cause = f" ({outcome.reason})" if outcome.reason else ""
    remedy = "repeat it with the same idempotency key" if request.idempotency_key else "read before retrying"
    reason = f"the transaction may or may not have committed{cause}; {remedy}"
    raise errors.OutcomeUnknown(outcome.needed, outcome.got, reason=reason)
