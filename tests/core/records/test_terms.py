"""After a loss of data, terms continue above all that the lost stores can have granted."""

import pytest

from zdynamo.core.records.terms import LEAP_TERM_MAX, LEAP_TERMS, term_after_loss

KNOWN_AT_S = 1_800_000_000


@pytest.mark.parametrize(
    ("known_term", "now_s", "expected"),
    [
        pytest.param(0, KNOWN_AT_S, KNOWN_AT_S + LEAP_TERMS, id="no known term"),
        pytest.param(KNOWN_AT_S + 9, KNOWN_AT_S + 60, KNOWN_AT_S + 60 + LEAP_TERMS, id="a small lead"),
        pytest.param(KNOWN_AT_S + LEAP_TERMS - 9, KNOWN_AT_S, KNOWN_AT_S + 2 * LEAP_TERMS, id="an earlier leap"),
        pytest.param(KNOWN_AT_S + LEAP_TERMS, KNOWN_AT_S + LEAP_TERMS, KNOWN_AT_S + 3 * LEAP_TERMS, id="an old backup"),
        pytest.param(KNOWN_AT_S, KNOWN_AT_S - 3 * LEAP_TERMS, KNOWN_AT_S + LEAP_TERMS, id="a clock that is behind"),
        pytest.param(LEAP_TERM_MAX - 9, KNOWN_AT_S, LEAP_TERM_MAX, id="near the limit"),
        pytest.param(LEAP_TERM_MAX, KNOWN_AT_S, LEAP_TERM_MAX + 1, id="at the limit"),
    ],
)
def test_the_next_term_is_a_leap_ahead_of_the_clock_and_keeps_earlier_leaps(known_term, now_s, expected):
    assert term_after_loss(known_term, known_at_ms=1_000 * KNOWN_AT_S, wall_ms=1_000 * now_s) == expected
