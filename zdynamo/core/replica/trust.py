"""What a node may still trust: the state that each cause of a recovery forfeits.

`Trust.forfeit` applies the table on the process thread, and `ClusterState.forfeit` on the router thread. Each thread
stores a cause before it acts on it, so a crash only repeats the work.
"""

from enum import Flag, auto

from zdynamo.core.replica.recovery_causes import RecoveryCause
from zdynamo.core.replica.replica import Replica
from zdynamo.core.replica.startup_check import StartupCheck
from zdynamo.core.ring.placement import Placement


class Forfeit(Flag):
    """The state that a node stops trusting, until its peers have restored it."""

    NOTHING = 0
    LAYOUT_VOTES = auto()  # Restored by a recall (`membership/layout_paxos.py`).
    REGISTER_VOTES = auto()  # Restored by readmission and catch-up (`linearizable/catch_up.py`).
    ROUNDS = auto()  # Restored by an owner's report (`handoff/eligibility.py`).
    SETTLED_PARTITIONS = auto()  # Restored by transfers (`transfer/fetch.py`).
    STORE = REGISTER_VOTES | ROUNDS | SETTLED_PARTITIONS
    EVERYTHING = LAYOUT_VOTES | STORE


FORFEITS = {
    RecoveryCause.NONE: Forfeit.NOTHING,
    RecoveryCause.REPLACED_MEMBER: Forfeit.EVERYTHING,
    RecoveryCause.COPIED: Forfeit.EVERYTHING,
    RecoveryCause.OLD_DIRECTORY: Forfeit.EVERYTHING,
    # Layout votes are saved outside the store.
    RecoveryCause.LOST_DISK: Forfeit.STORE,
    RecoveryCause.OLD_STORE: Forfeit.STORE,
    RecoveryCause.LOST_WRITES: Forfeit.STORE,
    RecoveryCause.UNKNOWN: Forfeit.STORE,
    RecoveryCause.POWER_CUT: Forfeit.SETTLED_PARTITIONS,  # Votes and rounds are fsynced under every setting.
    RecoveryCause.DAMAGED: Forfeit.REGISTER_VOTES | Forfeit.SETTLED_PARTITIONS,  # Only in the lost key ranges.
}


class Trust:
    """Withdraws the trust in the store that the startup check or the membership has found unjustified."""

    def __init__(self, replica: Replica, startup_check: StartupCheck) -> None:
        """Give up the votes that the startup check doubts. The rest needs a layout to name the owned partitions."""
        self._replica = replica
        self._startup_check = startup_check
        if replica.votes.is_saved:
            self.forfeit(startup_check.recovery_cause, only=Forfeit.REGISTER_VOTES)
        if startup_check.gaps:
            self.forfeit(RecoveryCause.DAMAGED)

    def adopt(self, placement: Placement, before: Placement | None) -> RecoveryCause:
        """Apply a view. Return the cause if all owned partitions must now recover, or else NONE."""
        self._startup_check.record_generation(placement.view.me.generation)
        cause = RecoveryCause.NONE
        if before is None or before.layout != placement.layout:
            cause = self._replica.adopt(placement, before)
            self.forfeit(cause, only=~Forfeit.REGISTER_VOTES)
        self._replica.votes.adopt(placement, before)
        if self._startup_check.record_stale_report(placement.view.old_copy):
            cause = RecoveryCause.OLD_DIRECTORY
            self.forfeit(cause)
        return cause

    def forfeit(self, cause: RecoveryCause, *, only: Forfeit = Forfeit.STORE) -> None:
        """Stage the loss of the state that `cause` forfeits, or of `only` a part of it."""
        forfeits, votes, partitions = FORFEITS[cause] & only, self._replica.votes, self._replica.partitions
        gaps = self._startup_check.gaps if cause is RecoveryCause.DAMAGED else ()
        if Forfeit.REGISTER_VOTES in forfeits:
            if gaps:
                votes.on_salvaged(gaps)
            else:
                votes.reincarnate()
        if Forfeit.SETTLED_PARTITIONS in forfeits:
            if gaps:
                partitions.recover_gaps(gaps)
            else:
                partitions.recover_owned(cause)
        if Forfeit.ROUNDS in forfeits:
            partitions.mark_rounds(lost=True)
