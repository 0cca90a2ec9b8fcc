"""Hybrid logical timestamps stay acceptable to peers despite wall clock errors."""

import pytest
from support.nodes import WALL_MS, LoneNode, put, sent, view

from zdynamo.core.events import Now
from zdynamo.core.records.hybrid_clock import DOUBT_MS, HybridClock, wall_ms_of
from zdynamo.core.records.record import decode_record
from zdynamo.protocol.peer import ReplicaRefused, ReplicaStored, StoreReplica

SKEW_MS = 500
HOUR_MS = 3_600_000
MINT_EVERY_MS = 100


class Peer:
    """A hybrid clock with an adjustable wall clock offset."""

    def __init__(self, off_ms: int = 0) -> None:
        self.clock = HybridClock(SKEW_MS)
        self.off_ms = off_ms

    def looks(self, true_ms: int) -> HybridClock:
        self.clock.update(Now(true_ms, WALL_MS + true_ms + self.off_ms))
        return self.clock

    def mints(self, true_ms: int, above: int = 0) -> int:
        return self.looks(true_ms).next(above)

    def accepts(self, time: int, true_ms: int) -> bool:
        """Observe a time, and return True if it is within the allowed skew."""
        self.looks(true_ms).observe(time)
        return not self.clock.is_future(time)


def ahead_ms(time: int, true_ms: int) -> int:
    return wall_ms_of(time) - WALL_MS - true_ms


