"""Scans in both directions that pause, compared with a sorted dictionary."""

from contextlib import closing
from itertools import count
from random import Random

import pytest

from zdynamo.server.storage.reads.paging import PAGE_S, SKIPS_MAX, SKIPS_MIN
from zdynamo.server.storage.rocksdb import RocksStore

START = b"\x00\x01\x01bg/"
END = b"\x00\x01\x01bg0"
NAMINGS = {
    "decimal": lambda number: b"2026-%06d" % number,
    "binary": lambda number: number.to_bytes(8),
    "inverted": lambda number: b"\xff" * 20 + number.to_bytes(2),
    "padded": lambda number: bytes(20) + number.to_bytes(2),
}


@pytest.fixture
def store(tmp_path):
    """Yield a store whose scans pause after about four steps, and skip as slowly as over large values."""
    clock = count(step=PAGE_S / 4).__next__
    with closing(RocksStore(tmp_path / "store", durability="never", disk_free_min=0, clock=clock)) as opened:
        yield opened


def fill(store, keys, *, kept):
    for key in keys:
        store.put(key, b"v")
    store.commit()
    for key in set(keys) - set(kept):
        store.delete(key)
    store.commit()


def read_pages(store, start, end, *, reverse):
    """Return all pairs of a range, and the positions at which its scans paused."""
    pairs = []
    pauses = []
    while start < end:
        pairs += store.scan_page(start, end, reverse=reverse)
        if not pairs or pairs[-1][1] is not None:
            break
        pauses.append(pairs.pop()[0])
        assert start <= pauses[-1] < end
        start, end = (start, pauses[-1]) if reverse else (pauses[-1] + b"\0", end)
    return pairs, pauses


@pytest.mark.parametrize("seed", range(12))
def test_pages_equal_a_sorted_dictionary_with_deleted_runs_and_staged_changes(store, seed):
    random = Random(seed)
    naming = [*NAMINGS.values()][seed % len(NAMINGS)]
    keys = [START + naming(number) for number in range(8 * SKIPS_MIN)]
    dense = random.randrange(len(keys) - 40)
    model = dict.fromkeys([*random.sample(keys, 3), *keys[dense : dense + 40], START[:-1], END], b"v")
    fill(store, [*keys, *model], kept=model)
    for key in random.sample(sorted(model), 10):
        store.delete(key)
        del model[key]
    for key in random.sample(sorted(model), 10) + random.sample(keys, 30):
        store.put(key, b"staged")
        model[key] = b"staged"

    for start, end in [(START, END), sorted(random.sample(keys, 2)), sorted(random.sample(sorted(model), 2))]:
        for reverse in (False, True):
            pairs, pauses = read_pages(store, start, end, reverse=reverse)

            assert pairs == sorted([pair for pair in model.items() if start <= pair[0] < end], reverse=reverse)
            assert all(len(position) <= len(keys[0]) for position in pauses)


@pytest.mark.parametrize("prefix", [b"", bytes(30), b"\xff" * 30], ids=["short", "padded", "inverted"])
def test_a_scan_pauses_within_a_run_of_deleted_keys_in_both_directions(store, prefix):
    keys = [START + prefix + b"%05d" % number for number in range(4 * SKIPS_MIN)]
    fill(store, keys, kept=())

    for reverse in (False, True):
        pairs, pauses = read_pages(store, START, END, reverse=reverse)

        assert pairs == []
        assert any(keys[0] < position < keys[-1] for position in pauses)


def test_a_scan_crosses_keys_with_many_overwritten_versions(store):
    keys = [START + b"%d" % number for number in range(9)]
    for _ in range(4 * SKIPS_MIN):
        fill(store, keys, kept=keys[3:5])

    for reverse in (False, True):
        pairs, pauses = read_pages(store, START, END, reverse=reverse)

        assert [key for key, _ in pairs] == sorted(keys[3:5], reverse=reverse)
        assert all(len(position) <= len(keys[0]) for position in pauses)


def test_a_scan_takes_long_steps_over_deleted_keys_that_are_quick_to_skip(tmp_path):
    readings = count()
    keys = [START + b"%05d" % number for number in range(4 * SKIPS_MAX)]
    store = RocksStore(tmp_path / "store", durability="never", disk_free_min=0, clock=lambda: next(readings) / 10**9)
    with closing(store):
        fill(store, keys, kept=[keys[SKIPS_MAX]])

        for reverse in (False, True):
            assert list(store.scan_page(START, END, reverse=reverse)) == [(keys[SKIPS_MAX], b"v")]

    assert next(readings) < 4 * len(keys) / SKIPS_MIN


def test_a_scan_that_finds_no_window_narrow_enough_still_returns_every_key(store, monkeypatch):
    monkeypatch.setattr("zdynamo.server.storage.reads.paging.HALVINGS_MAX", 1)
    keys = [START + b"%05d" % number for number in range(8 * SKIPS_MIN)]
    kept = keys[len(keys) // 2]
    fill(store, keys, kept=[kept])

    for reverse in (False, True):
        pairs, _ = read_pages(store, START, END, reverse=reverse)

        assert pairs == [(kept, b"v")]


@pytest.mark.parametrize("may_pause", [False, True])
def test_a_scan_of_partitions_crosses_deleted_runs_and_includes_staged_changes(store, may_pause):
    keys = [
        bytes((0, partition)) + b"%b%03d" % (name, number)
        for partition in range(5)
        for name in (b"a", b"b", b"c")
        for number in range(4 * SKIPS_MIN)
    ]
    model = {key: b"v" for key in keys if key.endswith((b"001", b"050")) and key[1] != 1}
    fill(store, keys, kept=model)
    store.delete(b"\0\3b001")
    del model[b"\0\3b001"]
    for key in (b"\0\0b020", b"\0\2b020", b"\0\3c020", b"\0\4b999"):
        store.put(key, b"staged")
        model[key] = b"staged"

    pairs = list(store.scan_partitions([0, 1, 3, 4], b"b", b"c", may_pause=may_pause))

    paused_at = pairs.pop()[0] if pairs[-1][1] is None else None
    expected = sorted(pair for pair in model.items() if pair[0][1] != 2 and pair[0][2:3] == b"b")
    assert (paused_at is not None) == may_pause
    assert pairs == [pair for pair in expected if paused_at is None or pair[0] <= paused_at]
