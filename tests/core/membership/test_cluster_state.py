"""Does a node find out that it goes on from an old copy of its data folder? The members remember its later starts."""

import pytest
from support.memberships import WALL_MS, LoneMembership, logged_events
from support.nodes import layout_of, member

from zdynamo.core.membership.events import NewView, Persist, SavedMembership
from zdynamo.keyspace import HASH_VERSION
from zdynamo.protocol.cluster import Constants, MemberRecord


def saved(generation: int = 4, old_copy: int = 0) -> SavedMembership:
    constants = Constants(16, 3, HASH_VERSION, 1)
    return SavedMembership("a", "cluster", generation, constants, layout=layout_of("a"), old_copy=old_copy)


def remembered(generation: int, *, version: int = 50, **fields: object) -> MemberRecord:
    """Node `a`, as another process of it has told."""
    return member("a", generation, version, **{"process_id": "another", "started_ms": WALL_MS - 1, **fields})


@pytest.mark.parametrize("started_ms", [WALL_MS - 1, WALL_MS + 3_600_000], ids=["clock-right", "clock-behind"])
def test_a_later_start_that_others_remember_makes_the_folder_an_old_copy_and_that_is_saved_first(
    started_ms: int,
) -> None:
    a = LoneMembership(saved(generation=4))

    effects = a.rumor(remembered(generation=7, started_ms=started_ms))

    views = [effect.view for effect in effects if isinstance(effect, NewView)]
    saves = [effect.saved for effect in effects if isinstance(effect, Persist)]
    assert [(view.me.generation, view.old_copy) for view in views] == [(8, 8)]
    assert [(save.generation, save.old_copy) for save in saves] == [(8, 8)]
    assert logged_events(effects) == ["member.old_copy"]


def test_an_old_copy_that_was_found_is_told_again_after_a_restart() -> None:
    assert LoneMembership(saved(generation=8, old_copy=8)).view.old_copy == 8


def test_an_old_copy_that_has_said_more_than_the_later_start_hears_of_it_all_the_same() -> None:
    a = LoneMembership(saved(generation=4))
    for version in (60, 70):  # nobody's: it says what is true above them
        a.rumor(remembered(generation=4, version=version))

    a.rumor(remembered(generation=7, process_id="a third"))

    assert a.view.old_copy == 8


def test_the_start_before_this_one_makes_no_old_copy() -> None:
    a = LoneMembership(saved(generation=4))

    effects = a.rumor(remembered(generation=4))

    assert a.view.old_copy == 0
    assert logged_events(effects) == []
