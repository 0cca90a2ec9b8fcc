"""Decides when a proposer repeats the messages of its ballot, and when it starts a new ballot.

A ballot takes as long as the voters' disks and links do, so time alone never ends one. The proposer repeats its
messages until a voter reports a higher ballot. It then backs off, so that the higher ballot can complete.
"""

from zdynamo.core.events import Randomness

RESEND_MIN_MS = 200  # The delay before the first repetition. It doubles with each one.
RESEND_MAX_MS = 2_000
BACKOFF_MIN_MS = 40  # The delay after the first preempted ballot. It at least doubles with each one.
BACKOFF_MAX_MS = 30_000  # Competing proposers can preempt each other repeatedly if a ballot takes longer than this.


class BallotTimer:
    """The retry schedule of one proposer for one layout number."""

    def __init__(self, random: Randomness) -> None:
        self.due_ms = 0
        self.is_preempted = False  # If true, a new ballot is due at `due_ms`, and otherwise a repetition.
        self._random = random
        self._started_at_ms = 0
        self._resend_ms = RESEND_MIN_MS
        self._backoff_ms = BACKOFF_MIN_MS // 2

    def on_new_ballot(self, now_ms: int) -> None:
        self.is_preempted, self._started_at_ms, self._resend_ms = False, now_ms, RESEND_MIN_MS
        self.due_ms = now_ms + self._resend_ms

    def on_resend(self, now_ms: int) -> None:
        self._resend_ms = min(2 * self._resend_ms, RESEND_MAX_MS)
        self.due_ms = now_ms + self._resend_ms

    def on_preempted(self, now_ms: int, *, has_quorum: bool) -> None:
        """Back off for a random time. The age of the ballot estimates how long the competing one will take.

        Unless a quorum has responded lately, no ballot can complete, and a longer delay would only outlast the outage.
        """
        if self.is_preempted:
            return
        if not has_quorum:
            self._backoff_ms = BACKOFF_MIN_MS
        age_ms = min(now_ms - self._started_at_ms, RESEND_MAX_MS)  # An outage can have made it arbitrarily old.
        self._backoff_ms = min(max(2 * self._backoff_ms, age_ms), BACKOFF_MAX_MS)
        self.is_preempted = True
        self.due_ms = now_ms + self._backoff_ms + self._random.getrandbits(16) % self._backoff_ms
