"""A backup is valid only if the cluster did not change, and its nodes restart with the cluster's saved state."""

import pytest
from msgspec.structs import replace
from support.nodes import CLUSTER, layout_changing, member
from support.topologies import topology

from zdynamo.core.membership.restored import backed_up, is_outdated, missing_members
from zdynamo.core.membership.validation import NUMBER_MAX
from zdynamo.protocol.levels import NEWEST

BACKUP = backed_up("backup", topology())


@pytest.mark.parametrize(
    ("later", "is_current"),
    [
        (topology(down="c"), True),
        (topology(layout=layout_changing("abc", "ab")), False),
        (topology(level=replace(NEWEST, prepared=NEWEST.prepared + 1)), False),
    ],
)
def test_a_new_layout_or_a_prepared_level_invalidates_the_checkpoints(later, is_current):
    assert BACKUP.is_current(later) == is_current


def test_one_restarted_participant_makes_a_backup_outdated():
    assert not is_outdated([member("a"), member("z")], topology())
    assert is_outdated([member("a"), member("b", generation=0)], topology())


@pytest.mark.parametrize(("cluster", "is_rejoining", "forgotten_to"), [(CLUSTER, True, NUMBER_MAX), ("new", False, 0)])
def test_only_a_node_that_rejoins_the_original_cluster_has_forgotten_votes(cluster, is_rejoining, forgotten_to):
    saved = BACKUP.membership_of(member("b"), cluster)

    assert (saved.is_rejoining, saved.votes_forgotten_to) == (is_rejoining, forgotten_to)
    assert (saved.layout, saved.level) == (BACKUP.layout, NEWEST)


@pytest.mark.parametrize(
    ("down", "recovered", "w", "missing"),
    [("c", "ab", 2, ""), ("c", "ab", 1, "c"), ("c", "a", 2, "bc"), ("c", "a", 3, ""), ("bc", "a", 3, "bc")],
)
def test_a_backup_needs_a_majority_and_may_lack_fewer_than_w_copies(down, recovered, w, missing):
    assert missing_members(topology(down=down), set(recovered), w) == list(missing)


@pytest.mark.parametrize(("owners", "missing"), [("c", ["c"]), ("bc", [])])
def test_a_backup_of_a_growing_cluster_needs_its_only_owner(owners, missing):
    growing = topology(down="c", layout=layout_changing(owners, "abc"))

    assert missing_members(growing, {"a", "b"}, w=2) == missing
