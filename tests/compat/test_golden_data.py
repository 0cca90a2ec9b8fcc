"""The data that each release wrote, archived by tools/generate/golden_data.py, opens with the current code."""

import json
from pathlib import Path

import pytest
from harness.releases import COMMITS
from harness.sample_data import DELETED, NAMES, address, read_all
from support.cli import zdynamo
from support.old_data import assert_data_is_intact, membership_in, open_store, running, unpack

from zdynamo.compat.directory_v1 import migrate_store
from zdynamo.compat.membership_file import encode_membership
from zdynamo.core.replica import hints, tombstones
from zdynamo.core.replica.partitions import Partitions
from zdynamo.keyspace import partition_of_storage_key, storage_key
from zdynamo.protocol.levels import FeatureLevel


@pytest.fixture(autouse=True)
def working_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


@pytest.mark.parametrize("version", COMMITS)
def test_a_cluster_serves_the_values_contexts_and_cursors_of_a_release(version):
    unpack(version, Path())
    level = FeatureLevel(1, 1) if version in ("0.1", "0.2") else membership_in(Path("a")).level

    with running() as client:
        assert_data_is_intact(client)
        assert client.topology().level == level


@pytest.mark.parametrize("version", COMMITS)
def test_owners_rounds_hints_and_tombstones_are_preserved(version):
    """Unpacked directories count as copies, so a running cluster would recover from some mistakes and hide them."""
    expected = unpack(version, Path())
    rounds, hint_counts = {}, {}

    for directory in map(Path, NAMES[:-1]):
        saved = membership_in(directory)
        with open_store(directory) as store:
            list(migrate_store(directory, store, saved))
            assert list(map(list, saved.layout.owners)) == expected["owners"]
            assert not saved.layout.is_forming(saved.constants)
            assert saved.generation == 1
            for key in (storage_key(b"default", key.encode(), 16) for key in DELETED):
                if saved.node in saved.layout.owners[partition_of_storage_key(key)]:
                    assert store.get(tombstones.KEY + key) is not None
            hint_counts[directory.name] = len(list(store.scan(hints.KEY, hints.KEY + b"\xff")))
            for number, partition in Partitions(store).items():
                rounds[str(number)] = max(rounds.get(str(number), 0), partition.round)

    assert hint_counts == expected["hints"] and any(hint_counts.values())
    assert rounds.items() >= expected["rounds"].items() and all(expected["rounds"].values())


def test_a_level_1_membership_is_written_with_the_fields_of_0_2():
    """Additional fields are allowed: 0.2 ignores them, and erases them after a rollback."""
    unpack("0.2", Path())
    original = json.loads(Path("a/membership.json").read_text())

    written = json.loads(encode_membership(membership_in(Path("a"))))

    assert written.pop("layout") == [*original.pop("layout"), [], [], 0]
    assert written.pop("vote").items() >= original.pop("vote").items()
    assert written.items() >= original.items()


def test_the_backup_dump_key_and_token_of_0_2_still_work():
    expected = unpack("0.2", Path())
    del expected["values"]["default/unflushed"]  # It was written after the backup.
    environment = {"ZDYNAMO_NODES": address("a"), "ZDYNAMO_TOKEN": expected["token"]}
    old_dump = Path("dump.jsonl").read_bytes()

    assert zdynamo("token", "test", "--key=test.key", "--write=*").stdout.decode().strip() == expected["token"]
    assert zdynamo("restore", "backups", "--data=.", "--force").returncode == 0
    with running(NAMES[:-1]) as client:
        assert read_all(client) == expected["values"]
        assert zdynamo("dump", "--full-speed", **environment).stdout == old_dump
        client.delete_many(list(client.keys()))
        assert zdynamo("load", "--full-speed", stdin=old_dump, **environment).returncode == 0
        assert read_all(client) == expected["values"]
        assert client.topology().level == FeatureLevel(1, 1)
