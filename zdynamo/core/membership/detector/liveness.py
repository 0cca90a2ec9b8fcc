"""Tracks the liveness of one member.

Missed heartbeats, unanswered pings and lost connections make a member suspect. Only a pong makes it alive, because
pings test the data path (paper 4.8.3). `phi_accrual.py` evaluates heartbeats. A suspect is pinged more often, also
through relays, and `suspicion.py` decides when to mark it down or unreachable.

In a large cluster, a live member that is not a neighbour is *dormant*: it has no timeouts and receives no pings. A
*check* pings a dormant member until it responds or becomes suspect.

Phi alone would be either slow or inaccurate under load, and pings alone are slow to find a stuck owner or a silent link
in a large cluster. Lost connections and repeated timeouts therefore cause immediate suspicion.
"""

from typing import Literal

from zdynamo.core.membership.detector.flap_damping import FlapDamping
from zdynamo.core.membership.detector.indirect_pings import IndirectProbe
from zdynamo.core.membership.detector.phi_accrual import ArrivalWindow, deviations_at
from zdynamo.core.membership.detector.slow_pongs import SlowPongs
from zdynamo.core.membership.detector.suspicion import (
    FIRST_CONTACT_MS,
    STALL_ALLOWED_MAX_MS,
    Cause,
    Relays,
    Suspicion,
    state_after_reprobe,
    state_of_suspect,
    timeout_min_ms,
)
from zdynamo.core.settings import MembershipTiming
from zdynamo.protocol.cluster import MemberRecord, MemberState

PINGS_UNANSWERED = 4  # Ping intervals without a pong that make a member suspect despite its heartbeats.
CHECK_MS = 50  # Interval between checks of a suspect.
SUSPECT_PINGS = 4  # Ping rate multiplier for a suspect, so that one lost ping is not decisive.
TIMEOUTS_GAP_MIN_MS = 5_000  # Rate limit on suspicions from timeouts. A member that answers pings is only overloaded.
REPROBE_MS = 5_000  # Interval between indirect probes of a down or unreachable member.

Action = Literal["ping", "probe"]  # A direct ping, or an indirect probe through relays.


