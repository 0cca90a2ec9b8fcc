"""Relaying pings for other members."""

from zdynamo.core.events import Send
from zdynamo.core.membership.detector.indirect_pings import RELAYED_MAX, WAIT_MAX_MS, RelayedPings
from zdynamo.protocol.peer import IndirectPing, IndirectPong


def relayed(wait_ms: int = 300) -> RelayedPings:
    """Return a relay that has sent ping 5 to `x` for `a`."""
    relay = RelayedPings()
    assert relay.begin("a", IndirectPing(1, "x", wait_ms), number=5, now_ms=1_000)
    return relay


def test_a_pong_is_reported_to_the_requester() -> None:
    relay = relayed()
    relay.begin("b", IndirectPing(9, "x", 300), number=6, now_ms=1_000)
    relay.begin("b", IndirectPing(10, "y", 300), number=7, now_ms=1_000)

    reports = relay.on_pong("x", 6)

    assert reports == [Send("a", IndirectPong(1, "x", True, False)), Send("b", IndirectPong(9, "x", True, False))]
    assert relay.on_pong("x", 6) == []


def test_a_pong_for_an_earlier_ping_is_ignored() -> None:
    assert relayed().on_pong("x", 4) == []


def test_an_unanswered_ping_is_reported_at_the_timeout() -> None:
    relay = relayed()

    early, late, again = (relay.expire(now_ms, stalled=False) for now_ms in (1_299, 1_300, 1_301))

    assert (early, late, again) == ([], [Send("a", IndirectPong(1, "x", False, False))], [])


def test_a_stalled_relay_reports_the_stall_and_extends_the_timeout() -> None:
    relay = relayed()

    relay.shift(500)
    early, late = (relay.expire(now_ms, stalled=True) for now_ms in (1_799, 1_800))

    assert (early, late) == ([], [Send("a", IndirectPong(1, "x", False, True))])


def test_relayed_pings_are_bounded() -> None:
    relay = relayed()

    taken = [relay.begin("a", IndirectPing(number, "x", 300), 5, 1_000) for number in range(RELAYED_MAX + 10)]

    assert sum(taken) == RELAYED_MAX - 1
    relay.expire(2_000, stalled=False)
    assert all(relay.begin("a", IndirectPing(number, "x", 300), 6, 2_000) for number in range(RELAYED_MAX))


def test_the_requested_timeout_is_clamped() -> None:
    assert relayed(wait_ms=2**60).deadlines_ms == [1_000 + WAIT_MAX_MS]
    assert relayed(wait_ms=-(2**60)).deadlines_ms == [1_000]
