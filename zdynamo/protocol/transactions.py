"""The client request for a transaction across keys, and its failures. `client.py` re-exports them."""

from typing import Literal, final

from msgspec import Struct

from zdynamo.protocol.admin import RequestId
from zdynamo.protocol.linearizable import ANY_VERSION

TRANSACTION_LEVEL = 7  # The feature level from which nodes serve transactions.
# Each key counts towards `limits.requests_max`, whose default must also fit other requests and repeated steps.
TRANSACTION_KEYS_MAX = 1_250
TRANSACTION_BYTES_MAX = 4 * 2**20  # Of the keys, content types and new values of all operations.
LOCKED_READ_BYTES_MAX = 32 * 2**20  # Of the values that it returns. Half of `limits.in_flight_bytes_max` also applies.
IDEMPOTENCY_KEY_BYTES_MAX = 1_024
MEMO_BYTES_MAX = 64 * 2**10
RETENTION_MS = 600_000  # How long an idempotency key is kept by default.
TICKET_BYTES = 16
READS = ("get", "check")  # The operations that change nothing.


@final
class KeyOperation(Struct, array_like=True, frozen=True, gc=False):
    """One operation of a transaction. The fields are those of `Mutate`, and `check` only tests its condition."""

    bucket: str
    key: bytes
    operation: Literal["get", "check", "put", "delete", "increment", "append", "expire"]
    version: int = ANY_VERSION
    revision: int = ANY_VERSION
    value: bytes = b""
    content_type: str = ""
    by: int = 0
    minimum: int | None = None  # for `increment`
    maximum: int | None = None
    ttl_ms: int = -1
    expires_ms: int = 0
    is_lock: bool = False


@final
class Transact(Struct, array_like=True, tag=36, frozen=True):
    """Run operations on different keys of linearizable buckets atomically and at most once. Needs feature level 7.

    A transaction of only `get` and `check` operations, without an idempotency key, is a *locked read*, which stores no
    outcome. No other transaction may contain a `get`. Without operations, the request returns the outcome that is
    stored under its idempotency key, or else `Absent`.
    """

    request: RequestId  # identical in every attempt
    cluster: str
    deadline_ms: int
    bucket: str  # the scope of the idempotency key; any bucket name
    operations: tuple[KeyOperation, ...]  # at most 1,250, with 4 MiB of keys and values
    issued_ms: int = 0  # as in `Mutate`
    attempt: int = 1
    idempotency_key: bytes = b""  # a later request with this key returns the first outcome, and changes nothing
    retention_ms: int = RETENTION_MS  # how long that key is kept; at least 60,000 applies
    may_rerun: bool = False  # a repetition may have other operations, and a failure leaves the idempotency key unused
    memo: bytes = b""  # at most 64 KiB, which every repetition of a commit returns
    ticket: bytes = b""  # from an earlier response, to keep its priority and to replace its reservations
    reserves: bool = False  # a locked read keeps its keys for its ticket, but need not see one moment
    age_ms: int = 0  # of the call by now; it backdates a new ticket, and others wait twice as long, from 0.5 to 4 s
    known_layout: int = 0  # as in `Put`, but unchanged while an earlier attempt may have committed
    trace: bytes = b""  # as in `Get`
    token: bytes = b""
    token_name: str = ""  # the node replaces it, because each token name has its own idempotency keys
    unreserved: tuple[str, ...] = ()  # the node replaces it with the buckets that the token may not write or reserve

    @property
    def size(self) -> int:
        """The bytes that count against `TRANSACTION_BYTES_MAX`."""
        return sum(len(each.key) + len(each.content_type) + len(each.value) for each in self.operations)

    @property
    def is_locked_read(self) -> bool:
        return not self.idempotency_key and all(each.operation in READS for each in self.operations)


class TransactionFailed(Struct, array_like=True, tag=42, frozen=True):
    """One operation has failed, so no attempt of the transaction changes any key."""

    request: RequestId
    index: int  # of that operation
    version: int  # of its key at that time, or 0 if the key was absent
    reason: str = ""  # as in `WrongType`, or empty if the condition has failed
    is_replay: bool = False  # this is the outcome of an earlier request with the same idempotency key
    ticket: bytes = b""  # as in `Transacted`


class IdempotencyKeyReused(Struct, array_like=True, tag=43, frozen=True):
    """The idempotency key belongs to a transaction with other operations. Only that one may have taken effect."""

    request: RequestId
    reason: str