class Liveness:
    """One other member, as this node sees it."""

    def __init__(self, timing: MembershipTiming, record: MemberRecord, now_ms: int) -> None:
        self.record = record
        self.state: MemberState = "suspect"  # until it answers its first ping
        self.suspicion: Suspicion | None = Suspicion("new", now_ms)  # Set only while the member is suspect.
        self.probe: IndirectProbe | None = None
        self.incarnation = 0  # raised by the member's process to refute a suspicion
        self.stalled_ms = 0  # The duration of recent pauses that the member reported.
        self.is_monitored = True  # This node receives all of the member's heartbeats.
        self.is_dormant = False
        self.slow_pongs = SlowPongs()
        self.tolerated_ms = 0  # How long pongs may be missing because most members are slow.
        self._reported_at_ms: int | None = None  # When a peer reported a suspicion that is not yet refuted.
        self._timing = timing
        self._deviations = deviations_at(timing.suspect_phi)
        # A ping may be sent this much early, so that the node does not wake up only for pings.
        self._early_ms = min(timing.heartbeat_ms, timing.ping_ms // 2)
        self._arrivals = ArrivalWindow(timing.heartbeat_ms)
        self._damping = FlapDamping()
        self._seen_at_ms = now_ms  # last sign of life of any kind
        self._pong_at_ms = now_ms
        self._first_ping = 0  # Pongs with a lower number predate the last suspicion and are ignored.
        self._ping_due_ms = now_ms
        self._probe_due_ms = now_ms + FIRST_CONTACT_MS // 2
        self._timeouts_due_ms = now_ms  # Timeouts are ignored until this time.
        self._steady_since_ms: int | None = None  # Since when a down or unreachable member has been responding.

    def monitor(self, *, enabled: bool, now_ms: int) -> None:
        """Start or stop expecting heartbeats. Either way, the member must answer one more ping."""
        if enabled != self.is_monitored:
            self.check(now_ms)
            self.is_monitored = enabled
            self._arrivals, self._seen_at_ms = ArrivalWindow(self._timing.heartbeat_ms), now_ms

    def check(self, now_ms: int) -> None:
        """Resume pinging the member if it is dormant (presumed alive and not monitored)."""
        if self.is_dormant:
            self.is_dormant = False
            self._pong_at_ms = self._ping_due_ms = now_ms

    def on_report(self, incarnation: int, now_ms: int) -> bool:
        """Check an unmonitored member that a peer suspects. Return False if the report changes nothing."""
        if self.is_monitored or self.state != "alive" or self._reported_at_ms is not None:
            return False
        if self.is_dormant and now_ms - self._pong_at_ms < self._timing.ping_ms:
            return False
        self.check(now_ms)
        if incarnation >= self.incarnation:
            self._reported_at_ms = now_ms
        return True

    def on_heartbeat(self, incarnation: int, stalled_ms: int, now_ms: int) -> None:
        """Record a heartbeat.

        A higher incarnation refutes a suspicion of missed heartbeats and restarts the timeout. The member remains
        suspect until a pong proves the data path.
        """
        self._arrivals.add(now_ms, learn=self.is_monitored and self.state == "alive")
        self.slow_pongs.on_heartbeat(now_ms)
        self._seen_at_ms, self._reported_at_ms = now_ms, None
        self.stalled_ms = max(0, min(stalled_ms, STALL_ALLOWED_MAX_MS))
        if incarnation > self.incarnation:
            self.incarnation = incarnation
            if self.suspicion is not None and self.suspicion.cause == "silent":
                self._suspect("unanswered", self._first_ping, now_ms)

    def on_pong(self, number: int, now_ms: int) -> None:
        if number < self._first_ping:
            return  # The ping predates the suspicion, so the member may have died since.
        if self.state in ("down", "unreachable") and not self._is_steady(now_ms):
            self._pong_at_ms = now_ms
            return
        self._pong_at_ms = self._seen_at_ms = now_ms
        self.state, self.suspicion, self.probe = "alive", None, None
        self._steady_since_ms = self._reported_at_ms = None
        if not self.is_monitored:
            self.is_dormant, self.stalled_ms = True, 0

    def on_path_lost(self, cause: Cause, next_ping: int, now_ms: int) -> None:
        """Suspect the member because its connection closed or requests to it timed out."""
        if cause == "timeouts":
            if now_ms < self._timeouts_due_ms:
                return
            self._timeouts_due_ms = now_ms + TIMEOUTS_GAP_MIN_MS
        if self.state == "alive" or (cause == "lost" and self.suspicion is not None and self.suspicion.cause != "lost"):
            self._suspect(cause, next_ping, now_ms)

    def on_record(self, record: MemberRecord, now_ms: int) -> None:
        """Update the member's record, and reset its history if it has restarted."""
        restarted = record.process_id != self.record.process_id
        self.record = record
        self.check(now_ms)
        self._ping_due_ms = now_ms
        if not restarted:
            return
        self.incarnation = self.stalled_ms = 0
        self._arrivals = ArrivalWindow(self._timing.heartbeat_ms)
        self._damping.on_restart(now_ms)
        self._seen_at_ms = self._pong_at_ms = now_ms
        self._steady_since_ms = self._reported_at_ms = None
        self.probe = None
        if self._damping.steady_ms(now_ms):  # a crash loop
            self.state, self.suspicion = "down", None
        elif self.suspicion is not None:
            self._suspect("new", self._first_ping, now_ms)

    def shift(self, stalled_ms: int) -> None:
        """Extend all timeouts by the duration of a pause of this node."""
        self._arrivals.shift(stalled_ms)
        self._seen_at_ms += stalled_ms
        self._pong_at_ms += stalled_ms
        self._probe_due_ms += stalled_ms
        if self._reported_at_ms is not None:
            self._reported_at_ms += stalled_ms
        if self.suspicion is not None:
            self.suspicion.since_ms += stalled_ms
        if self.probe is not None:
            self.probe.until_ms += stalled_ms

    def tick(
        self, *, multiplier: float, relays: Relays, next_ping: int, process_active_at_ms: int, now_ms: int
    ) -> list[Action]:
        """Apply expired timeouts, and return the pings and probes that are due.

        `multiplier` scales the timeouts by local health. `process_active_at_ms` is the time of the last message from
        the process thread. That thread carries the pings, so a suspicion cannot expire until it has shown activity.
        """
        if self.state == "alive":
            if now_ms >= self._silent_at_ms(multiplier):
                self._suspect("silent", next_ping, now_ms)
            elif now_ms >= self._unanswered_at_ms(multiplier):
                self._suspect("unanswered", next_ping, now_ms)
        elif self.suspicion is None:
            if self.probe is None or self.probe.is_over(now_ms):
                self.state, self.probe = state_after_reprobe(self.state, relays, self.probe), None
        elif process_active_at_ms > self.suspicion.since_ms and not self._may_be_slow(now_ms):
            suspected_ms, min_ms = now_ms - self.suspicion.since_ms, self.timeout_min_ms(multiplier)
            self.state = state_of_suspect(suspected_ms, min_ms, relays, self.probe, now_ms)
            if self.state != "suspect":  # Now down or unreachable.
                self.suspicion = self.probe = None
                self._probe_due_ms = now_ms + REPROBE_MS
                self._damping.on_failure(now_ms)
        return self._actions(now_ms)

    def timeout_min_ms(self, multiplier: float) -> int:
        """Return the minimum time before a suspicion expires."""
        cause = self.suspicion.cause if self.suspicion else "silent"
        timeout_ms = self._timing.probe_timeout_ms
        return timeout_min_ms(cause, timeout_ms, multiplier=multiplier, stalled_ms=self.stalled_ms)

    def phi(self, now_ms: int) -> float:
        return self._arrivals.phi(now_ms - self._seen_at_ms) if self.is_monitored else 0.0

    @property
    def steady_ms(self) -> int | None:
        """How long a returning member must respond before it counts as alive, or None if it is not returning."""
        return None if self._steady_since_ms is None else self._damping.steady_ms(self._steady_since_ms)

    def next_due_ms(self, now_ms: int) -> int:
        """Return when to call `tick` next. Timeouts that local health has extended are polled every `CHECK_MS`."""
        if self.state == "suspect":
            return now_ms + CHECK_MS
        if self.state == "alive":
            due_ms = min(self._ping_due_ms, self._silent_at_ms(1.0), self._unanswered_at_ms(1.0))
        else:
            due_ms = min(self._ping_due_ms, self.probe.until_ms if self.probe else self._probe_due_ms)
        return due_ms if due_ms > now_ms else now_ms + CHECK_MS

    def _silent_at_ms(self, multiplier: float) -> int:
        if self.is_monitored:
            since_ms, allowed_ms = self._seen_at_ms, self._arrivals.silence_ms(self._deviations)
        elif self._reported_at_ms is not None:
            since_ms, allowed_ms = self._reported_at_ms, self._timing.probe_timeout_ms // 2
        else:
            return self._unanswered_at_ms(multiplier)  # No heartbeats are expected.
        return since_ms + round(allowed_ms * multiplier) + self.stalled_ms

    def _unanswered_at_ms(self, multiplier: float) -> int:
        return self._pong_at_ms + round(PINGS_UNANSWERED * self._timing.ping_ms * multiplier) + self.stalled_ms

    def _may_be_slow(self, now_ms: int) -> bool:
        """Return True if a slow disk can explain the time since the last pong."""
        is_lost = self.suspicion is not None and self.suspicion.cause == "lost"
        return now_ms - self._pong_at_ms < self.tolerated_ms and self.slow_pongs.has_heartbeats(now_ms) and not is_lost

    def _suspect(self, cause: Cause, first_ping: int, now_ms: int) -> None:
        self.state, self.suspicion, self.probe = "suspect", Suspicion(cause, now_ms), None
        self.is_dormant = False
        self._first_ping = first_ping
        self._ping_due_ms = now_ms
        self._probe_due_ms = now_ms + (FIRST_CONTACT_MS // 2 if cause == "new" else 0)

    def _is_steady(self, now_ms: int) -> bool:
        """Record a pong, and return True if the member has responded for its whole damping period."""
        has_gap = now_ms - self._pong_at_ms > PINGS_UNANSWERED * self._timing.ping_ms and not self._may_be_slow(now_ms)
        if self._steady_since_ms is None or has_gap:
            self._steady_since_ms = now_ms
        return now_ms - self._steady_since_ms >= self._damping.steady_ms(now_ms)

    def _actions(self, now_ms: int) -> list[Action]:
        actions: list[Action] = []
        if now_ms >= self._ping_due_ms - (self._early_ms if self.state == "alive" else 0):
            actions.append("ping")
            self._ping_due_ms = self._next_ping_ms(now_ms)
        if self.state != "alive" and self.probe is None and now_ms >= self._probe_due_ms:
            actions.append("probe")
            if self.state != "suspect":  # A suspect is probed as soon as a relay and capacity are available.
                self._probe_due_ms = now_ms + REPROBE_MS
        return actions

    def _next_ping_ms(self, now_ms: int) -> int:
        """Return the time of the next ping. Except for suspects, pings are aligned to reduce frames and wakeups."""
        every_ms = self._timing.ping_ms
        if self.state == "suspect":
            return now_ms + every_ms // SUSPECT_PINGS
        return (max(self._ping_due_ms, now_ms) // every_ms + 1) * every_ms
