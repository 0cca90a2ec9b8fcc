"""The choice of terms. Versions and fencing tokens derive from them, and must increase even after data is lost."""

from zdynamo.protocol.linearizable import TERM_MAX

LEAP_TERMS = 2**22  # As far as the clock advances terms in 48 days, or competing proposers in about 18 hours.
LEAP_TERM_MAX = TERM_MAX * 3 // 4  # No leap goes beyond this, so that 2**31 claims remain.


def clock_term(wall_ms: int) -> int:
    """Return the lowest term to claim. Terms follow the clock so that versions keep increasing after a restore."""
    return min(wall_ms // 1000, TERM_MAX // 2)


def term_after_loss(known_term: int, known_at_ms: int, wall_ms: int) -> int:
    """Return a term above those that lost stores can have granted since `known_term` was the highest.

    Competing proposers claim terms faster than the clock advances, so the result is a leap ahead of the clock, plus the
    lead that `known_term` already had. That lead counts in whole leaps. The result then rises with the clock, whichever
    backup of a cluster is restored, and a repeated restore also starts above the previous one.
    """
    lead = known_term - clock_term(min(known_at_ms, wall_ms))
    leaps = 1 + max(0, round(lead / LEAP_TERMS))
    return max(known_term + 1, min(LEAP_TERM_MAX, clock_term(wall_ms) + leaps * LEAP_TERMS))
