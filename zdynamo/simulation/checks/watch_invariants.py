"""Invariants of the events that a watch delivers."""

from collections.abc import Iterator, Mapping

from msgspec import Struct

from zdynamo.client.values import Value
from zdynamo.simulation.checks.client_invariants import Violation, text
from zdynamo.simulation.checks.history import Key


class Delivery(Struct, frozen=True):
    """An event, as its consumer received it."""

    at_ms: int
    type: str
    key: bytes = b""
    version: str = ""
    found: Value | None = None


class WatchHistory(Struct, kw_only=True):
    """The events of one consumer. A consumer that resumes from saved state continues the history that it saved."""

    name: str
    bucket: str
    key: bytes
    is_prefix: bool
    deliveries: list[Delivery] = []

    def __str__(self) -> str:
        return f"the watch {self.name} of {'prefix ' * self.is_prefix}{text(self.key)!r}"

    def matches(self, key: bytes) -> bool:
        return key.startswith(self.key) if self.is_prefix else key == self.key

    def view(self) -> dict[bytes, Delivery]:
        """Return the last put event of each key that has not been deleted since."""
        last = {each.key: each for each in self.deliveries if each.type in ("put", "delete")}
        return {key: each for key, each in last.items() if each.type == "put"}


def ordered(history: WatchHistory) -> Iterator[Violation]:
    """Check that each event changes a watched key, and that the versions of a linearizable key only increase."""
    versions: dict[bytes, str] = {}  # An absent key has an empty version.
    highest: dict[bytes, int] = {}
    for event in history.deliveries:
        if event.type not in ("put", "delete"):
            continue
        place, prefix = (history.bucket, event.key), f"at {event.at_ms} ms, {history} delivered"
        if not history.matches(event.key):
            yield Violation("watch-changes-only", f"{prefix} the unwatched key {text(event.key)}", place)
        elif versions.get(event.key, "") == event.version:
            yield Violation("watch-changes-only", f"{prefix} a {event.type} that changed nothing", place)
        elif event.found and event.found.version is not None:
            version, before = event.found.version, highest.get(event.key, 0)
            if version <= before:
                yield Violation("watch-monotonic", f"{prefix} version {version} after version {before}", place)
            highest[event.key] = max(version, before)
        versions[event.key] = event.version


def converged(history: WatchHistory, values: Mapping[Key, Value]) -> Iterator[Violation]:
    """Check that the watch is synced, and that its view equals `values`, the result of a get of every key."""
    status = next((each.type for each in reversed(history.deliveries) if each.type in ("synced", "stale")), "unsynced")
    if status != "synced":
        yield Violation("watch-converges", f"{history} is still {status}")
    expected = {key: found for (bucket, key), found in values.items() if bucket == history.bucket and found}
    view = {key: event.found for key, event in history.view().items()}
    for key in sorted(filter(history.matches, expected.keys() | view.keys())):
        if view.get(key) != expected.get(key):
            description = f"{history} shows {_describe(view.get(key))}, but get returns {_describe(expected.get(key))}"
            yield Violation("watch-converges", description, (history.bucket, key))


def _describe(found: Value | None) -> str:
    return f"{found.siblings} (context {found.context.hex()}, expiry {found.expires_ms})" if found else "nothing"
