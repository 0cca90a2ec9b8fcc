"""The key operations that need a linearizable bucket, and the builders of their requests.

As in `operations.py`, the docstrings describe the client methods.
"""

from functools import partial

from msgspec.structs import replace

from zdynamo.client.api.locking.holders import LockHolder, holder_of
from zdynamo.client.api.validation import (
    UNSENT,
    Duration,
    check_bucket,
    check_int,
    check_key,
    check_not_seconds,
    check_ttl,
    kept_ttl,
    make_get,
    ttl_or_default,
)
from zdynamo.client.base import BaseClient
from zdynamo.client.engine.calls import Call
from zdynamo.client.engine.outcomes import Outcome, answer_of
from zdynamo.client.values import N, V, encode_value
from zdynamo.errors import ConditionFailed, InvalidArgument
from zdynamo.protocol.client import KeyOperation, Mutate, Mutated
from zdynamo.protocol.linearizable import INTEGER_MAX

EXPIRES_MS_MAX = 253_402_300_799_999  # The end of the year 9999, which is the limit of `Value.expires_at`.


def compare_and_set(
    self: BaseClient[V, N],
    key: str | bytes,
    value: V,
    *,
    version: int | None,
    bucket: str | None = None,
    ttl_ms: Duration | None = None,
    expires_ms: int | None = None,
    keep_ttl: bool = False,
    deadline_ms: Duration | None = None,
) -> Call[int]:
    """Atomically store a value if the key has the expected version.

    Args:
        key: The key, as str or bytes.
        value: Bytes, str or plain data, or an instance of the handle's type.
        version: The expected `Value.version`. If zero, the key must have no value.
        bucket: The name of a linearizable bucket.
        ttl_ms: The time to live. If the int 0, the value never expires. Defaults to the bucket's TTL.
        expires_ms: The Unix time in milliseconds at which the value expires, in place of `ttl_ms`. If 0, the value
            never expires. A time in seconds is refused.
        keep_ttl: Keep the expiry time of the current value.
        deadline_ms: The time limit for the call. Defaults to the client's.

    Returns:
        The new version. The versions of a key increase, but are not consecutive.

    Raises:
        ConditionFailed: The key has another version, which the error carries as `version`.
        Refused: The bucket is not linearizable.
        RequestError: The request failed. `Client` lists the subclasses.
        ValueError: More than one of `ttl_ms`, `expires_ms` and `keep_ttl` was passed.

    Example:
        stock = client.get("stock", bucket="shop")
        client.compare_and_set("stock", stock.value - 1, version=stock.version, bucket="shop")
    """
    bucket = self._bucket_or_default(bucket)
    stored = encode_value(value) if self._type is None else self._type.encode_value(key, value)
    request = make_compare_and_set(
        key, stored, bucket, version=version, ttl_ms=ttl_ms, expires_ms=expires_ms, keep_ttl=keep_ttl
    )
    return Call(request, read=_version_of, deadline_ms=self._within_ms(deadline_ms))


def compare_and_delete(
    self: BaseClient,
    key: str | bytes,
    *,
    version: int | None,
    bucket: str | None = None,
    deadline_ms: Duration | None = None,
) -> Call[None]:
    """Atomically delete a key if it has the expected version.

    Args:
        key: The key, as str or bytes.
        version: The expected `Value.version`.
        bucket: The name of a linearizable bucket.
        deadline_ms: The time limit for the call. Defaults to the client's.

    Raises:
        ConditionFailed: The key has another version, which the error carries as `version`.
        Refused: The bucket is not linearizable.
        RequestError: The request failed. `Client` lists the subclasses.

    Example:
        job = client.get("job:7", bucket="jobs")
        client.compare_and_delete("job:7", version=job.version, bucket="jobs")
    """
    bucket = self._bucket_or_default(bucket)
    request = make_compare_and_delete(key, bucket, version=version)
    return Call(request, read=_check_mutated, deadline_ms=self._within_ms(deadline_ms))


