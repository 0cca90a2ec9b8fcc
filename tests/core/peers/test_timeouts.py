"""Adaptive peer timeouts (paper 4.6)."""

import pytest
from support.nodes import ManualStep

from zdynamo.core.peers.timeouts import (
    BYTES_PER_MS,
    TIMEOUT_FACTOR_MAX,
    TIMEOUTS_MAX,
    PeerTimeouts,
)
from zdynamo.protocol.peer import FetchReplica, PeerMessage, Ping, ReplicaFetched, ReplicaRefused, ReplicaStored

TIMEOUT_MS = 100


def report_latency(knows: PeerTimeouts, peer: str, *took_ms: int) -> None:
    """Report latencies as a coordinator does: only those above `quick_ms`."""
    for took in took_ms:
        if took > knows.quick_ms:
            knows.answered(peer, took)


def test_a_new_peer_has_the_configured_timeout() -> None:
    knows = PeerTimeouts(ManualStep(), TIMEOUT_MS)

    assert knows.timeout_ms(("b", "c"), 0) == TIMEOUT_MS


def test_fast_responses_are_not_tracked() -> None:
    knows = PeerTimeouts(ManualStep(), TIMEOUT_MS)

    report_latency(knows, "b", *range(TIMEOUT_MS // 2 + 1))

    assert (knows.timeout_ms(("b",), 0), knows._peak_ms) == (TIMEOUT_MS, {})


def test_the_timeout_of_a_slow_peer_is_twice_its_latency() -> None:
    knows = PeerTimeouts(ManualStep(), TIMEOUT_MS)

    report_latency(knows, "b", 180)

    assert knows.timeout_ms(("b",), 0) == 360
    assert knows.timeout_ms(("c",), 0) == TIMEOUT_MS
    assert knows.timeout_ms(("b", "c"), 0) == 360


def test_the_timeout_is_capped() -> None:
    knows = PeerTimeouts(ManualStep(), TIMEOUT_MS)

    report_latency(knows, "b", 60_000)

    assert knows.timeout_ms(("b",), 0) == TIMEOUT_FACTOR_MAX * TIMEOUT_MS


def test_the_timeout_decays_when_a_peer_is_fast_again() -> None:
    knows = PeerTimeouts(ManualStep(), TIMEOUT_MS)
    report_latency(knows, "b", 400)

    waits = []
    for _ in range(300):
        report_latency(knows, "b", 5)
        waits.append(knows.timeout_ms(("b",), 0))

    assert waits == sorted(waits, reverse=True)
    assert waits[100] < 400 < waits[0]
    assert (waits[-1], knows._peak_ms) == (TIMEOUT_MS, {})


def test_timeouts_are_per_peer() -> None:
    knows = PeerTimeouts(ManualStep(), TIMEOUT_MS)
    report_latency(knows, "b", 400)

    report_latency(knows, "c", *(5 for _ in range(300)))

    assert knows.timeout_ms(("b",), 0) == 800
    assert knows.timeout_ms(("c",), 0) == TIMEOUT_MS


def test_large_records_have_longer_timeouts() -> None:
    knows = PeerTimeouts(ManualStep(), TIMEOUT_MS)

    assert knows.timeout_ms(("b",), 100 * BYTES_PER_MS) == TIMEOUT_MS + 100


def time_out(knows: PeerTimeouts, peer: str, began_ms: int, now_ms: int) -> bool:
    knows._step.move_to(now_ms)
    return knows.timed_out(peer, began_ms)


def timeouts(knows: PeerTimeouts, peer: str, count: int, from_ms: int = 0) -> list[bool]:
    """Report consecutive timeouts, and return whether each exceeded the threshold."""
    times_ms = [from_ms + number * TIMEOUT_MS for number in range(count)]
    return [time_out(knows, peer, at_ms, at_ms + TIMEOUT_MS) for at_ms in times_ms]


def test_consecutive_timeouts_flag_a_peer() -> None:
    knows = PeerTimeouts(ManualStep(), TIMEOUT_MS)

    assert timeouts(knows, "b", 2 * TIMEOUTS_MAX) == 2 * ([False] * (TIMEOUTS_MAX - 1) + [True])


def test_concurrent_timeouts_count_once() -> None:
    knows = PeerTimeouts(ManualStep(), TIMEOUT_MS)

    assert not any(time_out(knows, "b", began_ms, TIMEOUT_MS) for began_ms in range(TIMEOUT_MS))


def test_consecutive_timeouts_are_counted_per_peer() -> None:
    knows = PeerTimeouts(ManualStep(), TIMEOUT_MS)

    for at_ms in range(0, TIMEOUTS_MAX * TIMEOUT_MS, TIMEOUT_MS):
        peer = "b" if at_ms else "c"
        assert not time_out(knows, peer, at_ms, at_ms + TIMEOUT_MS)


@pytest.mark.parametrize(
    "answer",
    [ReplicaStored(1), ReplicaFetched(1, True, 0, b""), ReplicaRefused(1, "disk")],
    ids=type,
)
def test_any_response_resets_the_timeout_count(answer: PeerMessage) -> None:
    knows = PeerTimeouts(ManualStep(), TIMEOUT_MS)
    timeouts(knows, "b", TIMEOUTS_MAX - 1)

    knows.on_frame("b", (Ping(1), answer))

    assert not any(timeouts(knows, "b", TIMEOUTS_MAX - 1, from_ms=10_000))


@pytest.mark.parametrize("message", [Ping(1), FetchReplica(1, 100, 1, b"")], ids=type)
def test_a_request_from_a_peer_does_not_reset_the_timeout_count(message: PeerMessage) -> None:
    knows = PeerTimeouts(ManualStep(), TIMEOUT_MS)
    timeouts(knows, "b", TIMEOUTS_MAX - 1)

    knows.on_frame("b", (message,))

    assert timeouts(knows, "b", 1, from_ms=10_000) == [True]
