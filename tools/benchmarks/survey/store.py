"""The operations that zdynamo and etcd both offer, so that each scenario is written once."""

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager
from functools import cache
from http.client import HTTPConnection
from itertools import count
from typing import Generic, NamedTuple, Protocol, TypeVar

from benchmarks.systems.system import SystemFailed

VALUE = b"v" * 100
PREFIX = b"k/"
TIMEOUT_SECONDS = 60
T = TypeVar("T")

# One timed call, which receives its index. If only a part of it is the wait of interest, it returns that in seconds.
Call = Callable[[int], float | None]
_serial = count()


class Lock(NamedTuple):
    acquire: Callable[[], object]  # Raises TimeoutError if the lock remains taken.
    release: Callable[[], object]


class Values(NamedTuple):
    """An interface to single values."""

    put: Callable[[bytes, bytes], object]
    get: Callable[[bytes], object]


class Bucket(Protocol):
    """A bucket of zdynamo, or a key prefix of etcd."""

    def put(self, key: bytes, value: bytes) -> None: ...
    def get(self, key: bytes) -> object: ...
    def put_many(self, keys: Sequence[bytes]) -> None: ...
    def get_many(self, keys: Sequence[bytes]) -> list[object]: ...
    def delete_many(self, keys: Sequence[bytes]) -> None: ...
    def delete_prefix(self, prefix: bytes) -> int: ...
    def keys(self, prefix: bytes) -> list[bytes]: ...
    def range(self, prefix: bytes, limit: int) -> dict[bytes, object]: ...
    def increment(self, key: bytes) -> int: ...
    def lock(self, name: bytes, wait_s: float) -> Lock: ...
    def put_atomically(self, keys: Sequence[bytes]) -> None: ...
    def get_atomically(self, keys: Sequence[bytes]) -> list[object]: ...

    def pay(self, source: bytes, target: bytes) -> None:
        """Move 1 between two decimal balances, in the cheapest way that is atomic."""

    def pay_after_reading(self, source: bytes, target: bytes) -> None:
        """Read both balances, and write the new ones if they are unchanged, until that succeeds."""

    def count_up(self, key: bytes, total: int) -> None:
        """Create a counter in the state that it has after `total` increments."""

    def start_watch(self, prefix: bytes) -> dict[bytes, object]:
        """Start a watch, return the current values, and close the watch."""

    def watch(self, prefix: bytes) -> AbstractContextManager[Iterator[object]]:
        """Watch an unused prefix. The iterator yields the value of each put, and ends with the context."""


BucketT = TypeVar("BucketT", bound=Bucket, covariant=True)


class Store(ABC, Generic[BucketT]):
    """A running cluster. Buckets, data and clients are created on first use, and kept for later rounds and rows."""

    def __init__(self) -> None:
        self.bucket = cache(self.create_bucket)
        self.filled = cache(self._fill)
        self.client = cache(self.connect)

    @abstractmethod
    def create_bucket(self, kind: str) -> BucketT:
        """Create an empty bucket. etcd has only one kind."""

    @abstractmethod
    def connect(self, number: int) -> BucketT:
        """Open `bucket("lin")` with a new client, which stands for another process. `number` is its cache key."""

    @abstractmethod
    def connect_http(self) -> AbstractContextManager[Values]:
        """Open `bucket("lin")` through the HTTP gateway."""

    def _fill(self, kind: str, size: int, deleted: int = 0) -> BucketT:
        """Create a bucket with the keys `names(size)`, and delete the first `deleted` of them."""
        bucket = self.create_bucket(kind)
        for keys in chunks(names(size), 2_000):
            bucket.put_many(keys)
        for keys in chunks(names(deleted), 2_000):
            bucket.delete_many(keys)
        return bucket


def names(size: int, prefix: bytes = PREFIX) -> list[bytes]:
    return [b"%b%07d" % (prefix, index) for index in range(size)]


def unused_name() -> bytes:
    """Return a new key or prefix."""
    return b"p%d-" % next(_serial)


def chunks(items: Sequence[T], size: int) -> list[Sequence[T]]:
    return [items[start : start + size] for start in range(0, len(items), size)]


def expect(result: object, expected: object) -> None:
    """Raise SystemFailed if a result is wrong."""
    if result != expected:
        raise SystemFailed(f"expected {expected!r:.80}, got {result!r:.80}")


def fetch(connection: HTTPConnection, method: str, path: str, body: bytes | None = None) -> bytes:
    """Send an HTTP request, and return the body of its response. Raises: SystemFailed."""
    connection.request(method, path, body, {"Content-Type": "application/octet-stream"} if body else {})
    response = connection.getresponse()
    content = response.read()
    if response.status >= 300:
        raise SystemFailed(f"{method} {path} failed with status {response.status}: {content!r:.200}")
    return content
