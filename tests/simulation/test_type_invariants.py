"""The checker of counters, sets and maps, on handwritten histories."""

from itertools import count
from typing import Any

import pytest
from msgspec.structs import replace

from zdynamo.core.records.record import VersionVector
from zdynamo.protocol.cluster import DataType
from zdynamo.simulation.checks.type_invariants import Attempt, Reading, TypeChecker, TypedHistory, Update

TOLERANCE_MS = 500
_actors = count(1)


def update(at_ms: int, *observed: Update, **fields: Any) -> Update:
    """Return an acknowledged update of a new client, with one attempt that observed the given updates."""
    actor = next(_actors)
    defaults = {"outcome": "ok", "request": actor.to_bytes(8, "big") + bytes(8)}
    created = Update(client="c", begin_ms=at_ms, end_ms=at_ms + 10, **defaults | fields)
    return retried(created, *observed)


def retried(earlier: Update, *observed: Update) -> Update:
    dot = (next(_actors), 1, 1)
    seen = {entry for each in observed for entry in each.attempts[0].clock.entries}
    earlier.attempts.append(Attempt(earlier.begin_ms, dot, VersionVector(tuple(sorted({dot, *seen})))))
    return earlier


def add(at_ms: int, *observed: Update, **fields: Any) -> Update:
    return update(at_ms, *observed, written={"x": None}, **fields)


def remove(at_ms: int, *observed: Update, **fields: Any) -> Update:
    return update(at_ms, *observed, removed=("x",), **fields)


def checker(
    kind: DataType, value: Any, *updates: Update, at_ms: int = 10_000, was_skewed: bool = False, **fields: Any
) -> TypeChecker:
    reading = Reading(client="r", value=value, begin_ms=at_ms, end_ms=at_ms + 10, **{"is_final": True} | fields)
    history = TypedHistory(place=("bucket", b"key"), kind=kind, updates=list(updates), readings=[reading])
    return TypeChecker(history, lambda _: 0, TOLERANCE_MS, was_skewed=was_skewed)


def violated(kind: DataType, value: Any, *updates: Update, **fields: Any) -> list[str]:
    return [violation.promise for violation in checker(kind, value, *updates, **fields).violations()]


def verdicts(*updates: Update, **fields: Any) -> tuple[list[str], list[str]]:
    """Return the violations if a set shows the member x, and if the set is absent."""
    return violated("set", ["x"], *updates, **fields), violated("set", None, *updates, **fields)


PRESENT, ABSENT, EITHER = ([], ["no-lost-update"]), (["removes-hold"], []), ([], [])


@pytest.mark.parametrize(
    ("total", "expected"),
    [
        (1 - 4, []),
        (1 - 4 + 16, []),
        (1, ["no-lost-update"]),
        (None, ["no-lost-update"] * 2),
        (1 - 4 + 64, ["one-answer"]),
        (2 - 4, ["counted-once"]),
        (1 - 4 + 32, ["counted-once"]),
        (-1 - 4, ["counted-once"]),
        (1 - 4 + 256, ["counted-once"]),
    ],
)
def test_a_total_is_the_acknowledged_increments_plus_some_unknown_ones(total: int | None, expected: list[str]) -> None:
    outcomes = {1: "ok", -4: "ok", 16: "unknown", 64: "nothing"}
    increments = [update(0, written={f"i{amount}": amount}, outcome=outcome) for amount, outcome in outcomes.items()]

    assert violated("counter", total, *increments) == expected


def test_an_increment_with_an_id_counts_exactly_once() -> None:
    calls = [update(0, written={"id": 1}, outcome="unknown"), update(50, written={"id": 1})]

    assert [violated("counter", total, *calls) for total in (0, 1, 2)] == [["no-lost-update"], [], ["counted-once"]]


def test_a_delete_cancels_exactly_the_increments_that_it_observed() -> None:
    seen, unseen = update(0, written={"a": 1}), update(0, written={"b": 4})
    history = seen, unseen, update(50, seen, is_delete=True)

    assert [violated("counter", total, *history) for total in (4, 5, 0)] == [[], ["removes-hold"], ["no-lost-update"]]


def test_an_increment_may_inherit_the_expiry_of_its_counter() -> None:
    history = update(0, written={"a": 1}, ttl_ms=100), update(50, written={"b": 4})

    assert violated("counter", None, *history) == []
    assert violated("counter", 5, *history) == ["removes-hold"]
    assert violated("counter", None, update(0, written={"a": 1}), update(50, written={"b": 4}, ttl_ms=100)) != []


@pytest.mark.parametrize(("first_ttl_ms", "later_ttl_ms", "total"), [(3_000, 0, None), (0, 3_000, 5)])
def test_the_first_increment_decides_the_expiry_of_later_ones(first_ttl_ms: int, later_ttl_ms: int, total) -> None:
    history = update(0, written={"a": 1}, ttl_ms=first_ttl_ms), update(50, written={"b": 4}, ttl_ms=later_ttl_ms)

    assert [each for each in (None, 1, 4, 5) if not violated("counter", each, *history)] == [total]


def test_a_remove_cancels_only_the_adds_that_it_observed() -> None:
    first = add(0)

    assert verdicts(first, remove(50)) == PRESENT
    assert verdicts(first, remove(50, first)) == ABSENT
    assert verdicts(first, remove(50, first), add(20)) == PRESENT
    assert verdicts(first, update(50, first, removed=("y",))) == PRESENT


