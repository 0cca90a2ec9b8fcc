"""The state of a suspect, given the elapsed time and the results of indirect pings."""

import pytest

from zdynamo.core.membership.detector.indirect_pings import IndirectProbe, Outcome
from zdynamo.core.membership.detector.suspicion import (
    Relays,
    state_after_reprobe,
    state_of_suspect,
    timeout_min_ms,
    timeout_ms,
)
from zdynamo.protocol.cluster import MemberState

NO_RELAYS, THREE = Relays(0, 0), Relays(3, 3)
CUT_OFF = Relays(0, 3)  # all others are suspects themselves


def probe(*outcomes: Outcome, asked: int = 3, until_ms: int = 600) -> IndirectProbe:
    """Probe through several relays, the first of which have reported these results."""
    relays = [str(number) for number in range(asked)]
    indirect = IndirectProbe(7, frozenset(relays), until_ms)
    for relay, outcome in zip(relays, outcomes, strict=False):
        indirect.on_response(relay, 7, outcome)
    return indirect


@pytest.mark.parametrize(
    ("asked", "confirmed", "expected_ms"),
    [
        (0, 0, 600),  # Without relays, local evidence is enough.
        (3, 0, 1800),
        (3, 1, 1200),
        (3, 2, 849),
        (3, 3, 600),
        (1, 0, 1800),
        (1, 1, 600),
        (2, 1, 1043),
    ],
)
def test_each_confirmation_shortens_the_wait(asked: int, confirmed: int, expected_ms: int) -> None:
    assert timeout_ms(600, asked, confirmed) == expected_ms


@pytest.mark.parametrize(
    ("cause", "multiplier", "stalled_ms", "expected_ms"),
    [
        ("silent", 1.0, 0, 600),
        ("unanswered", 1.0, 0, 600),
        ("timeouts", 1.0, 0, 600),
        ("new", 1.0, 0, 2000),
        ("lost", 1.0, 0, 300),
        ("silent", 2.0, 0, 1200),
        ("lost", 2.0, 0, 600),
        ("silent", 1.0, 500, 1100),
        ("silent", 1.0, 60_000, 1600),
        ("lost", 1.0, 500, 300),  # no stall explains a closed connection
    ],
)
def test_the_minimum_wait_depends_on_the_cause_and_on_stalls(
    cause: str, multiplier: float, stalled_ms: int, expected_ms: int
) -> None:
    assert timeout_min_ms(cause, 600, multiplier=multiplier, stalled_ms=stalled_ms) == expected_ms  # type: ignore[arg-type]


@pytest.mark.parametrize(
    ("outcomes", "waited_ms", "expected"),
    [
        (("missed", "missed", "missed"), 599, "suspect"),
        (("missed", "missed", "missed"), 600, "down"),
        (("missed", "missed"), 848, "suspect"),
        (("missed", "missed"), 849, "down"),
        (("missed", "missed", "stalled"), 848, "suspect"),  # A stalled relay does not confirm.
        (("stalled", "stalled", "stalled"), 1799, "suspect"),
        (("stalled", "stalled", "stalled"), 1800, "down"),
        ((), 1799, "suspect"),  # No relay responds, so this node may be isolated.
        ((), 1800, "down"),
        (("missed", "missed", "reached"), 1199, "suspect"),  # The member is alive, so the wait is longer.
        (("missed", "missed", "reached"), 1200, "unreachable"),
        (("reached",), 60_000, "unreachable"),
    ],
)
def test_the_state_follows_from_relay_reports_and_elapsed_time(
    outcomes: tuple[Outcome, ...], waited_ms: int, expected: MemberState
) -> None:
    assert state_of_suspect(waited_ms, 600, THREE, probe(*outcomes), now_ms=waited_ms) == expected


def test_no_member_is_marked_down_while_relay_reports_are_pending() -> None:
    asked_late = probe("missed", "missed", until_ms=3_000)

    states = [state_of_suspect(2_000, 600, THREE, asked_late, now_ms) for now_ms in (2_999, 3_000)]

    assert states == ["suspect", "down"]


@pytest.mark.parametrize(
    ("relays", "waited_ms", "expected"),
    [
        (NO_RELAYS, 599, "suspect"),
        (NO_RELAYS, 600, "down"),
        (CUT_OFF, 1799, "suspect"),
        (CUT_OFF, 1800, "down"),
        (THREE, 60_000, "suspect"),  # The relays must be queried first.
    ],
)
def test_the_state_without_a_probe_depends_on_the_available_relays(
    relays: Relays, waited_ms: int, expected: MemberState
) -> None:
    assert state_of_suspect(waited_ms, 600, relays, None, now_ms=waited_ms) == expected


@pytest.mark.parametrize(
    ("before", "outcomes", "expected"),
    [
        ("down", ("reached",), "unreachable"),
        ("down", ("missed",), "down"),
        ("down", (), "down"),
        ("unreachable", ("missed", "reached"), "unreachable"),
        ("unreachable", ("missed", "stalled"), "down"),
        ("unreachable", ("stalled", "stalled"), "unreachable"),
        ("unreachable", (), "unreachable"),
    ],
)
def test_a_failed_member_is_reevaluated(
    before: MemberState, outcomes: tuple[Outcome, ...], expected: MemberState
) -> None:
    assert state_after_reprobe(before, THREE, probe(*outcomes)) == expected


def test_a_member_that_only_others_reached_is_down_when_there_are_no_others_left() -> None:
    assert [state_after_reprobe("unreachable", relays, None) for relays in (THREE, CUT_OFF, NO_RELAYS)] == [
        "unreachable", "unreachable", "down",
    ]  # fmt: skip


def test_unsolicited_duplicate_and_unrelated_reports_are_ignored() -> None:
    indirect = probe("missed")

    indirect.on_response("non-member", 7, "reached")
    indirect.on_response("1", 6, "reached")
    indirect.on_response("0", 7, "reached")

    assert indirect.outcomes == {"0": "missed"}