def increment(
    self: BaseClient,
    key: str | bytes,
    by: int = 1,
    *,
    bucket: str | None = None,
    minimum: int | None = None,
    maximum: int | None = None,
    ttl_ms: Duration | None = None,
    deadline_ms: Duration | None = None,
) -> Call[int]:
    """Atomically add to an integer. A key without a value counts as 0.

    Args:
        key: The key, as str or bytes. Its value is an int, or a decimal integer as str or bytes, and keeps that type.
        by: The amount to add, which may be negative.
        bucket: The name of a linearizable bucket.
        minimum: The lowest result to accept.
        maximum: The highest result to accept.
        ttl_ms: The time to live if this call creates the key. Defaults to the bucket's TTL.
        deadline_ms: The time limit for the call. Defaults to the client's.

    Returns:
        The new value.

    Raises:
        ConditionFailed: The result would be below `minimum` or above `maximum`. The value is unchanged.
        WrongType: The value is not an integer, or the result does not fit in a signed 64-bit integer.
        Refused: The bucket is not linearizable.
        RequestError: The request failed. `Client` lists the subclasses.

    Example:
        number = client.increment("invoices", bucket="counters")
        left = client.increment("stock:tea", -1, bucket="counters", minimum=0)
    """
    bucket = self._bucket_or_default(bucket)
    request = make_increment(key, bucket, by=by, ttl_ms=ttl_ms, minimum=minimum, maximum=maximum)
    return Call(request, read=lambda each: mutated_by(request, each).result, deadline_ms=self._within_ms(deadline_ms))


def append(
    self: BaseClient,
    key: str | bytes,
    data: str | bytes,
    *,
    bucket: str | None = None,
    ttl_ms: Duration | None = None,
    deadline_ms: Duration | None = None,
) -> Call[int]:
    """Atomically append to a value, or create the key if it has no value.

    Args:
        key: The key, as str or bytes.
        data: The text or bytes to append.
        bucket: The name of a linearizable bucket.
        ttl_ms: The time to live if this call creates the key. Defaults to the bucket's TTL.
        deadline_ms: The time limit for the call. Defaults to the client's.

    Returns:
        The new length of the value, in bytes.

    Raises:
        WrongType: The value is not text or bytes, or the result would exceed the size limit (at most 8 MiB).
        Refused: The bucket is not linearizable.
        RequestError: The request failed. `Client` lists the subclasses.

    Example:
        client.append("order:7", "shipped;", bucket="events")
    """
    bucket = self._bucket_or_default(bucket)
    request = make_append(key, encode_appended(data), bucket, ttl_ms=ttl_ms)
    return Call(request, read=_result_of, deadline_ms=self._within_ms(deadline_ms))


def lock_holder(
    self: BaseClient, key: str | bytes, *, bucket: str | None = None, deadline_ms: Duration | None = None
) -> Call[LockHolder | None]:
    """Report who holds a lock.

    Args:
        key: The name of the lock, as str or bytes.
        bucket: The name of a linearizable bucket.
        deadline_ms: The time limit for the call. Defaults to the client's.

    Returns:
        A `LockHolder`, or None if the lock is free.

    Raises:
        Refused: The bucket is not linearizable.
        RequestError: The request failed. `Client` lists the subclasses.

    Example:
        if holder := client.lock_holder("report", bucket="locks"):
            print(holder.owner, holder.expires_at)
    """
    request = make_get(key, self._bucket_or_default(bucket))
    return Call(request, read=partial(holder_of, request.bucket), deadline_ms=self._within_ms(deadline_ms))


def make_compare_and_set(
    key: str | bytes,
    stored: tuple[str, bytes],
    bucket: str,
    *,
    version: int | None,
    ttl_ms: Duration | None = None,
    expires_ms: int | None = None,
    keep_ttl: bool = False,
) -> Mutate:
    """Build a conditional put from `stored`, the result of `encode_value`. Raises: ValueError for two expiry times."""
    if expires_ms is not None:
        if ttl_ms is not None:
            raise ValueError("ttl_ms and expires_ms are mutually exclusive: pass only one")
        expires_ms = check_not_seconds(check_range("expires_ms", expires_ms, 0, EXPIRES_MS_MAX))
    lifetime_ms = 0 if expires_ms == 0 else ttl_or_default(ttl_ms)
    if keep_ttl:
        lifetime_ms = kept_ttl(ttl_ms if expires_ms is None else expires_ms)
    return Mutate(
        *_addressed(key, bucket),
        "put",
        version=check_version(version),
        content_type=stored[0],
        value=stored[1],
        ttl_ms=lifetime_ms,
        expires_ms=expires_ms or 0,
    )


