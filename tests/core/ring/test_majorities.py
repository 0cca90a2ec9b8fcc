"""Which partitions lack a voting majority, and why."""

import pytest
from support.nodes import layout_changing, layout_owned_by
from support.snapshots import with_locks

from zdynamo.core.ring.majorities import missing_majorities

LAYOUT = with_locks(layout_owned_by("abc", "abc", "cde"))
ALL = list(range(16))


@pytest.mark.parametrize(
    ("down", "not_voting", "removed", "expected"),
    [
        ("", {}, "", ([], [])),
        ("c", {}, "", ([], [])),
        ("ab", {}, "", ([0, 1], [])),
        ("a", {"b": (1,)}, "", ([1], [])),
        ("", {"a": (0, 1), "b": (1,)}, "", ([], [1])),
        ("c", {"a": (0,), "b": (0,)}, "", ([], [0])),
        ("cd", {}, "c", ([2], [])),
        ("cd", {}, "cd", ([], [2])),
    ],
)
def test_a_partition_needs_recovery_only_if_starting_its_owners_cannot_help(down, not_voting, removed, expected):
    reports = {node: not_voting.get(node, ()) for node in "abcde" if node not in down}

    assert missing_majorities(LAYOUT, reports, removed) == expected


def test_no_majority_is_needed_without_a_linearizable_bucket():
    assert missing_majorities(layout_owned_by("abc"), {"a": ()}) == ([], [])


def test_a_moving_partition_needs_majorities_of_its_old_and_new_owners():
    layout = with_locks(layout_changing("abc", "abd"))

    assert missing_majorities(layout, dict.fromkeys("ab", ())).partitions == []
    assert missing_majorities(layout, dict.fromkeys("ac", ())).down == ALL
    assert missing_majorities(layout, dict.fromkeys("ad", ())).down == ALL
