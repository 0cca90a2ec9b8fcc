"""Transfer delays extend timeouts while they are recent, and response budgets limit what a turn reads."""

import pytest

from zdynamo.core.congestion import CONNECTION_BYTES_MAX, DELAY_KEPT_MS, LARGE_BYTES, ResponseBudget, TransferDelays

EXPIRY_MS = DELAY_KEPT_MS + 2 * 900  # Of a delay of 900 ms that was observed at time 0.


@pytest.mark.parametrize(
    ("age_ms", "observed_at_ms", "asked_at_ms", "expected_ms"),
    [
        pytest.param(100, 1, EXPIRY_MS - 1, 900, id="a shorter delay leaves the peak"),
        pytest.param(100, 1, EXPIRY_MS, 0, id="a shorter delay does not renew the peak"),
        pytest.param(900, 1, EXPIRY_MS, 900, id="an equal delay renews the peak"),
        pytest.param(950, 1, 1, 950, id="a longer delay replaces the peak"),
        pytest.param(100, EXPIRY_MS, EXPIRY_MS, 100, id="any delay replaces an expired peak"),
    ],
)
def test_the_longest_recent_delay_applies(age_ms, observed_at_ms, asked_at_ms, expected_ms):
    delays = TransferDelays()
    delays.observe("b", 900, now_ms=0, inbound=True)

    delays.observe("b", age_ms, observed_at_ms, inbound=True)

    assert delays.round_trip_ms("b", asked_at_ms) == expected_ms


def test_a_round_trip_adds_both_directions_of_the_slowest_peer_that_is_still_a_member():
    delays = TransferDelays()
    delays.observe("b", 30, now_ms=0, inbound=True)
    delays.observe("b", 40, now_ms=0, inbound=False)
    delays.observe("c", 50, now_ms=0, inbound=True)

    before = [delays.round_trip_ms(peers, now_ms=0) for peers in ("bc", "cb", "c", "d")]
    delays.retain({"c"})

    assert before == [70, 70, 50, 0]
    assert delays.round_trip_ms("bc", now_ms=0) == 50


def test_a_connection_is_exhausted_by_its_own_queued_and_reserved_bytes_until_the_next_turn():
    budget = ResponseBudget()
    budget.queued["a"] = CONNECTION_BYTES_MAX - 2

    assert [budget.reserve(connection, size=1) for connection in "aaab"] == [True, True, False, True]
    assert budget.exhausted == {"a"}

    budget.begin_turn()

    assert (budget.has_capacity("a"), budget.exhausted) == (True, set())


@pytest.mark.parametrize(
    ("size", "total_max", "fits"),
    [(LARGE_BYTES, 30, True), (LARGE_BYTES + 1, 30, False), (LARGE_BYTES + 1, 31, True), (LARGE_BYTES + 1, None, True)],
)
def test_only_a_large_response_is_refused_because_of_other_connections(size, total_max, fits):
    budget = ResponseBudget()
    budget.queued["a"] = 10
    budget.reserve("b", size=20)

    assert budget.reserve("c", size, total_max) == fits