def make_compare_and_delete(key: str | bytes, bucket: str, *, version: int | None) -> Mutate:
    return Mutate(*_addressed(key, bucket), "delete", version=check_version(version))


def make_increment(
    key: str | bytes,
    bucket: str,
    *,
    by: int = 1,
    ttl_ms: Duration | None = None,
    minimum: int | None = None,
    maximum: int | None = None,
) -> Mutate:
    lowest = -INTEGER_MAX - 1
    by = check_range("by", by, lowest, INTEGER_MAX)
    request = Mutate(*_addressed(key, bucket), "increment", by=by, ttl_ms=ttl_or_default(ttl_ms))
    if minimum is None and maximum is None:
        return request
    if minimum is not None:
        minimum = check_range("minimum", minimum, lowest, INTEGER_MAX)
    if maximum is not None:
        maximum = check_range("maximum", maximum, lowest, INTEGER_MAX)
    if minimum is not None and maximum is not None and minimum > maximum:
        raise InvalidArgument(f"the minimum of {minimum} is above the maximum of {maximum}: swap them, or omit one")
    return replace(request, operation="bounded_increment", minimum=minimum, maximum=maximum)


def make_expire(key: str | bytes, bucket: str, *, ttl_ms: Duration) -> Mutate:
    return Mutate(*_addressed(key, bucket), "expire", ttl_ms=check_ttl(ttl_ms))


def encode_appended(data: str | bytes) -> tuple[str, bytes]:
    if not isinstance(data, str | bytes | bytearray | memoryview):
        raise TypeError(f"the data to append must be str or bytes, not {type(data).__name__}")
    return encode_value(data)


def make_append(key: str | bytes, stored: tuple[str, bytes], bucket: str, *, ttl_ms: Duration | None = None) -> Mutate:
    content_type, value = stored
    lifetime_ms = ttl_or_default(ttl_ms)
    return Mutate(*_addressed(key, bucket), "append", value=value, content_type=content_type, ttl_ms=lifetime_ms)


def mutated_by(request: Mutate, outcome: Outcome) -> Mutated:
    """Return the response to an increment or append. Raises: RequestError; ConditionFailed, which names the bounds."""
    try:
        return answer_of(outcome, Mutated)
    except ConditionFailed as error:
        error.args = (f"{describe_bounds(request)}, so nothing was written",)
        raise


def describe_bounds(increment: Mutate | KeyOperation) -> str:
    """Return why an increment has failed its condition."""
    bounds = ("below the minimum", increment.minimum), ("above the maximum", increment.maximum)
    beyond = " or ".join(f"{name} of {bound}" for name, bound in bounds if bound is not None)
    return f"adding {increment.by} would take the value {beyond}"


def check_range(name: str, number: int, lowest: int, highest: int) -> int:
    number = check_int(name, number)
    if not lowest <= number <= highest:
        raise InvalidArgument(f"{name} is {number}: use {lowest} to {highest}")
    return number


def check_version(version: int | None) -> int:
    if version is None:
        raise TypeError("version is None, as in an eventually consistent bucket: this call needs a linearizable bucket")
    return check_range("version", version, 0, INTEGER_MAX)


def _addressed(key: str | bytes, bucket: str) -> tuple[bytes, str, int, str, bytes]:
    """Return the fields that precede the operation in a `Mutate`."""
    return UNSENT, "", 0, check_bucket(bucket), check_key(key)


def _version_of(outcome: Outcome) -> int:
    return answer_of(outcome, Mutated).version


def _result_of(outcome: Outcome) -> int:
    return answer_of(outcome, Mutated).result


def _check_mutated(outcome: Outcome) -> None:
    answer_of(outcome, Mutated)
