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


Elements = dict[str, Element]  # The state of a key.


class Doubt(NamedTuple):
    """The last write of a key, if it has failed or has lacked a majority."""

    earlier: list[Elements]  # The states that may remain or return.
    must_appear: bool  # It was acknowledged, and neither a late attempt nor a clock error can undo it.


class Oracle:
    """The state of a store that executes each call exactly once, before it returns."""

    def __init__(self) -> None:
        self._keys: defaultdict[Key, Elements] = defaultdict(dict)
        self.unknown: set[Key] = set()  # Keys that a range may return in any state.

    def elements(self, key: Key) -> Elements:
        return dict(self._keys[key])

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

    def judge_doubtful(self, key: Key, found: Value, doubt: Doubt) -> Violation | None:
        """Return a violation unless each element finally has its value from before or after the doubtful write.

        If the write must appear, it can only have missed earlier siblings, or the elements of a counter, set or map.
        """
        bucket, _ = key
        after = self._keys[key]
        shown = _values_by_element(bucket, found)
        for name in sorted(set(shown).union(after, *doubt.earlier)):
            *olds, new = (_value_in(bucket, each, name) for each in (*doubt.earlier, after))
            allowed = {*olds, new}
            if bucket == COUNTERS and None in (*olds[1:], new):  # A delete can miss any of the increments.
                allowed.update(range(1, sum(filter(None, allowed)) + 1))
            values = shown.get(name, [None])
            may_be_missed = not doubt.must_appear or (new is None and bucket in (SETS, MAPS, COUNTERS))
            if not allowed.issuperset(values) or not (new in values or may_be_missed):
                what = f"{name or 'the value'} is finally {values}, after a write from {olds[-1]} to {new}"
                return Violation("last-write", what, key)
        return None


def _values_by_element(bucket: str, found: Value) -> dict[str, list[Any]]:
    if bucket in (SETS, MAPS):
        return {name: [name if bucket == SETS else found.value[name]] for name in found.value or ()}
    return {WHOLE: found.siblings or [None]}


def _value_in(bucket: str, elements: Elements, name: str) -> Any:
    """Return the value of an element, or None if it is absent. The value of a member is its name."""
    if name not in elements:
        return None
    return name if bucket == SETS else elements[name].value


def _last_of(expiries: list[Expiry]) -> Expiry:
    return Expiry(max(each.earliest_ms for each in expiries), max(each.latest_ms for each in expiries))
