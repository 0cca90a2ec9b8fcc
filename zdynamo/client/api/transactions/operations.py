"""The operations that `transact` accepts, and its results."""

from collections.abc import Iterable
from typing import Any, Literal

from msgspec import Struct

from zdynamo.client.api.linearizable import (
    check_version,
    encode_appended,
    make_append,
    make_compare_and_delete,
    make_compare_and_set,
    make_expire,
    make_increment,
)
from zdynamo.client.api.validation import Duration
from zdynamo.client.base import BaseClient
from zdynamo.client.values import encode_value
from zdynamo.protocol.client import ANY_VERSION, Mutate
from zdynamo.protocol.transactions import KeyOperation

BucketOrHandle = str | BaseClient[Any, Any]


class Operation(Struct, frozen=True, kw_only=True):
    """The base class of the operations of `transact`, each of which concerns one key.

    Attributes:
        bucket: The name of a linearizable bucket, or a handle, whose type then applies. Defaults to that of the call.
        version: If passed, the transaction fails unless the key has this `Value.version`. If zero, the key must have
            no value.
    """

    bucket: BucketOrHandle | None = None
    version: int | None = ANY_VERSION


class Put(Operation, frozen=True):
    """Store a value. The TTL is chosen as for `Client.compare_and_set`."""

    key: str | bytes
    value: Any
    ttl_ms: Duration | None = None
    expires_ms: int | None = None
    keep_ttl: bool = False


class Delete(Operation, frozen=True):
    """Delete a key, if it has a value."""

    key: str | bytes


class Check(Operation, frozen=True):
    """Require that a key has a `version`, without changing it. That of a lock is its fencing token."""

    key: str | bytes


class Increment(Operation, frozen=True):
    """Add to an integer, like `Client.increment`. The transaction fails if the result is out of bounds."""

    key: str | bytes
    by: int = 1
    minimum: int | None = None
    maximum: int | None = None
    ttl_ms: Duration | None = None


class Append(Operation, frozen=True):
    """Append to text or bytes, like `Client.append`."""

    key: str | bytes
    data: str | bytes
    ttl_ms: Duration | None = None


class Expire(Operation, frozen=True):
    """Set, shorten or remove a key's TTL, like `Client.expire`."""

    key: str | bytes
    ttl_ms: Duration


class OperationResult(Struct, frozen=True):
    """The result of one operation of a transaction."""

    version: int  # The key's version afterwards, or 0 if it has no value.
    value: int  # The new number after `Increment`, the length after `Append`, and otherwise 1 if a value was affected.


class TransactionResults(list[OperationResult]):
    """The result of `transact`: a list with an `OperationResult` for each operation."""

    is_replay: bool  # True if an earlier call with the same idempotency key has committed, and these are its results.

    def __init__(self, results: Iterable[OperationResult], is_replay: bool = False) -> None:
        super().__init__(results)
        self.is_replay = is_replay


def handle_of(client: BaseClient, bucket: BucketOrHandle | None) -> tuple[str, BaseClient]:
    """Return the name of a bucket, and the handle whose type its values have. Raises: ValueError."""
    if not isinstance(bucket, BaseClient):
        return client._bucket_or_default(bucket), client
    if vars(bucket) is not vars(client):
        raise ValueError(f"the handle of bucket {bucket._bucket!r} belongs to another client: create it from this one")
    return bucket._bucket, bucket


def encode_operation(operation: Operation, client: BaseClient, default: BucketOrHandle | None) -> KeyOperation:
    """Validate an operation, and encode its value. Raises: TypeError, ValueError, InvalidArgument."""
    if not isinstance(operation, Operation):
        raise TypeError(f"an operation must be a zdynamo.Put, Delete or the like, not {type(operation).__name__}")
    bucket, handle = handle_of(client, default if operation.bucket is None else operation.bucket)
    match operation:
        case Put(key=key, value=value):
            stored = encode_value(value) if handle._type is None else handle._type.encode_value(key, value)
            return encode_put(operation, bucket, stored)
        case Delete():
            return _convert("delete", make_compare_and_delete(operation.key, bucket, version=0), operation)
        case Check(version=version) if version != ANY_VERSION:
            return _convert("check", make_compare_and_delete(operation.key, bucket, version=0), operation)
        case Increment(key=key, by=by, minimum=minimum, maximum=maximum, ttl_ms=ttl_ms):
            request = make_increment(key, bucket, by=by, ttl_ms=ttl_ms, minimum=minimum, maximum=maximum)
            return _convert("increment", request, operation)
        case Append(key=key, data=data, ttl_ms=ttl_ms):
            return _convert("append", make_append(key, encode_appended(data), bucket, ttl_ms=ttl_ms), operation)
        case Expire():
            return _convert("expire", make_expire(operation.key, bucket, ttl_ms=operation.ttl_ms), operation)
    raise TypeError(f"{type(operation).__name__} has nothing to do: pass the version to check, or 0 for an absent key")


def encode_put(put: Put, bucket: str, stored: tuple[str, bytes]) -> KeyOperation:
    """Validate a put whose value has been encoded as `stored`."""
    request = make_compare_and_set(
        put.key, stored, bucket, version=0, ttl_ms=put.ttl_ms, expires_ms=put.expires_ms, keep_ttl=put.keep_ttl
    )
    return _convert("put", request, put)


def _convert(
    kind: Literal["check", "put", "delete", "increment", "append", "expire"], request: Mutate, operation: Operation
) -> KeyOperation:
    """Return the operation that has the validated arguments of a single request, and its own condition."""
    version = ANY_VERSION if operation.version == ANY_VERSION else check_version(operation.version)
    return KeyOperation(
        request.bucket, request.key, kind, version, ANY_VERSION, request.value, request.content_type, request.by,
        request.minimum, request.maximum, request.ttl_ms, request.expires_ms,
    )  # fmt: skip
