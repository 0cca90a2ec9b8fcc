"""The lock of a data directory, and the errors for a directory that a node cannot use."""

from contextlib import closing

import pytest

from zdynamo.errors import ConfigError, StoreDamaged
from zdynamo.server.data_directory import DataDirectory, in_use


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
