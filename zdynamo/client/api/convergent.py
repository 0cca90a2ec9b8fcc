"""The operations of counter, set and map buckets, and the builders of their requests.

As in `operations.py`, the docstrings describe the client methods.
"""

from collections.abc import Iterable, Mapping

from zdynamo.client.api.linearizable import check_range
from zdynamo.client.api.validation import (
    UNSENT,
    Duration,
    check_bucket,
    check_field,
    check_key,
    copies_or_default,
    ttl_or_default,
)
from zdynamo.client.base import BaseClient
from zdynamo.client.engine.calls import Batch, Call, Submission
from zdynamo.client.engine.outcomes import Outcome, answer_of
from zdynamo.client.values import encode_value
from zdynamo.protocol.client import Modified, Modify
from zdynamo.protocol.cluster import DataType
from zdynamo.protocol.linearizable import INTEGER_MAX

PAIR = b"\x92"  # The header of a MessagePack array with two items.
NO_CHANGES = (PAIR + b"\x90\x90", PAIR + b"\x80\x90")  # Of a set and of a map. Nodes refuse them.

Member = str | bytes | int


def counter_add(
    self: BaseClient,
    key: str | bytes,
    amount: int = 1,
    *,
    bucket: str | None = None,
    id: str | bytes | None = None,
    ttl_ms: Duration | None = None,
    w: int | None = None,
    pw: int | None = None,
    deadline_ms: Duration | None = None,
) -> Call[int]:
    """Add to a counter. Concurrent increments all count.

    Args:
        key: The key, as str or bytes. A key without a value counts as 0.
        amount: The amount to add, which may be negative.
        bucket: The name of a counter bucket.
        id: A name for this increment. Increments with the same ID count once, until the counter is deleted or expires,
            so they are retried automatically and can be repeated. The last amount wins. A counter stores at most
            `limits.entries_max` IDs. Without an ID, an increment is never sent again if it may have been applied.
        ttl_ms: The time to live if this call creates the counter. Defaults to the bucket's TTL.
        w: The number of replicas that must acknowledge the write. Defaults to the bucket's setting.
        pw: In a sloppy bucket, the number of acknowledgements that must come from owners, not fallbacks.
        deadline_ms: The time limit for the call. Defaults to the client's.

    Returns:
        The total that the coordinating node knows. It is not unique: two calls can return the same total.

    Raises:
        OutcomeUnknown: The increment counts once or not at all. The same applies to `DeadlineExceeded`.
        WrongType: The bucket is not a counter bucket.
        Refused: The total would not fit in a signed 64-bit integer, or the counter has too many IDs.
        RequestError: The request failed. `Client` lists the subclasses.

    Example:
        client.counter_add("page:home", bucket="views")
    """
    bucket = self._bucket_or_default(bucket)
    request = make_counter_add(key, bucket, amount=amount, id=id, ttl_ms=ttl_ms, w=w, pw=pw)
    return Call(request, read=_total_of, deadline_ms=self._within_ms(deadline_ms))


def set_update(
    self: BaseClient,
    key: str | bytes,
    *,
    bucket: str | None = None,
    add: Iterable[Member] = (),
    remove: Iterable[Member] = (),
    ttl_ms: Duration | None = None,
    w: int | None = None,
    pw: int | None = None,
    deadline_ms: Duration | None = None,
) -> Submission[None]:
    """Add and remove members of a set in one update. If an add and a remove are concurrent, the add wins.

    An empty update does nothing, and sends no request.

    Args:
        key: The key, as str or bytes. An empty set has no value.
        bucket: The name of a set bucket.
        add: The members to add. Each is a str, bytes or an int.
        remove: The members to remove, which need not exist. A remove cancels only the adds that it reads.
        ttl_ms: The time to live of the added members. Defaults to the bucket's TTL.
        w: The number of replicas that must acknowledge the write. Defaults to the bucket's setting.
        pw: In a sloppy bucket, the acknowledgements required from owners. If set, a remove also reads from R owners.
        deadline_ms: The time limit for the call. Defaults to the client's.

    Raises:
        WrongType: The bucket is not a set bucket.
        Refused: The set or a member would exceed a size limit.
        RequestError: The request failed. `Client` lists the subclasses.
        TypeError: A member has another type, or `add` or `remove` is a single str or bytes.
        ValueError: The update adds and removes the same member.

    Example:
        client.set_update("cart:7", bucket="carts", add=["milk"], remove=["eggs"])
    """
    bucket = self._bucket_or_default(bucket)
    request = make_set_update(key, bucket, add=add, remove=remove, ttl_ms=ttl_ms, w=w, pw=pw)
    return _unless_empty(request, self._within_ms(deadline_ms))


