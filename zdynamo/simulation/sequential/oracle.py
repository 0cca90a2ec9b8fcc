"""The oracle of a sequential run: a dictionary with the last write of each key. It knows nothing about attempts."""

import math
from collections import defaultdict
from collections.abc import Iterable, Mapping
from typing import Any, NamedTuple

from zdynamo.client.values import Value
from zdynamo.simulation.checks.client_invariants import Violation
from zdynamo.simulation.checks.history import Key

DEFAULT = "default"
LWW = "lww"
SETS = "sets"
MAPS = "maps"
COUNTERS = "counters"
GROUPS = "groups"
GROUPED = (GROUPS, MAPS, COUNTERS)  # The buckets that have ranges.
WHOLE = ""  # The name of the only element of a key that is neither a set nor a map.


class Expiry(NamedTuple):
    """The bounds of an expiry, as Unix times. A TTL starts at some moment of the call that sets it."""

    earliest_ms: float
    latest_ms: float


NEVER = Expiry(math.inf, math.inf)


class Element(NamedTuple):
    """A value, a member of a set or a field of a map."""

    value: Any
    expiry: Expiry


class Oracle:
    """The state of a store that executes each call exactly once, before it returns."""

    def __init__(self) -> None:
        self._keys: defaultdict[Key, dict[str, Element]] = defaultdict(dict)
        self.unknown: set[Key] = set()  # Keys that a range may return in any state.

    def put(self, key: Key, value: Any, expiry: Expiry) -> None:
        self._keys[key] = {WHOLE: Element(value, expiry)}

    def delete(self, key: Key) -> None:
        self._keys[key] = {}

    def modify(self, key: Key, written: Mapping[str, Any], removed: Iterable[str], expiry: Expiry) -> None:
        """Write and remove members of a set or fields of a map."""
        for name in removed:
            self._keys[key].pop(name, None)
        self._keys[key] |= {name: Element(value, expiry) for name, value in written.items()}

    def touch(self, key: Key, expiry: Expiry) -> None:
        """Extend the TTL of each element that would expire sooner."""
        elements = self._keys[key].items()
        self._keys[key] = {name: Element(value, _last_of([old, expiry])) for name, (value, old) in elements}

    def expire(self, key: Key, expiry: Expiry) -> None:
        """Replace the TTL of each element."""
        self._keys[key] = {name: Element(value, expiry) for name, (value, _) in self._keys[key].items()}

    def value(self, key: Key) -> Any:
        """Return the value that a get must return, or None if the key must be absent."""
        bucket, _ = key
        values = {name: element.value for name, element in self._keys[key].items()}
        if not values:
            return None
        if bucket == SETS:
            return sorted(values)
        return values if bucket == MAPS else values[WHOLE]

    def expiry(self, key: Key) -> Expiry:
        """Return the expiry of the key's longest-lived element, or `NEVER` if the key is absent."""
        return _last_of([element.expiry for element in self._keys[key].values()] or [NEVER])

    def judge_range(self, bucket: str, prefix: bytes, found: Mapping[bytes, Value]) -> Violation | None:
        """Return the first violation among the keys that a complete range has returned or omitted."""
        written = {name for each, name in self._keys if each == bucket and name.startswith(prefix)}
        for name in sorted(written.union(found)):
            key = bucket, name
            if key not in self.unknown and (violation := self.judge(key, found.get(name, Value([], b"")))):
                return violation
        return None

    def judge(self, key: Key, found: Value) -> Violation | None:
        """Return a violation unless the result of a get is exactly the last write, with its TTL."""
        value = self.value(key)
        expected = [] if value is None else [value]
        if found.siblings != expected:
            return Violation("last-write", f"a get returned {found.siblings} instead of {expected}", key)
        earliest_ms, latest_ms = self.expiry(key)
        expires_ms = found.expires_ms or math.inf
        if expires_ms < earliest_ms:
            error = "although it has no TTL" if earliest_ms == math.inf else f"{earliest_ms - expires_ms} ms too early"
            return Violation("last-ttl", f"{value} expires {error}", key)
        if expires_ms > latest_ms:
            error = f"expires {expires_ms - latest_ms} ms too late" if found.expires_ms else "has lost its TTL"
            return Violation("last-ttl", f"{value} {error}", key)
        return None


def _last_of(expiries: list[Expiry]) -> Expiry:
    return Expiry(max(each.earliest_ms for each in expiries), max(each.latest_ms for each in expiries))
