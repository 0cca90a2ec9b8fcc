"""A node detects that it cannot complete its part of a layout change."""

import pytest

from zdynamo.core.transfer.progress import STALL_MS, SpaceCheck, StallCheck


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
    stall = StallCheck()
    stall.update(0, layout=3, remaining=5, done=0, skipped=0)

    assert stall.update(STALL_MS, layout=3, remaining=remaining, done=done, skipped=skipped) == is_stalled
