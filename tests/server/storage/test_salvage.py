"""A salvage keeps every readable key, reports the rest, and never destroys the damaged store."""

import itertools
import shutil
import signal
import subprocess
import sys
from contextlib import closing
from random import Random

import pytest
from harness.disks import invert_byte

from zdynamo.config.options import MEMORY_BYTES_MIN, StorageSettings
from zdynamo.core.replica.damage import load_damage
from zdynamo.core.store import KEYS_END, OWN_KEYS
from zdynamo.errors import StoreDamaged
from zdynamo.server.storage import open_store
from zdynamo.server.storage.salvage import Salvage

NEWEST = {b"%04d" % number: Random(number).randbytes(200) if number % 3 else None for number in range(600)}
LIVE = {key: value for key, value in NEWEST.items() if value}
KILLED_SALVAGE = """
import itertools, os, pathlib, sys
from zdynamo.server.storage.salvage import Salvage
steps = Salvage(pathlib.Path(sys.argv[1]), 2**25, is_replicated=True).steps()
if next(itertools.islice(steps, int(sys.argv[2]), None)) != "finished":
    os.kill(os.getpid(), 9)
"""


def opened(folder, *, is_replicated=True, **options):
    return closing(open_store(StorageSettings(), folder, is_replicated=is_replicated, **options))


def filled(folder):
    """Create three tables: old values, their overwrites and deletions, and metadata."""
    for changes in (dict.fromkeys(NEWEST, b"old"), NEWEST, {OWN_KEYS + b"session": b"s"}):
        with opened(folder) as store:
            for key, value in changes.items():
                store.put(key, value) if value else store.delete(key)
            store.commit()
    return folder


def read(folder, **options):
    with opened(folder, **options) as store:
        return dict(store.scan(b"", OWN_KEYS)), load_damage(store)


def damaged(parent, pattern="*.sst", index=1, offset=40_000):
    folder = filled(parent / "store")
    invert_byte(sorted(folder.glob(pattern))[index], offset)
    with pytest.raises(StoreDamaged, match="keep the directory"):
        read(folder)
    return folder


def files(folder):
    return {file.name: file.read_bytes() for file in folder.iterdir()}


@pytest.mark.slow
def test_one_block_is_lost_in_all_levels_wherever_a_salvage_is_killed(tmp_path):
    for step in itertools.count():
        folder = damaged(tmp_path / str(step))
        before = files(folder)

        code = subprocess.run([sys.executable, "-c", KILLED_SALVAGE, folder, str(step)], check=False).returncode
        records, damage = read(folder)

        ((start, end),) = damage.gaps
        assert records == {key: value for key, value in LIVE.items() if not start <= key < end}
        assert damage.is_confined and len(records) > len(LIVE) - 25
        assert sorted(path.name for path in folder.parent.iterdir()) == ["store", "store.damaged"]
        assert files(folder.with_suffix(".damaged")) == before
        if code != -signal.SIGKILL:
            break
    assert (step, code) == (5, 0)


@pytest.mark.parametrize(
    "where", [("MANIFEST-*", 0, 20), ("MANIFEST-*", 0, 5), ("*.sst", 2, 5), ("*.sst", 2, -1), ("CURRENT", 0, 3)]
)
def test_damaged_metadata_costs_no_record(tmp_path, where):
    records, damage = read(damaged(tmp_path, *where))

    assert records == LIVE
    assert damage.gaps == (() if "CURRENT" in where else ((OWN_KEYS, KEYS_END),))


def test_a_table_whose_reads_fail_becomes_a_gap(tmp_path):
    folder = damaged(tmp_path)
    table = sorted(folder.glob("*.sst"))[1]
    table.unlink()
    table.mkdir()  # Every read fails with an I/O error.

    records, damage = read(folder)

    assert records.items() <= LIVE.items()
    assert all(any(start <= key < end for start, end in damage.gaps) for key in LIVE.keys() - records.keys())


def test_too_little_space_changes_nothing(tmp_path):
    before = files(folder := damaged(tmp_path))

    with pytest.raises(StoreDamaged, match="needs 65 MiB more free space"):
        list(Salvage(folder, MEMORY_BYTES_MIN, is_replicated=True, measure=lambda _: 0).steps())

    assert (list(tmp_path.iterdir()), files(folder)) == ([folder], before)
    list(Salvage(folder, MEMORY_BYTES_MIN, is_replicated=True, measure=lambda _: 65 * 2**20).steps())
    assert read(folder)[0]


