"""The events that a watch delivers."""

from functools import cached_property
from typing import Any, Literal

from zdynamo.client.values import Resolver, Value, value_of
from zdynamo.protocol.client import Absent, Found

EventType = Literal["put", "delete", "synced", "stale"]


class WatchEvent:
    """The new state of one key, or a change in the status of the watch.

    A watch delivers the subclasses `KeyEvent` and `StatusEvent`, so that a type checker infers `key` from `type`.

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

    @cached_property
    def found(self) -> Value | None:
        """The `Value` that `get` returns, or None for `"synced"` and `"stale"`.

        Raises:
            Malformed: The stored value cannot be decoded. The watch continues.
        """
        return None if self.response is None else value_of(self.response, self.resolver)

    @property
    def value(self) -> Any:
        """The same as `found.value`, or None unless the event is a put.

        Raises:
            SiblingsFound: There are several siblings and no resolver.
        """
        return None if self.found is None else self.found.value

    def __repr__(self) -> str:
        fields = "" if self.key is None else f", key={self.key!r}, version={self.version!r}"
        return f"WatchEvent(type={self.type!r}{fields})"


class KeyEvent(WatchEvent):
    """A `"put"` or `"delete"` event."""

    type: Literal["put", "delete"]
    key: bytes


class StatusEvent(WatchEvent):
    """A `"synced"` or `"stale"` event."""

    type: Literal["synced", "stale"]
    key: None


AnyEvent = KeyEvent | StatusEvent
