"""The migration of a data directory from release 0.1."""

import json
import shutil
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import pytest
import zmq
from msgspec import msgpack
from msgspec.structs import replace
from support.old_data import contents, files_in, membership_in, open_store, unpack

from zdynamo.compat.directory_v1 import BATCH_RECORDS, ROLLBACK, migrate_store
from zdynamo.compat.members_v1 import require_old_members_stopped
from zdynamo.core.replica import quarantine
from zdynamo.core.replica.partitions import LAYOUT_KEY, Partitions
from zdynamo.core.store import OWN_KEYS
from zdynamo.errors import ConfigError, StoreDamaged, StoreFailed
from zdynamo.protocol.levels import NEWEST
from zdynamo.server.data_directory import DataDirectory
from zdynamo.storage.space import FreeSpace
from zdynamo.testkit.cluster import Logging

QUARANTINED = {b"\x00\x02key-%d" % number: b"record %d" % number for number in range(2 * BATCH_RECORDS + 1)}


@pytest.fixture
def directory(tmp_path, monkeypatch):
    """A directory of 0.1 with partitions in every recovery state, and no other members to wait for."""
    monkeypatch.chdir(tmp_path)
    unpack("0.1", tmp_path)
    directory = Path("a")
    old = json.loads((directory / "membership.json").read_text())
    edit_membership(directory, records=[record for record in old["records"] if record[0] == old["node"]])
    with open_store(directory) as store:
        for number, state in enumerate(["", "moving", "moved", "dropping", "returning"]):
            store.put(OWN_KEYS + b"doubt" + bytes([0, number]), msgpack.encode(["reason", {}, state, b"key", 7]))
        store.put(OWN_KEYS + b"doubt\x00\x05", b"")
        for key, value in QUARANTINED.items():
            store.put(OWN_KEYS + b"aside" + key, value)
        store.commit()
    return directory


def edit_membership(directory, **fields):
    file = directory / "membership.json"
    file.write_text(json.dumps(json.loads(file.read_text()) | fields))


def start(directory, **store_options):
    """Open the directory as a starting node does."""
    with closing(DataDirectory(directory)) as folder:
        saved = folder.load()
        with open_store(directory, **store_options) as store:
            folder.prepare(saved, store, Logging("a"))


def state_of(directory):
    with open_store(directory) as store:
        return contents(store), (directory / "membership.json").read_bytes()


def test_ownership_recovery_states_and_quarantined_records_are_converted_in_place(directory):
    inode = (directory / "store").stat().st_ino

    start(directory)

    saved = membership_in(directory)
    with open_store(directory) as store:
        partitions, stored = Partitions(store), contents(store)
    states = [partitions[number].state for number in range(6)]
    assert states == ["comparing", "quarantining", "quarantined", "dropping", "restoring", "settled"]
    assert (partitions[1].reason, partitions[1].quarantined_to, partitions[1].told_round) == ("reason", b"key", 7)
    assert {key: stored[quarantine.KEY + key] for key in QUARANTINED} == QUARANTINED
    assert not [key for key in stored for old in (b"round", b"doubt", b"aside") if key.startswith(OWN_KEYS + old)]
    owned = [number for number, owners in enumerate(saved.layout.owners) if saved.node in owners]
    assert msgpack.decode(stored[LAYOUT_KEY]) == [saved.cluster, 2, owned, "", False]
    assert (directory / "store").stat().st_ino == inode


def test_a_crash_after_any_step_changes_neither_the_result_nor_the_rollback_checkpoint(directory):
    """A copy of the open directory contains what a killed process would leave behind."""
    original = state_of(directory)
    uninterrupted = shutil.copytree(directory, Path("uninterrupted"))
    start(uninterrupted)
    migrated = state_of(uninterrupted)
    with open_store(directory) as store:
        steps = enumerate(migrate_store(directory, store, membership_in(directory)))
        crashes = [shutil.copytree(directory, Path(f"{number} {step}")) for number, step in steps]

    assert len(crashes) == 7
    for crashed in [*crashes, uninterrupted]:
        start(crashed)
        assert state_of(crashed) == migrated != original, crashed
        assert state_of(crashed / ROLLBACK) == original, crashed


def test_the_checkpoint_of_an_abandoned_migration_is_replaced(directory):
    with open_store(directory) as store:
        assert "checkpoint completed" in migrate_store(directory, store, membership_in(directory))
        store.put(b"\x00\x00later", b"written by 0.1")
        store.commit()
    original = state_of(directory)

    start(directory)

    assert state_of(directory / ROLLBACK) == original


def test_a_full_disk_is_reported_before_anything_is_converted(directory):
    original = state_of(directory)

    with pytest.raises(StoreFailed, match=r"cannot be migrated from zdynamo 0\.1 .*: free space"):
        start(directory, space=FreeSpace(lambda: 0))

    assert state_of(directory) == original


def test_the_rollback_checkpoint_is_kept_until_finalizing(directory):
    start(directory)

    with closing(DataDirectory(directory)) as folder:
        folder.save(folder.load())
        assert (directory / ROLLBACK / "membership.json").exists()
        folder.save(replace(folder.load(), level=NEWEST))

    assert not (directory / ROLLBACK).exists()


def test_a_cluster_without_data_continues_to_form_around_its_founder(directory):
    edit_membership(directory, layout=None)
    shutil.rmtree(directory / "store")

    start(directory)

    saved = membership_in(directory)
    assert saved.layout.is_forming(saved.constants)
    assert saved.layout.voters == {saved.node}


@pytest.mark.parametrize("fields", [{"layout": [1, 0, []]}, {"constants": None}, {"layout": None, "records": []}])
def test_a_damaged_membership_is_not_migrated(directory, fields):
    edit_membership(directory, **fields)
    before = files_in(directory)

    with pytest.raises(StoreDamaged, match=r"membership\.json is damaged"):
        start(directory)

    assert files_in(directory) == before


def test_a_store_that_was_rolled_back_without_its_membership_is_refused(directory):
    start(directory)
    shutil.rmtree(directory / "store")
    (directory / ROLLBACK / "store").rename(directory / "store")

    with pytest.raises(ConfigError, match="restore both from the same copy"):
        start(directory)


@pytest.mark.parametrize("host", ["127.0.0.1", "localhost"])
@pytest.mark.parametrize(("constants", "is_refused"), [([16, 3, 1, 5, "founder"], True), ([16, 3, 1, 5], False)])
def test_only_a_member_that_responds_as_0_1_prevents_the_migration(directory, host, constants, is_refused):
    saved = membership_in(directory)
    (me,) = saved.records
    with zmq.Context() as context, context.socket(zmq.ROUTER) as member, ThreadPoolExecutor() as pool:
        addresses = replace(me.addresses, client=f"{host}:{member.bind_to_random_port('tcp://127.0.0.1')}")
        other = replace(me, id="0" * 16, name="b", addresses=addresses)

        check = pool.submit(require_old_members_stopped, replace(saved, records=(me, other)))
        sender, frame = member.recv_multipart()
        ((_tag, request, cluster, _token),) = msgpack.decode(frame)
        member.send_multipart([sender, msgpack.encode([[7, request, cluster, other.id, constants]])])

        if is_refused:
            with pytest.raises(ConfigError, match=r"member 'b' at .* still runs zdynamo 0\.1"):
                check.result()
        else:
            assert check.exception() is None
