"""Dots stay unique across crashes, because counter blocks are reserved on disk before use."""

import pytest

from zdynamo.core.records import dots as module
from zdynamo.core.records.dots import COUNTER_KEY, Dots
from zdynamo.core.store import Store
from zdynamo.simulation.disk import SimulatedStore

BLOCK = 100


@pytest.fixture(autouse=True)
def small_blocks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "BLOCK", BLOCK)


def started(store: Store, actor: int = 1) -> Dots:
    """Return the dot allocator of a process that starts with this store."""
    dots = Dots(store, actor)
    store.commit()
    return dots


def reserved(store: Store) -> int:
    return int.from_bytes(store.get(COUNTER_KEY) or b"", "big")


def test_no_dot_is_issued_before_the_first_block_is_on_disk() -> None:
    dots = Dots(SimulatedStore(), actor=1)

    with pytest.raises(AssertionError, match="before a commit"):
        dots.mint(0)


def test_counters_are_not_reused_after_a_power_failure() -> None:
    store = SimulatedStore()
    before = started(store).mint(0)

    store.cut_power()

    assert (before, started(store).mint(0)) == ((1, 1, 1), (1, BLOCK + 1, BLOCK + 1))


def test_counters_are_consecutive_and_within_the_durable_reservation() -> None:
    store = SimulatedStore()
    dots = started(store)

    for counter in range(1, 10 * BLOCK):
        assert dots.mint(1) == (1, 1, counter)
        if counter % (BLOCK // 2) == 0:
            store.commit()
            store.cut_power()
        assert counter <= reserved(store)


def test_no_counter_is_used_twice_over_a_hundred_restarts() -> None:
    store = SimulatedStore()

    counters = [dots.mint(0)[2] for restart in range(100) for dots in (started(store),) for _ in range(restart % 7)]

    assert counters == sorted(set(counters))


def test_the_next_block_is_reserved_while_half_of_this_one_is_left() -> None:
    store = SimulatedStore()
    dots = started(store)

    blocks = {dots.mint(1)[2]: reserved(store) for _ in range(BLOCK // 2 + 1)}

    assert blocks == dict.fromkeys(range(1, BLOCK // 2 + 1), BLOCK) | {BLOCK // 2 + 1: 2 * BLOCK}


def test_an_uncommitted_block_is_not_used() -> None:
    store = SimulatedStore()
    dots = started(store)
    for _ in range(BLOCK):
        dots.mint(1)

    with pytest.raises(AssertionError, match="before a commit"):
        dots.mint(1)
    store.commit()

    assert dots.mint(1) == (1, 1, BLOCK + 1)


def test_the_birth_of_a_copy_is_its_first_local_dot() -> None:
    dots = started(SimulatedStore())

    assert [dots.mint(0), dots.mint(1), dots.mint(0)] == [(1, 1, 1), (1, 1, 2), (1, 3, 3)]


def test_a_birth_of_an_earlier_process_is_not_continued_by_another_actor() -> None:
    store = SimulatedStore()
    _, birth, _ = started(store).mint(0)

    assert started(store, actor=2).mint(birth) == (2, BLOCK + 1, BLOCK + 1)


def test_a_birth_belongs_to_this_process_only_if_it_issued_the_first_dot() -> None:
    store = SimulatedStore()
    _, before, _ = started(store).mint(0)
    dots = started(store, actor=2)
    _, birth, _ = dots.mint(0)

    assert [dots.is_of_this_process(each) for each in (0, before, birth)] == [False, False, True]
