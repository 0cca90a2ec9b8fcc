"""Ordered reads of the keys and values of one group."""

from functools import partial
from typing import Any, Generic, NamedTuple, Never, TypeVar, overload

from msgspec.structs import replace

from zdynamo.client.api.linearizable import check_range
from zdynamo.client.api.listing import PAGE_KEYS, STUCK
from zdynamo.client.api.resolvers import BucketResolver
from zdynamo.client.api.steps import StepsTo
from zdynamo.client.api.validation import UNSENT, Duration, check_bucket, check_key, copies_or_default
from zdynamo.client.base import BaseClient
from zdynamo.client.engine.calls import Call
from zdynamo.client.engine.outcomes import answer_of
from zdynamo.client.values import N, Resolver, V, Value, value_of_key
from zdynamo.errors import InvalidArgument, Malformed, MalformedRange
from zdynamo.protocol.client import GROUP, NO_GROUP, Found, KeysListed, ListKeys
from zdynamo.protocol.keyspace import GROUP_END, group_of

RANGE_BYTES = 16 * 2**20  # A range requests no further page once its values exceed this size.

D = TypeVar("D")


class Range(dict[bytes, Value[V, N]], Generic[V, N]):
    """The result of `range`: a dict of keys in the requested order, each with the `Value` that a get returns."""

    cursor: bytes | None = None  # The last key, which `after` accepts. None at the end of the range.

    def __getitem__(self, key: str | bytes) -> Value[V, N]:
        return super().__getitem__(_as_stored(key))

    def __contains__(self, key: object) -> bool:
        return super().__contains__(_as_stored(key))

    @overload
    def get(self, key: str | bytes, default: None = None, /) -> Value[V, N] | None: ...
    @overload
    def get(self, key: str | bytes, default: D, /) -> Value[V, N] | D: ...
    def get(self, key: str | bytes, default: Any = None, /) -> Any:
        """Return the `Value` of a key, or `default`. Like `[]` and `in`, this accepts the key as text or bytes."""
        return super().get(_as_stored(key), default)


def _as_stored(key: Any) -> Any:
    """Encode a text key. Unlike `check_key`, accept an invalid key, which a lookup reports as absent."""
    return key.encode(errors="surrogatepass") if isinstance(key, str) else key


class EncodedRange(NamedTuple):
    """A `Range` whose values have not been decoded."""

    found: dict[bytes, Found]
    cursor: bytes | None


def range(
    self: BaseClient[V, N],
    prefix: str | bytes,
    *,
    limit: int,
    start: str | bytes | None = None,
    end: str | bytes | None = None,
    after: str | bytes | None = None,
    reverse: bool = False,
    bucket: str | None = None,
    r: int | None = None,
    resolver: Resolver[V] | None = None,
    deadline_ms: Duration | None = None,
) -> StepsTo[Range[V, Never]]:
    """Read the keys of one group in byte order, with their values. The result is not a snapshot.

    Args:
        prefix: Read only keys that start with this prefix, which must include the slash that ends the group.
        limit: The maximum number of keys, from 1 to 1,000.
        start: The lowest key to include, in either direction.
        end: Include only lower keys, in either direction.
        after: Continue after this key in the direction of the range. Pass the `.cursor` of the previous result.
        reverse: If True, begin with the highest key.
        bucket: The name of a grouped bucket. Defaults to the client's.
        r: The number of owners that must respond. Defaults to the bucket's setting.
        resolver: A function that merges a list of siblings. Defaults to the bucket's merge function.
        deadline_ms: The time limit for each request. Many keys, deleted keys and large values need several requests.

    Returns:
        A `Range`. It has fewer than `limit` keys only at the end, or if its values exceed 16 MiB.

    Raises:
        InvalidArgument: The prefix has no slash, or a bound is outside the group.
        Refused: The bucket is not grouped.
        RequestError: The request failed. `Client` lists the subclasses.
        MalformedRange: A stored value cannot be decoded, or does not fit the handle's type. The message names its key,
            and `.page` has the other keys and the cursor.

    Example:
        latest = client.range("user:7/", bucket="orders", reverse=True, limit=20)
    """
    bucket = self._bucket_or_default(bucket)
    request = make_range(prefix, bucket, limit=limit, start=start, end=end, after=after, reverse=reverse, r=r)
    encoded = yield from fetch_range(request, self._within_ms(deadline_ms))
    resolver = resolver or BucketResolver(self._driver(), bucket)
    read = value_of_key if self._type is None else self._type.value_of
    result: Range[V, Never] = Range()
    result.cursor = encoded.cursor
    errors = {}
    for key, found in encoded.found.items():
        try:
            result[key] = read(key, found, resolver)
        except Malformed as error:
            errors[key] = error
    if errors:
        raise MalformedRange(result, errors)
    return result


def make_range(
    prefix: str | bytes,
    bucket: str,
    *,
    limit: int,
    start: str | bytes | None = None,
    end: str | bytes | None = None,
    after: str | bytes | None = None,
    reverse: bool = False,
    r: int | None = None,
) -> ListKeys:
    """Return the request for the first page of a range. Raises: TypeError, InvalidArgument."""
    prefix = check_key(prefix, name="prefix", bytes_min=0)
    if GROUP_END not in prefix:
        raise InvalidArgument(NO_GROUP)
    limit = check_range("limit", limit, lowest=1, highest=PAGE_KEYS)
    start = _check_bound("start", start, prefix)
    end = _check_bound("end", end, prefix)
    if end and start > end:
        raise InvalidArgument("start is greater than end: swap them, because start is the lower bound even in reverse")
    after = _check_bound("after", after, prefix)
    copies = copies_or_default("r", r)
    listing = ListKeys(UNSENT, "", 0, check_bucket(bucket), GROUP, prefix, after, limit, copies)
    return replace(listing, start=start, end=end, reverse=bool(reverse), with_values=True)


def fetch_range(request: ListKeys, deadline_ms: int) -> StepsTo[EncodedRange]:
    """Fetch pages until they contain `request.limit` keys. Raises: RequestError, Malformed.

    An owner that has missed deletes fills its list with keys that the page then omits. Each further request therefore
    doubles the limit, to cross many such keys in few requests.
    """
    limit = request.limit
    found: dict[bytes, Found] = {}
    size = 0
    while True:
        page: KeysListed = yield Call(request, read=partial(answer_of, expected=KeysListed), deadline_ms=deadline_ms)
        missing = limit - len(found)
        found.update(zip(page.keys[:missing], page.values[:missing], strict=True))
        if not page.more and len(page.keys) <= missing:
            return EncodedRange(found, cursor=None)
        size += page.value_bytes
        if len(found) == limit or size > RANGE_BYTES:
            return EncodedRange(found, cursor=next(reversed(found)))
        if page.last == request.after:
            raise Malformed(STUCK)
        request = replace(request, after=page.last, limit=min(PAGE_KEYS, 2 * request.limit))


def _check_bound(name: str, bound: str | bytes | None, prefix: bytes) -> bytes:
    """Return an encoded key of the prefix's group, or b"" for None."""
    if bound is None:
        return b""
    key = check_key(bound, name=name, bytes_min=0)
    if not key.startswith(group_of(prefix)):
        group = group_of(prefix).decode(errors="backslashreplace")
        raise InvalidArgument(f"{name} is outside the group: pass a whole key that starts with {group!r}")
    return key
