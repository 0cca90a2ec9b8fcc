"""When is a suspect given up, and is it down or only cut off from here? (SWIM, Das et al. 2002; Lifeguard 2018.)

Relays are asked to ping the suspect. Each that could not reach it, and has not itself stood still, confirms the
suspicion and shortens its timeout. If no relay answers at all, it may be this node that is cut off: it waits longest.
If one reached the suspect, it is not dead, but our path to it is.
"""

import math
from dataclasses import dataclass
from typing import Literal, NamedTuple

from zdynamo.core.membership.detector.indirect_pings import IndirectProbe
from zdynamo.protocol.cluster import MemberState

RELAYS_MAX = 3  # asked about one member
UNCONFIRMED_FACTOR = 3  # by which the timeout is longer while no relay has confirmed the suspicion
REACHED_FACTOR = 2  # and for a member that a relay reaches: it is alive, so there is no hurry
FIRST_CONTACT_MS = 2_000  # that a member may take to answer its first ping: it, or this node, is just starting
STALL_ALLOWED_MAX_MS = 1_000  # that a member is given for having told of a stall of its own

# Why a member is suspect, the weakest first:
# new         it has not answered its first ping yet
# silent      no sign of life at all, for longer than the intervals of its heartbeats allow
# unanswered  heartbeats come, but no answers to pings
# timeouts    requests to it time out
# lost        its connection is closed, as by the death of its process: no stall explains that
Cause = Literal["new", "silent", "unanswered", "timeouts", "lost"]


@dataclass(slots=True)
class Suspicion:
    """Of one member, until it answers a ping or is given up."""

    cause: Cause
    since_ms: int


class Relays(NamedTuple):
    """How many members could ping another one for this node."""

    alive: int
    possible: int  # the suspects too: if there are only those, it may be this node that is cut off


def timeout_min_ms(cause: Cause, probe_timeout_ms: int, *, multiplier: float, stalled_ms: int) -> int:
    """The least time from a suspicion to its end. `stalled_ms`: for which the suspect said that it stood still."""
    if cause == "lost":
        return round(probe_timeout_ms / 2 * multiplier)
    base = max(FIRST_CONTACT_MS, probe_timeout_ms) if cause == "new" else probe_timeout_ms
    return round(base * multiplier) + min(stalled_ms, STALL_ALLOWED_MAX_MS)


def timeout_ms(min_ms: int, asked: int, confirmed: int) -> int:
    """The longest while no relay has confirmed the suspicion; the least if all have, or there are none to ask."""
    if asked == 0:
        return min_ms
    max_ms = UNCONFIRMED_FACTOR * min_ms
    return max(min_ms, round(max_ms - (max_ms - min_ms) * math.log(confirmed + 1) / math.log(asked + 1)))


def state_of_suspect(
    suspected_ms: int, min_ms: int, relays: Relays, probe: IndirectProbe | None, now_ms: int
) -> MemberState:
    """What a member is that has been suspected for so long. While there are relays to ask first, it stays a suspect."""
    if probe is None:
        over = suspected_ms >= timeout_ms(min_ms, min(RELAYS_MAX, relays.possible), 0)
        return "down" if over and not relays.alive else "suspect"
    if probe.reached:
        return "unreachable" if suspected_ms >= REACHED_FACTOR * min_ms else "suspect"
    if not probe.is_over(now_ms):
        return "suspect"
    return "down" if suspected_ms >= timeout_ms(min_ms, len(probe.relays), probe.confirmations) else "suspect"


def state_when_asked_again(before: MemberState, relays: Relays, probe: IndirectProbe | None) -> MemberState:
    """What a member is that was given up, after relays were asked about it again."""
    if probe is None:
        return before if relays.possible else "down"
    if probe.reached:
        return "unreachable"
    return "down" if probe.confirmations else before
