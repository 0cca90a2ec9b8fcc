"""`transact`, and the arguments of `run_transaction` and of an atomic `get_many`.

As in `api/operations.py`, the docstring of `transact` describes the client method.
"""

from collections.abc import Iterable, Sequence
from itertools import islice, starmap
from typing import Any, TypeVar

from zdynamo import errors
from zdynamo.client.api.linearizable import check_range, describe_bounds
from zdynamo.client.api.steps import StepsTo
from zdynamo.client.api.transactions.calls import Key, TransactionCalls, check_count, describe
from zdynamo.client.api.transactions.operations import (
    BucketOrHandle,
    Operation,
    OperationResult,
    TransactionResults,
    encode_operation,
    handle_of,
)
from zdynamo.client.api.transactions.runs import Runs
from zdynamo.client.api.validation import Duration, check_bucket, check_duration, check_key
from zdynamo.client.base import BaseClient
from zdynamo.client.engine.outcomes import answer_of
from zdynamo.client.values import Value, value_of_key
from zdynamo.protocol.client import ANY_VERSION, TTL_MS_MAX, Transacted
from zdynamo.protocol.transactions import (
    IDEMPOTENCY_KEY_BYTES_MAX,
    RETENTION_MS,
    TRANSACTION_KEYS_MAX,
    KeyOperation,
    TransactionFailed,
)

# A key, or a pair of a bucket and a key. With a narrower bound, mypy would reject a list that has both.
A = TypeVar("A", bound=Sequence[object])


def transact(
    self: BaseClient,
    operations: Iterable[Operation],
    *,
    bucket: str | None = None,
    idempotency_key: str | bytes | None = None,
    retention_ms: Duration | None = None,
    deadline_ms: Duration | None = None,
) -> StepsTo[TransactionResults]:
    """Apply several operations atomically: all take effect at one moment, or none does.

    The keys can be in any linearizable buckets. A transaction has up to 1,250 different keys, and 4 MiB of keys and
    values. If other transactions hold its keys, it waits for them, until the deadline.

    Args:
        operations: Instances of `Put`, `Delete`, `Increment`, `Append`, `Expire` and `Check`.
        bucket: The bucket of the operations that name none. Defaults to the client's.
        idempotency_key: Makes it safe to repeat the call, from any process. A repetition changes nothing, and returns
            the first call's results or raises its `ConditionFailed` or `WrongType`. Each `bucket` and each token
            name has its own idempotency keys.
        retention_ms: How long the idempotency key is kept, and at least one minute. Defaults to ten minutes.
        deadline_ms: The time limit for the call. Defaults to the client's.

    Returns:
        A list with the result of each operation. Its `is_replay` is true if an earlier call has committed.

    Raises:
        ConditionFailed: A version or a bound was not met, so nothing was written. `index`, `bucket` and `key` name
            the operation.
        WrongType: An `Increment` or `Append` does not suit its value. The error has the same attributes.
        IdempotencyKeyReused: An earlier call has used the idempotency key for other operations.
        Refused: A bucket is not linearizable, a limit is exceeded, or the cluster's upgrade is not finalized.
        RequestError: The request failed. If its `may_be_applied` is true, repeat the call with its idempotency key
            until it returns, or raises `ConditionFailed` or `WrongType`. No other error settles the first call.
        TypeError: An argument or a value has the wrong type. Nothing is sent.

    Example:
        client.transact(
            [zdynamo.Increment("stock:42", -1, minimum=0), zdynamo.Put("order:17", "tea", version=0)],
            bucket="shop",
            idempotency_key="order-17",
        )
    """
    calls = calls_of(self, bucket, deadline_ms)
    key, kept_ms = _check_idempotency(idempotency_key, retention_ms)
    if callable(operations):
        raise TypeError("operations must be a list, not a function: pass a function to run_transaction")
    given = _list_of("operations", operations)
    if not given:
        raise errors.InvalidArgument("the transaction has no operations: pass at least one")
    encoded = [encode_operation(each, self, bucket) for each in given]
    response = yield from calls.send(encoded, idempotency_key=key, retention_ms=kept_ms)
    if type(response) is TransactionFailed:
        raise failure_error(response, encoded[response.index], given[response.index].key)
    committed = answer_of(response, Transacted)
    results = committed.results or [(each.version, int(each.version > 0)) for each in encoded]  # Only checks.
    return TransactionResults(starmap(OperationResult, results), committed.is_replay)


