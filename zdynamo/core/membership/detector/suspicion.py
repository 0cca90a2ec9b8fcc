"""Decides when a suspect becomes down or unreachable (SWIM, Das et al. 2002; Lifeguard 2018).

Relays ping the suspect. Each relay that fails without having been paused confirms the suspicion and shortens its
timeout. If no relay responds, this node may be the isolated one, so the timeout is longest. If a relay reaches the
suspect, only the path from this node has failed, and the suspect becomes unreachable instead of down. Each node decides
alone, because a quorum of accusers could not represent the failure of one link.
"""

import math
from dataclasses import dataclass
from typing import Literal, NamedTuple

from zdynamo.core.membership.detector.indirect_pings import IndirectProbe
from zdynamo.protocol.cluster import MemberState

RELAYS_MAX = 3  # Relays per probe.
UNCONFIRMED_FACTOR = 3  # Timeout multiplier while no relay has confirmed the suspicion.
REACHED_FACTOR = 2  # Timeout multiplier if a relay reached the suspect.
FIRST_CONTACT_MS = 2_000  # Time allowed for the first pong, since either node may still be starting.
STALL_ALLOWED_MAX_MS = 1_000  # Maximum timeout extension for a member that reports its own pause.

# Why a member is suspect, the weakest first:
# new         it has not answered its first ping yet
# silent      no sign of life at all, for longer than the intervals of its heartbeats allow
# unanswered  heartbeats come, but no answers to pings
# timeouts    requests to it time out
# lost        its connection is closed, as by the death of its process: no stall explains that
Cause = Literal["new", "silent", "unanswered", "timeouts", "lost"]


@dataclass(slots=True)
class Suspicion:
    """The cause and start of a suspicion, which ends with a pong or a timeout."""

    cause: Cause
    since_ms: int


class Relays(NamedTuple):
    """The number of members that could relay an indirect ping."""

    alive: int
    possible: int  # Includes suspects. If all relays are suspects, this node may be the isolated one.


def timeout_min_ms(cause: Cause, probe_timeout_ms: int, *, multiplier: float, stalled_ms: int) -> int:
    """Return the minimum time before a suspicion expires. `stalled_ms` is the pause that the suspect reported."""
    if cause == "lost":
        return round(probe_timeout_ms / 2 * multiplier)
    base = max(FIRST_CONTACT_MS, probe_timeout_ms) if cause == "new" else probe_timeout_ms
    return round(base * multiplier) + min(stalled_ms, STALL_ALLOWED_MAX_MS)


def timeout_ms(min_ms: int, relays: int, confirmed: int) -> int:
    """Return the suspicion timeout, which falls to `min_ms` as relays confirm. Without relays, it is `min_ms`."""
    if relays == 0:
        return min_ms
    max_ms = UNCONFIRMED_FACTOR * min_ms
    return max(min_ms, round(max_ms - (max_ms - min_ms) * math.log(confirmed + 1) / math.log(relays + 1)))


def state_of_suspect(
    suspected_ms: int, min_ms: int, relays: Relays, probe: IndirectProbe | None, now_ms: int
) -> MemberState:
    """Return a suspect's state after `suspected_ms`. It remains suspect until any live relays have been asked."""
    if probe is None:
        expired = suspected_ms >= timeout_ms(min_ms, min(RELAYS_MAX, relays.possible), 0)
        return "down" if expired and not relays.alive else "suspect"
    if probe.reached:
        return "unreachable" if suspected_ms >= REACHED_FACTOR * min_ms else "suspect"
    if not probe.is_over(now_ms):
        return "suspect"
    return "down" if suspected_ms >= timeout_ms(min_ms, len(probe.relays), probe.confirmations) else "suspect"


def state_after_reprobe(before: MemberState, relays: Relays, probe: IndirectProbe | None) -> MemberState:
    """Return the state of a down or unreachable member after another indirect probe."""
    if probe is None:
        return before if relays.possible else "down"
    if probe.reached:
        return "unreachable"
    return "down" if probe.confirmations else before
