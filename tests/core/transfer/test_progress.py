"""A node detects that it cannot complete its part of a layout change."""

import pytest

from zdynamo.core.transfer.progress import SpaceCheck, StallCheck

STALL_MS = 60_000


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
    stall.update(0, layout=3, remaining=5, done=0, skipped=0)

    assert stall.update(STALL_MS, layout=3, remaining=remaining, done=done, skipped=skipped) == is_stalled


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
        stall.update(now_ms, layout=3, remaining=5, done=0, skipped=0)

    times_ms = (rollback_ms, rollback_ms + STALL_MS - 1, rollback_ms + STALL_MS)

    assert [stall.update(now_ms, layout=4, remaining=0, done=0, skipped=0) for now_ms in times_ms] == expected


def test_a_node_without_work_is_never_stalled():
    stall = StallCheck(STALL_MS)

    assert not any(stall.update(now_ms, layout=3, remaining=0, done=0, skipped=0) for now_ms in (0, STALL_MS))
