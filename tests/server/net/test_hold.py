"""A busy node holds its clients' input until its requests are answered, but only while peers respond quickly."""

import pytest

from zdynamo.server.net.hold import FRAME_REQUESTS_MAX, HOLD_MS_MAX, REQUESTS_MIN, SUSPENSION_MS_MAX, Hold

SMALL_FRAMES = [(b"one", ["request"]), (b"other", ["request"])]
BUSY = REQUESTS_MIN


def test_a_hold_ends_when_the_requests_are_answered():
    hold = Hold()
    hold.on_read(SMALL_FRAMES, BUSY, 100)
    assert hold.remaining_ms(1, 103) == HOLD_MS_MAX - 3
    assert hold.remaining_ms(0, 104) == 0
    assert hold.remaining_ms(BUSY, 105) == 0


@pytest.mark.parametrize(
    ("frames", "unanswered"), [(SMALL_FRAMES, BUSY - 1), ([(b"one", ["request"] * (FRAME_REQUESTS_MAX + 1))], BUSY)]
)
def test_few_clients_and_clients_that_batch_are_not_held(frames, unanswered):
    hold = Hold()
    hold.on_read(frames, unanswered, 100)
    assert hold.remaining_ms(unanswered, 100) == 0


def held_ms(hold, times):
    """Return for how many of these milliseconds a node whose requests are never all answered holds its input."""
    held = 0
    for now_ms in times:
        if hold.remaining_ms(BUSY, now_ms):
            held += 1
        else:
            hold.on_read(SMALL_FRAMES, BUSY, now_ms)
    return held


def test_a_node_with_slow_peers_soon_holds_almost_no_input():
    hold = Hold()
    assert held_ms(hold, range(SUSPENSION_MS_MAX)) <= 10 * HOLD_MS_MAX
    assert held_ms(hold, range(SUSPENSION_MS_MAX, 2 * SUSPENSION_MS_MAX)) <= HOLD_MS_MAX


def test_a_hold_that_ends_in_time_resets_the_suspension():
    hold = Hold()
    held_ms(hold, range(1_000))
    hold.on_read(SMALL_FRAMES, BUSY, 5_000)
    assert hold.remaining_ms(0, 5_001) == 0
    assert held_ms(hold, range(5_001, 5_001 + 3 * HOLD_MS_MAX + 1)) > HOLD_MS_MAX
