"""A node detects that it cannot complete its part of a layout change."""

import pytest
from msgspec.structs import replace
from support.nodes import PARTITIONS, LoneNode, layout_changing, layout_owned_by, sent, view

from zdynamo.core.events import Tick, ViewChanged
from zdynamo.core.transfer.progress import SpaceCheck, StallCheck
from zdynamo.protocol.cluster import LayoutMember
from zdynamo.protocol.layouts import LayoutStatusRequest, LayoutStatusResponse
from zdynamo.protocol.peer import Table

STALL_MS = 60_000


def update(stall, now_ms, *, layout, remaining, done=0, skipped=0, is_balanced=False):
    return stall.update(now_ms, layout=layout, remaining=remaining, done=done, skipped=skipped, is_balanced=is_balanced)


@pytest.mark.parametrize(("free_bytes", "lacks_space"), [(300, True), (500, False)])
def test_the_space_that_a_rollback_frees_does_not_allow_another_attempt(free_bytes, lacks_space):
    space = SpaceCheck()
    space.update(50, 300, is_low=False, is_receiving=False)
    space.update(250, 100, is_low=True, is_receiving=True)

    assert space.update(50, free_bytes, is_low=False, is_receiving=False) == lacks_space


@pytest.mark.parametrize(
    ("remaining", "done", "skipped", "is_stalled"),
    [(5, 0, 0, True), (5, 9, 0, False), (5, 9, 1, True), (4, 9, 1, False)],
)
def test_records_count_as_progress_unless_their_transfer_has_to_start_again(remaining, done, skipped, is_stalled):
    stall = StallCheck(STALL_MS)
    update(stall, 0, layout=3, remaining=5)

    assert update(stall, STALL_MS, layout=3, remaining=remaining, done=done, skipped=skipped) == is_stalled


def test_the_next_attempt_requires_twice_the_space_that_the_failed_one_used():
    space = SpaceCheck()
    space.update(50, 300, is_low=False, is_receiving=False)
    space.update(250, 100, is_low=True, is_receiving=True)

    lacks_space = [space.update(50, free_bytes, is_low=False, is_receiving=False) for free_bytes in (499, 500, 499)]

    assert lacks_space == [True, False, False]


@pytest.mark.parametrize(("rollback_ms", "expected"), [(STALL_MS, [True, True, False]), (STALL_MS - 1, [False] * 3)])
def test_only_a_stalled_node_refuses_work_for_a_while_after_a_rollback(rollback_ms, expected):
    stall = StallCheck(STALL_MS)
    for now_ms in (0, rollback_ms):
        update(stall, now_ms, layout=3, remaining=5)

    times_ms = (rollback_ms, rollback_ms + STALL_MS - 1, rollback_ms + STALL_MS)

    assert [update(stall, now_ms, layout=4, remaining=0) for now_ms in times_ms] == expected


def test_a_node_without_work_is_never_stalled():
    stall = StallCheck(STALL_MS)

    assert not any(update(stall, now_ms, layout=3, remaining=0) for now_ms in (0, STALL_MS))


def test_the_pause_after_a_rollback_ends_once_nothing_is_left_to_move():
    stall = StallCheck(STALL_MS)
    for now_ms in (0, STALL_MS):
        update(stall, now_ms, layout=3, remaining=5)

    assert update(stall, STALL_MS + 1, layout=4, remaining=0)
    assert not update(stall, STALL_MS + 2, layout=5, remaining=0, is_balanced=True)


@pytest.mark.parametrize(("is_recalling", "lacking"), [(True, PARTITIONS), (False, 0)])
def test_a_sole_owner_reports_the_moving_partitions_that_it_has_yet_to_recover(is_recalling, lacking):
    joining = layout_changing("a", "abc")
    node = LoneNode(replace(view(layout=joining, took_over=True), is_recalling=is_recalling))
    node.receive("b", Table((), joining, answer=False))
    node.step(Tick())

    ((_, status),) = sent(node.receive("b", LayoutStatusRequest(joining.number)), LayoutStatusResponse)

    assert status.lacking == lacking


def test_a_member_that_has_given_up_its_rounds_stays_droppable_until_the_next_layout():
    owners = layout_owned_by(*["bc"] * PARTITIONS)
    layout = replace(owners, members=(*owners.members, LayoutMember("d", "", 1)))
    node = LoneNode(view("d", layout=layout))

    def is_droppable():
        ((_, status),) = sent(node.receive("b", LayoutStatusRequest(1)), LayoutStatusResponse)
        return status.is_stalled and not status.hints

    before = is_droppable()
    node.node.replica.partitions.give_up_rounds()
    given_up = is_droppable()
    node.step(ViewChanged(view("d", number=2, layout=replace(layout, number=2))))

    assert (before, given_up, is_droppable()) == (False, True, False)
