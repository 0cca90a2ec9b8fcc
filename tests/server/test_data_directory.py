"""The lock of a data directory, and the errors for a directory that a node cannot use."""

from contextlib import closing
from types import SimpleNamespace

import pytest

from zdynamo.errors import ConfigError, StoreDamaged
from zdynamo.server.data_directory import DataDirectory, in_use
from zdynamo.storage.memory import MemoryStore


def test_a_directory_has_one_user_at_a_time(tmp_path):
    assert not in_use(tmp_path)

    with closing(DataDirectory(tmp_path)):
        assert in_use(tmp_path)
        with pytest.raises(ConfigError, match="in use by another node"):
            DataDirectory(tmp_path)

    assert not in_use(tmp_path)


def test_a_new_directory_is_closed_to_other_users(tmp_path):
    with closing(DataDirectory(tmp_path / "nodes" / "a")) as directory:
        assert directory.path.stat().st_mode & 0o007 == 0


@pytest.mark.parametrize(
    ("name", "remedy"), [("membership.json", "restore a backup"), ("store/FORMAT", "delete only this file")]
)
def test_each_damaged_file_has_its_own_remedy(tmp_path, name, remedy):
    (tmp_path / "store").mkdir()
    (tmp_path / name).write_text("{")

    with closing(DataDirectory(tmp_path)) as directory, pytest.raises(StoreDamaged, match=f"{name} .*{remedy}"):
        directory.load()


def test_an_unreadable_membership_is_not_treated_as_a_new_node(tmp_path):
    (tmp_path / "membership.json").mkdir()

    with closing(DataDirectory(tmp_path)) as directory, pytest.raises(ConfigError, match="cannot be read"):
        directory.load()


def prepare(path):
    """Prepare the directory as a starting node does, and return the events that it logs."""
    events = []
    log = SimpleNamespace(note=lambda _, event, __: events.append(event))
    with closing(DataDirectory(path)) as directory:
        directory.prepare(directory.load(), MemoryStore(), log)
    return events


@pytest.mark.parametrize("name", ["store", "store.damaged", "store.kept-1", "checkpoint", "rollback-0.1"])
def test_existing_data_is_closed_to_other_users_but_not_to_the_group(tmp_path, name):
    paths = [tmp_path, tmp_path / "unrelated", tmp_path / name]
    for path in paths:
        path.mkdir(exist_ok=True)
        path.chmod(0o2775)

    assert prepare(tmp_path) == []
    assert [path.stat().st_mode & 0o7777 for path in paths] == [0o2775, 0o2775, 0o2770]


@pytest.mark.parametrize(("mode", "events"), [(0o755, ["data.readable"]), (0o750, [])])
def test_a_node_that_cannot_protect_its_data_warns_and_starts(tmp_path, monkeypatch, mode, events):
    def refuse(*_, **__):
        raise PermissionError

    (tmp_path / "store").mkdir()
    (tmp_path / "store").chmod(0o777)
    tmp_path.chmod(mode)
    monkeypatch.setattr("os.chmod", refuse)

    assert prepare(tmp_path) == events