def test_a_remove_with_an_unknown_outcome_may_apply_and_a_refused_one_must_not() -> None:
    first = add(0)

    assert verdicts(first, remove(50, first, outcome="unknown")) == EITHER
    assert verdicts(first, remove(50, first, outcome="nothing")) == PRESENT


def test_a_strict_remove_must_observe_an_earlier_strict_add() -> None:
    assert "removes-hold" in violated("set", ["x"], add(0, strict=True), remove(50, strict=True))
    assert verdicts(add(0), remove(50, strict=True)) == PRESENT
    assert verdicts(add(0, strict=True), remove(50, strict=True, vouched=False)) == PRESENT


def test_an_attempt_that_the_remove_did_not_observe_may_survive() -> None:
    first = retried(add(0))

    assert verdicts(first, remove(50, first)) == EITHER


def test_a_strict_remove_cancels_every_attempt_of_an_acknowledged_strict_add() -> None:
    first = retried(add(0, strict=True))

    assert verdicts(first, remove(50, first, strict=True)) == ABSENT


def test_the_late_attempt_of_a_delete_that_found_nothing_may_be_lost() -> None:
    first = add(0)

    assert verdicts(first, update(50, first, is_delete=True, found_nothing=True)) == EITHER


def test_a_late_remove_need_not_cancel_a_later_add_of_its_client() -> None:
    later = add(50, request=b"clientid2")

    assert verdicts(later, remove(0, later, request=b"clientid1", may_act_late=True)) == EITHER


def test_a_member_lives_until_its_last_expiry() -> None:
    permanent = add(0)

    assert verdicts(add(0, ttl_ms=20_000)) == PRESENT
    assert verdicts(add(0, ttl_ms=10_000)) == EITHER
    assert verdicts(add(0, ttl_ms=100)) == ABSENT
    assert verdicts(permanent, add(50, ttl_ms=100)) == PRESENT
    assert verdicts(permanent, add(50, permanent, ttl_ms=100)) == ABSENT


def test_only_a_strict_read_must_reflect_strict_updates_before_the_end() -> None:
    assert verdicts(add(0, strict=True), is_final=False, strict=True) == PRESENT
    assert verdicts(add(0, strict=True), is_final=False) == EITHER
    assert verdicts(add(0), is_final=False, strict=True) == EITHER
    assert verdicts(add(20_000), is_final=False) == (["one-answer"], [])


def test_a_field_shows_the_later_of_two_writes_within_the_clock_tolerance() -> None:
    first = update(0, written={"f": 1})
    close, later, successor = (update(*start, written={"f": 2}) for start in [(100,), (1_000,), (100, first)])

    assert violated("map", {"f": 2}, first, close) == []
    assert violated("map", {"f": 1}, first, close) == ["no-lost-update"]
    assert violated("map", {"f": 1}, first, close, was_skewed=True) == []
    assert violated("map", {"f": 1}, first, later, was_skewed=True) == ["no-lost-update"]
    assert violated("map", {"f": 1}, first, successor, was_skewed=True) == ["removes-hold"]
    assert "one-answer" in violated("map", {"f": 3}, first)


def test_the_checker_counts_its_obligations() -> None:
    first = add(0)
    counted = checker("set", ["x"], first, remove(50, first), add(100), add(100), add(0, ttl_ms=100))

    assert list(counted.violations()) == []
    assert (len(counted.kept), counted.removed, len(counted.expired)) == (2, {first}, 1)


def test_a_remove_with_a_receipt_must_spare_an_add_that_began_after_it_returned() -> None:
    later = add(100)

    assert violated("set", None, retried(remove(0), later), later) == ["no-lost-update"]
    assert violated("set", None, retried(remove(0, may_act_late=True), later), later) == []


@pytest.mark.parametrize(("arrived_ms", "expected"), [(99, ABSENT), (105, EITHER)])
def test_a_remove_may_spare_only_an_add_that_arrived_during_its_call(arrived_ms: int, expected: object) -> None:
    added = add(95)
    removal = remove(100, added)
    removal.attempts = [replace(removal.attempts[0], kept_since_ms={added.request: arrived_ms})]

    assert verdicts(added, removal) == expected


def test_a_default_remove_must_observe_an_earlier_add_if_only_owners_took_part() -> None:
    added = add(0, on_owners=True)

    assert violated("set", ["x"], added, remove(100, on_owners=True)) == ["removes-hold"]
    assert violated("set", ["x"], added, remove(100)) == []


@pytest.mark.parametrize(("may_act_late", "violations"), [(False, 1), (True, 0)])
def test_a_touch_with_a_receipt_must_not_act_late(may_act_late: bool, violations: int) -> None:
    history = TypedHistory(place=("bucket", b"key"), kind="set", updates=[add(0, ttl_ms=1_000)])
    history.touches.append(update(100, ttl_ms=1_000, may_act_late=may_act_late))
    history.readings.append(Reading(client="r", value=["x"], begin_ms=3_000, end_ms=3_010))

    assert len(list(TypeChecker(history, lambda _: 0, TOLERANCE_MS).violations())) == violations


def test_a_touch_that_overlooks_an_earlier_write_does_not_excuse_its_expiry() -> None:
    history = TypedHistory(place=("bucket", b"key"), kind="set", updates=[add(0, ttl_ms=1_000, strict=True)])
    history.touches.append(update(100, ttl_ms=9_000, strict=True, found_nothing=True))
    history.readings.append(Reading(client="r", value=None, begin_ms=3_000, end_ms=3_010, strict=True))

    violations = TypeChecker(history, lambda _: 0, TOLERANCE_MS).violations()

    assert [each.promise for each in violations] == ["no-lost-update"]
