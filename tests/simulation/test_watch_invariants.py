"""The checker of watches, on handwritten histories."""

import pytest

from zdynamo.client.values import Value
from zdynamo.protocol.linearizable import version_context
from zdynamo.simulation.checks.watch_invariants import Delivery, WatchHistory, converged, ordered

SYNCED, STALE, DELETE = Delivery(0, "synced"), Delivery(0, "stale"), Delivery(0, "delete", b"k1")


def put(number: int, key: bytes = b"k1") -> Delivery:
    return Delivery(0, "put", key, f"v{number}", Value([number], b"context"))


def linearizable_put(number: int) -> Delivery:
    return Delivery(0, "put", b"k1", f"v{number}", Value([number], version_context(number, b"k1")))


def watch(*deliveries: Delivery) -> WatchHistory:
    return WatchHistory(name="w", bucket="b", key=b"k", is_prefix=True, deliveries=list(deliveries))


@pytest.mark.parametrize(
    ("deliveries", "expected"),
    [
        ([put(1), SYNCED, put(2), put(1), DELETE, put(1), put(1, b"k2")], []),
        ([put(1), SYNCED, put(1)], ["watch-changes-only"]),
        ([DELETE], ["watch-changes-only"]),
        ([put(1), DELETE, DELETE], ["watch-changes-only"]),
        ([put(1, b"other")], ["watch-changes-only"]),
        ([linearizable_put(1), DELETE, linearizable_put(5)], []),
        ([linearizable_put(2), linearizable_put(1)], ["watch-monotonic"]),
        ([linearizable_put(2), DELETE, linearizable_put(2)], ["watch-monotonic"]),
    ],
)
def test_events_are_changes_and_linearizable_versions_increase(deliveries: list[Delivery], expected: list[str]) -> None:
    assert [violation.promise for violation in ordered(watch(*deliveries))] == expected


@pytest.mark.parametrize(
    ("deliveries", "found", "problem"),
    [
        ([put(1), STALE, put(2), SYNCED], Value([2], b"context"), ""),
        ([put(1), SYNCED, DELETE], Value([], b"context"), ""),
        ([put(1), SYNCED], Value([2], b"context"), "but get returns [2]"),
        ([put(1), SYNCED], Value([1], b"newer"), "but get returns [1]"),
        ([put(1), SYNCED], Value([1], b"context", expires_ms=7), "expiry 7"),
        ([put(1), SYNCED], Value([], b""), "but get returns nothing"),
        ([SYNCED], Value([1], b"context"), "shows nothing"),
        ([put(1)], Value([1], b"context"), "is still unsynced"),
        ([put(1), SYNCED, STALE], Value([1], b"context"), "is still stale"),
    ],
)
def test_the_view_must_be_synced_and_equal_to_get(deliveries: list[Delivery], found: Value, problem: str) -> None:
    values = {("b", b"k1"): found, ("b", b"other"): Value([9], b""), ("other", b"k2"): Value([9], b"")}

    violations = list(converged(watch(*deliveries), values))

    assert [problem in violation.what for violation in violations] == [True] * bool(problem)
