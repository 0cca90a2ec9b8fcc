"""A client that keeps taking a lock looks for a waiter's reservation after every eighth turn, and after a long one."""

import pytest

from zdynamo.client.api.locking.turns import Turns

LOCK = ("locks", b"job")


def test_a_check_is_due_after_every_eighth_turn_of_the_same_lock():
    turns = Turns()
    due = []

    for taken in range(20):
        due += [taken] * turns.is_check_due(LOCK, now_ms=0)
        turns.begin(LOCK, sent_at_ms=0, now_ms=0)
        turns.begin(("other", b"job"), sent_at_ms=0, now_ms=0)

    assert due == [8, 16]


@pytest.mark.parametrize(
    ("round_trip_ms", "held_ms", "idle_ms", "is_due"),
    [(1, 249, 0, False), (1, 250, 249, True), (1, 250, 250, False), (40, 399, 0, False), (40, 400, 399, True)],
)
def test_a_check_is_due_soon_after_a_turn_of_250_ms_and_ten_round_trips(round_trip_ms, held_ms, idle_ms, is_due):
    turns = Turns()

    turns.begin(LOCK, sent_at_ms=1_000 - round_trip_ms, now_ms=1_000)
    turns.end(LOCK, now_ms=1_000 + held_ms)

    assert turns.is_check_due(LOCK, now_ms=1_000 + held_ms + idle_ms) == is_due


def test_a_lock_is_contended_only_for_the_queue_in_which_its_latest_turn_has_waited():
    turns = Turns()

    turns.begin(LOCK, sent_at_ms=0, now_ms=0, waited_in="writer")
    assert [turns.is_contended(LOCK, queue_id) for queue_id in ("writer", "reader")] == [True, False]
    turns.begin(LOCK, sent_at_ms=0, now_ms=0)

    assert not turns.is_contended(LOCK, "writer")


def test_the_least_recently_acquired_lock_is_forgotten_at_the_limit(monkeypatch):
    monkeypatch.setattr("zdynamo.client.api.locking.turns.LOCKS_MAX", 2)
    turns = Turns()

    for name in "abac":
        turns.begin((name, b"job"), sent_at_ms=0, now_ms=0)
        turns.end((name, b"job"), now_ms=500)

    assert [name for name in "abc" if turns.is_check_due((name, b"job"), now_ms=500)] == ["a", "c"]