def map_update(
    self: BaseClient,
    key: str | bytes,
    fields: Mapping[str, object] | None = None,
    *,
    bucket: str | None = None,
    remove: Iterable[str] = (),
    ttl_ms: Duration | None = None,
    w: int | None = None,
    pw: int | None = None,
    deadline_ms: Duration | None = None,
) -> Submission[None]:
    """Write and remove fields of a map in one update.

    Among concurrent writes of one field, the last wins. If a write and a remove are concurrent, the write wins. An
    empty update does nothing, and sends no request.

    Args:
        key: The key, as str or bytes. An empty map has no value.
        fields: The values to write, by field name. A value is bytes, str or plain data, and is replaced as a whole.
        bucket: The name of a map bucket.
        remove: The fields to remove, which need not exist.
        ttl_ms: The time to live of the written fields. Defaults to the bucket's TTL.
        w: The number of replicas that must acknowledge the write. Defaults to the bucket's setting.
        pw: In a sloppy bucket, the acknowledgements required from owners. If set, the update also reads from R owners.
        deadline_ms: The time limit for the call. Defaults to the client's.

    Raises:
        WrongType: The bucket is not a map bucket.
        Refused: The map or a field name would exceed a size limit.
        RequestError: The request failed. `Client` lists the subclasses.
        TypeError: A field name is not a str, a value cannot be encoded, or `remove` is a single str.
        ValueError: The update writes and removes the same field.

    Example:
        client.map_update("user:7", {"city": "Oslo"}, bucket="profiles", remove=["phone"])
    """
    bucket = self._bucket_or_default(bucket)
    request = make_map_update(key, bucket, fields=fields, remove=remove, ttl_ms=ttl_ms, w=w, pw=pw)
    return _unless_empty(request, self._within_ms(deadline_ms))


def make_counter_add(
    key: str | bytes,
    bucket: str,
    *,
    amount: int = 1,
    id: str | bytes | None = None,
    ttl_ms: Duration | None = None,
    w: int | None = None,
    pw: int | None = None,
) -> Modify:
    amount = check_range("amount", amount, -INTEGER_MAX - 1, INTEGER_MAX)
    return _modify(key, bucket, "counter", b"", amount, b"" if id is None else check_field("id", id), ttl_ms, w, pw)


def make_set_update(
    key: str | bytes,
    bucket: str,
    *,
    add: Iterable[Member] = (),
    remove: Iterable[Member] = (),
    ttl_ms: Duration | None = None,
    w: int | None = None,
    pw: int | None = None,
) -> Modify:
    changes = _encode_changes(_check_members("add", add), _check_members("remove", remove))
    return _modify(key, bucket, "set", changes, 0, b"", ttl_ms, w, pw)


def make_map_update(
    key: str | bytes,
    bucket: str,
    *,
    fields: Mapping[str, object] | None = None,
    remove: Iterable[str] = (),
    ttl_ms: Duration | None = None,
    w: int | None = None,
    pw: int | None = None,
) -> Modify:
    if not isinstance(fields, Mapping | None):
        raise TypeError(f"fields must be a dict of names and values, not {type(fields).__name__}")
    written, removed = dict(fields or {}), _check_list("remove", remove)
    for name in (*written, *removed):
        if not isinstance(name, str):
            raise TypeError(f"a field name must be a str, not {type(name).__name__}")
    return _modify(key, bucket, "map", _encode_changes(written, removed), 0, b"", ttl_ms, w, pw)


def _modify(
    key: str | bytes,
    bucket: str,
    kind: DataType,
    changes: bytes,
    amount: int,
    id: bytes,
    ttl_ms: Duration | None,
    w: int | None,
    pw: int | None,
) -> Modify:
    copies = copies_or_default("w", w)
    primary = copies_or_default("pw", pw)
    lifetime_ms = ttl_or_default(ttl_ms)
    named = check_bucket(bucket), check_key(key)
    return Modify(UNSENT, "", 0, *named, kind, changes, amount, id, 1, copies, primary, lifetime_ms)


def _check_list(argument: str, names: Iterable[Member]) -> list[Member]:
    if isinstance(names, str | bytes | bytearray | memoryview) or not isinstance(names, Iterable):
        raise TypeError(f"{argument} must be a list or another iterable, not a single {type(names).__name__}")
    return list(names)


def _check_members(argument: str, members: Iterable[Member]) -> list[Member]:
    checked = _check_list(argument, members)
    for member in checked:
        if not isinstance(member, Member) or isinstance(member, bool):
            raise TypeError(f"a member must be a str, bytes or an int, not {type(member).__name__}")
    return checked


def _encode_changes(written: list[Member] | dict[str, object], removed: list[Member]) -> bytes:
    names = set(removed)
    for name in written:
        if name in names:
            raise ValueError(f"the update both writes and removes {name!r}: do only one")
    return PAIR + encode_value(written)[1] + encode_value(removed)[1]


def _unless_empty(request: Modify, deadline_ms: int) -> Submission[None]:
    if request.value in NO_CHANGES:
        return Batch([], read=lambda _: None, deadline_ms=deadline_ms)
    return Call(request, read=_check_modified, deadline_ms=deadline_ms)


def _total_of(outcome: Outcome) -> int:
    return answer_of(outcome, Modified).total


def _check_modified(outcome: Outcome) -> None:
    answer_of(outcome, Modified)