def test_while_a_peer_is_down_a_salvage_gives_up_a_block_but_not_most_keys(tmp_path):
    slightly, mostly = damaged(tmp_path / "slightly"), damaged(tmp_path / "mostly")
    for offset in range(0, 78_000, 2_000):
        invert_byte(sorted(mostly.glob("*.sst"))[1], offset + 1)

    assert read(slightly, ask_peers=lambda: {"b": False})[0]
    with pytest.raises(StoreDamaged, match="other owners are down"):
        read(mostly, ask_peers=lambda: {"b": False})


@pytest.mark.slow
def test_the_only_copy_is_salvaged_only_with_consent(tmp_path):
    before = files(folder := damaged(tmp_path))

    with pytest.raises(StoreDamaged, match="no other node has its keys"):
        read(folder, is_replicated=False)
    assert (list(tmp_path.iterdir()), files(folder)) == ([folder], before)

    (folder / "SALVAGE_ANYWAY").touch()
    assert read(folder, is_replicated=False)[0]


def test_a_fourth_salvage_in_a_day_is_refused_and_unrecovered_stores_are_kept(tmp_path):
    folder = damaged(tmp_path)
    _, first_damage = read(folder)
    for _ in range(3):
        assert read(folder)[1] == first_damage
        (folder / "CURRENT").unlink()
        (folder / "DAMAGED").touch()

    with pytest.raises(StoreDamaged, match="after 3 salvages in 24 hours"):
        read(folder)

    assert len(list(tmp_path.glob("store.kept-*"))) == 2
    moved = shutil.copytree(folder, tmp_path / "new disk" / "store")
    (moved / "SALVAGE_ANYWAY").touch()
    assert read(moved)[0]


@pytest.mark.slow
def test_a_second_salvage_keeps_reporting_exactly_the_lost_keys(tmp_path):
    folder = damaged(tmp_path)
    read(folder)
    (folder / "CURRENT").unlink()
    (folder / "DAMAGED").touch()

    records, damage = read(folder)

    ((start, end),) = damage.gaps
    assert records == {key: value for key, value in LIVE.items() if not start <= key < end}
    assert len(records) > len(LIVE) - 25


def test_while_a_peer_is_down_a_salvage_keeps_a_block_that_a_second_reading_finds_intact(tmp_path, monkeypatch):
    monkeypatch.setattr(
        "zdynamo.server.storage.salvage.PROGRESS_BYTES", 60_000
    )  # One step follows both damaged blocks.
    folder = damaged(tmp_path)
    table = sorted(folder.glob("*.sst"))[1]
    invert_byte(table, 20_000)
    steps = Salvage(folder, MEMORY_BYTES_MIN, is_replicated=True, ask_peers=lambda: {"b": False}).steps()
    assert list(itertools.islice(steps, 3)) == ["verifying", "started", "copied 0 MiB"]

    invert_byte(table, 20_000)

    with pytest.raises(StoreDamaged, match="other owners are down"):
        list(steps)


def test_a_salvage_that_was_interrupted_before_its_last_rename_keeps_its_copy(tmp_path):
    folder = damaged(tmp_path)
    steps = Salvage(folder, MEMORY_BYTES_MIN, is_replicated=True).steps()
    while folder.exists():
        next(steps)

    records, _ = read(folder)

    assert len(records) > len(LIVE) - 25


def test_no_kind_of_read_mistakes_a_damaged_block_for_absent_keys(tmp_path):
    folder = filled(tmp_path / "store")
    invert_byte(sorted(folder.glob("*.sst"))[1], 40_000)

    with opened(folder) as store:
        for find in (
            store.get,
            store.seeker(),
            lambda key: list(store.scan_page(key, key + b"\0", reverse=False)),
            lambda key: list(
                store.scan_partitions([int.from_bytes(key[:2])], key[2:], key[2:] + b"\0", may_pause=False)
            ),
        ):
            with pytest.raises(StoreDamaged, match="cannot be read"):
                list(map(find, LIVE))


@pytest.mark.slow
def test_of_two_manifests_a_salvage_reads_the_current_one(tmp_path):
    folder = damaged(tmp_path)
    (folder / "MANIFEST-999999").touch()  # A crash interrupted the switch to this one.

    records, damage = read(folder, ask_peers=lambda: {"b": False})

    assert damage.is_confined and len(records) > len(LIVE) - 25