def runs_of(
    client: BaseClient,
    bucket: str | None,
    idempotency_key: str | bytes | None,
    retention_ms: Duration | None,
    deadline_ms: Duration | None,
) -> Runs:
    """Validate the arguments of `run_transaction`, and start its deadline."""
    calls = calls_of(client, bucket, deadline_ms)
    return Runs(calls, *_check_idempotency(idempotency_key, retention_ms), client._busy_keys)


def get_atomically(
    client: BaseClient, keys: Iterable[A], bucket: str | None, deadline_ms: Duration | None
) -> StepsTo[dict[A, Value]]:
    """Return the values that the keys had at one moment."""
    calls = calls_of(client, bucket, deadline_ms)
    located = locate_keys(client, keys, bucket)
    unique = list(dict.fromkeys(key for key, _ in located.values()))
    states = dict(zip(unique, (yield from calls.read_atomically(unique)), strict=True))
    return {
        given: (value_of_key if handle._type is None else handle._type.value_of)(key[1], states[key], None)
        for given, (key, handle) in located.items()
    }


def locate_keys(
    client: BaseClient, keys: Iterable[A], default: BucketOrHandle | None
) -> dict[A, tuple[Key, BaseClient]]:
    """Validate keys, and return each with its bucket and the handle whose type its value has."""
    located: dict[A, tuple[Key, BaseClient]] = {}
    for given in _list_of("keys", keys):
        pair: Any = given if isinstance(given, tuple) and len(given) == 2 else (default, given)
        place, key = pair
        bucket, handle = handle_of(client, place)
        located[given] = (check_bucket(bucket), check_key(key)), handle
    return located


def failure_error(failure: TransactionFailed, operation: KeyOperation, key: str | bytes) -> errors.RequestError:
    """Return the error for the operation that has failed. `key` is that operation's key as the caller gave it."""
    subject = f"operation {failure.index} ({operation.operation} of {describe((operation.bucket, operation.key))})"
    earlier = " in an earlier call with this idempotency key" if failure.is_replay else ""
    reason = f"{subject} failed{earlier}, so nothing was written: {failure.reason or _unmet(failure, operation)}"
    error = (
        errors.WrongType(reason)
        if failure.reason
        else errors.ConditionFailed(b"", version=failure.version, reason=reason)
    )
    error.index = failure.index
    error.bucket = operation.bucket
    error.key = key
    return error


def _unmet(failure: TransactionFailed, operation: KeyOperation) -> str:
    if operation.version not in (ANY_VERSION, failure.version):
        found = f"has version {failure.version}" if failure.version else "has no value"
        expected = f"have version {operation.version}" if operation.version else "be absent"
        return f"the key {found}, but must {expected}"
    if operation.operation == "increment":
        return describe_bounds(operation)
    return "the key has no value whose TTL could be kept"


def calls_of(client: BaseClient, bucket: str | None, deadline_ms: Duration | None) -> TransactionCalls:
    return TransactionCalls(
        check_bucket(client._bucket_or_default(bucket)),
        deadline_ms=client._within_ms(deadline_ms),
        now_ms=client._now_ms,
        known_topology=client._known_topology,
    )


def _check_idempotency(key: str | bytes | None, retention_ms: Duration | None) -> tuple[bytes, int]:
    if key is None:
        if retention_ms is not None:
            raise ValueError("retention_ms applies to an idempotency key: pass idempotency_key too, or omit it")
        return b"", RETENTION_MS
    encoded = check_key(key, name="idempotency key")
    if len(encoded) > IDEMPOTENCY_KEY_BYTES_MAX:
        raise errors.InvalidArgument(
            f"the idempotency key has {len(encoded)} bytes: use at most {IDEMPOTENCY_KEY_BYTES_MAX}"
        )
    kept_ms = RETENTION_MS if retention_ms is None else check_duration("retention_ms", retention_ms)
    return encoded, check_range("retention_ms", kept_ms, 1, TTL_MS_MAX)


def _list_of(name: str, items: Iterable[Any]) -> Sequence[Any]:
    """Return the items of a transaction, without consuming much more than fit in one."""
    if isinstance(items, str | bytes | Operation):
        raise TypeError(f"{name} must be a list, not a single {type(items).__name__}")
    listed = list(islice(items, TRANSACTION_KEYS_MAX + 1))
    check_count(len(listed))
    return listed
