"""The events that a watch delivers."""

from functools import cached_property
from typing import Generic, Literal, Never

from zdynamo.client.typed.value_type import ValueType
from zdynamo.client.values import N, Resolver, V, Value, value_of
from zdynamo.protocol.client import Absent, Found

EventType = Literal["put", "delete", "synced", "stale"]


class WatchEvent(Generic[V, N]):
    """The new state of one key, or a change in the status of the watch.

    A watch delivers the subclasses `KeyEvent` and `StatusEvent`. A type checker infers `key` and `value` from `type`.

    Attributes:
        type: `"put"` if the key has a new value. `"delete"` if it was deleted or has expired. `"synced"` once the
            current state has been delivered. `"stale"` if reads have failed for 10 seconds; `"synced"` follows when
            the watch has caught up.
        key: The key as bytes, or None for `"synced"` and `"stale"`.
        version: An opaque string for a put, and otherwise None. Compare versions only for equality.
        error: For `"stale"`, the exception of the last failed read or listing, and otherwise None.
    """

    def __init__(
        self,
        type: EventType,
        key: bytes | None = None,
        version: str | None = None,
        response: Found | Absent | None = None,
        *,
        error: Exception | None = None,
    ) -> None:
        self.type = type
        self.key = key
        self.version = version
        self.response = response
        self.error = error
        self.resolver: Resolver | None = None
        self.value_type: ValueType | None = None

    @cached_property
    def found(self) -> Value[V, N] | None:
        """The `Value` that `get` returns, or None for `"synced"` and `"stale"`.

        Raises:
            Malformed: The stored value cannot be decoded, or does not fit the handle's type. The watch continues.
        """
        if self.key is None or self.response is None:
            return None
        if self.value_type is None:
            return value_of(self.response, self.resolver)
        return self.value_type.value_of(self.key, self.response, self.resolver)

    @property
    def value(self) -> V | N:
        """The same as `found.value`, or None unless the event is a put.

        Raises:
            SiblingsFound: There are several siblings and no resolver.
        """
        return None if self.found is None else self.found.value  # type: ignore[return-value]  # N is None or Any.

    def __repr__(self) -> str:
        fields = "" if self.key is None else f", key={self.key!r}, version={self.version!r}"
        return f"WatchEvent(type={self.type!r}{fields})"


class KeyEvent(WatchEvent[V, N]):
    """A `"put"` or `"delete"` event."""

    type: Literal["put", "delete"]
    key: bytes


class PutEvent(KeyEvent[V, Never]):
    """A `"put"` event, which always has a value."""

    type: Literal["put"]


class DeleteEvent(KeyEvent[V, N]):
    """A `"delete"` event."""

    type: Literal["delete"]


class StatusEvent(WatchEvent[V, N]):
    """A `"synced"` or `"stale"` event."""

    type: Literal["synced", "stale"]
    key: None


AnyEvent = PutEvent[V] | DeleteEvent[V, N] | StatusEvent[V, N]
