"""Adaptive peer timeouts, and the budget for replacing unsuspected peers with fallbacks (paper 4.6)."""

import pytest
from support.nodes import ManualStep, view

from zdynamo.core.peers.timeouts import (
    BYTES_PER_MS,
    FALLBACK_BURST,
    FALLBACK_SHARE,
    TIMEOUT_FACTOR_MAX,
    TIMEOUTS_MAX,
    PeerTimeouts,
)
from zdynamo.core.ring.placement import Placement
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


def with_four_peers(suspects: str = "") -> PeerTimeouts:
    placement = Placement(view(others="bcde", layout="abcde"))
    placement.suspects = frozenset(suspects)
    return PeerTimeouts(ManualStep(placement), TIMEOUT_MS)


@pytest.mark.parametrize(
    ("pings_ms", "is_free"),
    [
        pytest.param({"b": 900, "c": 900, "d": 1, "e": 1}, True, id="two are slow"),
        pytest.param({"c": 1, "d": 1, "b": 900, "e": 1}, True, id="one ping is recent"),
        pytest.param({"c": 1, "d": 1, "e": 1, "b": 900}, False, id="no ping is recent"),
        pytest.param({"b": 900, "c": 900, "d": 900, "e": 1}, False, id="most are slow"),
        pytest.param({"b": 900, "c": 200, "d": 200, "e": 200}, False, id="all are slow"),
        pytest.param({"b": 150, "c": 90, "d": 90, "e": 90}, False, id="all are nearly as slow"),
    ],
)
def test_replacing_a_slow_peer_is_free_only_if_it_is_an_outlier(pings_ms: dict[str, int], is_free: bool) -> None:
    knows = with_four_peers()
    for peer, ping_ms in pings_ms.items():
        sent_at_ms = knows._step.now_ms
        knows._step.move_to(sent_at_ms + ping_ms)
        knows.round_trips.measure(peer, sent_at_ms)

    replaced = sum(knows.may_replace("b") for _ in range(100))

    assert replaced == (100 if is_free else FALLBACK_BURST)


def test_replacing_a_suspect_uses_no_budget() -> None:
    knows = with_four_peers(suspects="c")

    assert all(knows.may_replace("c") for _ in range(1000))
    assert sum(knows.may_replace("b") for _ in range(1000)) == FALLBACK_BURST


def test_unsuspected_peers_are_replaced_in_a_tenth_of_requests() -> None:
    knows = with_four_peers()
    while knows.may_replace("b"):
        pass

    replaced = 0
    for _ in range(1000):
        knows.requests += 1
        replaced += knows.may_replace("b")

    assert 1000 * FALLBACK_SHARE - 1 <= replaced <= 1000 * FALLBACK_SHARE


def test_unused_budget_accumulates_up_to_a_limit() -> None:
    knows = with_four_peers()
    knows.requests = 1_000_000

    assert sum(knows.may_replace("b") for _ in range(1000)) == FALLBACK_BURST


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