def test_timestamps_increase_with_the_wall_clock() -> None:
    peer = Peer()

    times = [peer.mints(ms // 10) for ms in range(1000)]

    assert times == sorted(set(times))


def test_timestamps_increase_when_the_wall_clock_stalls_or_steps_back_slightly() -> None:
    peer = Peer()
    times = [peer.mints(1000)]

    for off_ms in (0, 0, -3, -100, -200, 0):
        peer.off_ms = off_ms
        times.append(peer.mints(1000))

    assert times == sorted(set(times))


def test_a_timestamp_exceeds_all_observed_timestamps() -> None:
    peer = Peer()

    assert peer.accepts((WALL_MS + 100) << 16, 0)

    assert peer.mints(0) == ((WALL_MS + 100) << 16) + 1


def test_a_timestamp_exceeds_the_overwritten_one_even_after_a_restart() -> None:
    held = (WALL_MS + 100) << 16

    assert Peer().mints(0, above=held) == held + 1


def test_a_timestamp_is_in_the_future_one_millisecond_beyond_the_allowed_skew() -> None:
    first_refused = (WALL_MS + SKEW_MS + 1) << 16

    assert [Peer().accepts(time, 0) for time in (first_refused - 1, first_refused)] == [True, False]


def test_observing_a_future_timestamp_advances_the_clock_by_at_most_half_the_skew() -> None:
    peer = Peer()

    assert peer.accepts((WALL_MS + SKEW_MS) << 16, 0)

    assert ahead_ms(peer.mints(0), 0) == SKEW_MS // 2
    assert ahead_ms(peer.mints(0), 0) == SKEW_MS // 2


@pytest.mark.parametrize("ahead", [0, 100, 249, 251, 450, 500])
def test_a_peer_with_a_fast_clock_causes_no_rejections(ahead: int) -> None:
    """Timestamps propagate between the nodes while the fast peer keeps sending."""
    peers = [Peer(ahead), Peer(), Peer(), Peer(-50)]
    refused = 0

    for step in range(200):
        true_ms = step * MINT_EVERY_MS
        time = peers[step % 4].mints(true_ms)
        refused += sum(not peer.accepts(time, true_ms) for peer in peers[:3])

    assert refused == 0


def test_a_jump_ahead_by_an_hour_and_back_leaves_no_trace() -> None:
    jumps, steady = Peer(), Peer()

    for step in range(600):
        true_ms = step * MINT_EVERY_MS
        jumps.off_ms = HOUR_MS if 100 <= step < 600 else 0
        time = jumps.mints(true_ms)

        assert ahead_ms(time, true_ms) == 0
        assert steady.accepts(time, true_ms)
        assert jumps.accepts(steady.mints(true_ms), true_ms)


def test_a_persistent_forward_step_is_eventually_trusted() -> None:
    peer = Peer()
    peer.mints(0)
    peer.off_ms = HOUR_MS

    doubted = [ahead_ms(peer.mints(ms), ms) for ms in (1, DOUBT_MS)]
    believed = ahead_ms(peer.mints(DOUBT_MS + 1), DOUBT_MS + 1)

    assert (doubted, believed) == ([0, 0], HOUR_MS)


def test_a_second_forward_step_restarts_the_waiting_period() -> None:
    peer = Peer()
    peer.mints(0)
    for off_ms, at_ms in ((HOUR_MS, 1), (0, DOUBT_MS - 1), (HOUR_MS, DOUBT_MS)):
        peer.off_ms = off_ms
        peer.mints(at_ms)

    assert ahead_ms(peer.mints(2 * DOUBT_MS - 1), 2 * DOUBT_MS - 1) == 0
    assert ahead_ms(peer.mints(2 * DOUBT_MS), 2 * DOUBT_MS) == HOUR_MS


def test_a_step_back_is_followed_immediately() -> None:
    peer = Peer()
    peer.mints(0)

    peer.off_ms = -HOUR_MS

    assert ahead_ms(peer.mints(1), 1) == -HOUR_MS


def test_timestamps_increase_once_a_step_back_is_nearly_made_up() -> None:
    peer = Peer()
    before = peer.mints(0)
    peer.off_ms = -2 * SKEW_MS
    peer.looks(1)

    assert peer.mints(2 * SKEW_MS - 200) > before


def test_a_future_time_does_not_advance_the_clock() -> None:
    peer = Peer()

    peer.looks(0).observe((WALL_MS + HOUR_MS) << 16)

    assert peer.mints(0) == WALL_MS << 16


def test_replacing_a_future_time_does_not_advance_the_clock() -> None:
    assert Peer().mints(0, above=(WALL_MS + SKEW_MS + 1) << 16) == WALL_MS << 16


def test_a_clock_corrected_by_an_hour_immediately_issues_acceptable_timestamps() -> None:
    jumps, steady = Peer(HOUR_MS), Peer()
    jumps.mints(0)
    assert not steady.accepts(jumps.mints(1), 1)

    jumps.off_ms = 0

    assert steady.accepts(jumps.mints(2), 2)


def test_drift_and_small_steps_are_followed() -> None:
    peer = Peer()

    for step in range(100):
        peer.off_ms = step * (SKEW_MS // 2 - 1)
        assert ahead_ms(peer.mints(step), step) == peer.off_ms


def test_peers_accept_writes_after_a_forward_clock_step() -> None:
    node, peer = LoneNode(), LoneNode(view(me="b", others="ac"))
    node.wall_ms += HOUR_MS
    node.monotonic_ms += 10

    ((_, message),) = sent(node.submit(put(1)), StoreReplica)[:1]
    answered = peer.receive("a", message)  # type: ignore[arg-type]

    assert len(sent(answered, ReplicaStored)) == 1


def test_a_node_accepts_peer_writes_after_a_backward_clock_step() -> None:
    node, peer = LoneNode(), LoneNode(view(me="b", others="ac"))
    node.submit(put(9, b"before"))
    node.wall_ms -= HOUR_MS

    effects = peer.submit(put(1))
    answered = node.receive("b", sent(effects, StoreReplica)[0][1])  # type: ignore[arg-type]

    assert (len(sent(answered, ReplicaStored)), len(sent(answered, ReplicaRefused))) == (1, 0)


def test_a_write_is_later_than_the_value_it_replaces_after_a_coordinator_restart() -> None:
    peer, node = LoneNode(view(me="b", others="ac")), LoneNode()
    peer.wall_ms += 200
    first = sent(peer.submit(put(1)), StoreReplica)[0][1]
    node.receive("b", first)  # type: ignore[arg-type]
    restarted = LoneNode(store=node.store)

    second = sent(restarted.submit(put(2, b"k", b"w")), StoreReplica)[0][1]

    (before,), (after,) = (decode_record(message.record).siblings for message in (first, second))  # type: ignore[attr-defined]
    assert before.time < after.time
