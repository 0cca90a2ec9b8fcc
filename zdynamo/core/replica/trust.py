"""Applies the table of forfeits (`core/recovery_causes.py`) to the store, on the process thread."""

from zdynamo.core.events import Randomness
from zdynamo.core.pending import Pending
from zdynamo.core.records.dots import Dots
from zdynamo.core.recovery_causes import FORFEITS, Forfeit, RecoveryCause
from zdynamo.core.replica.marks import Marks
from zdynamo.core.replica.partitions import Partition
from zdynamo.core.replica.replica import Replica
from zdynamo.core.replica.startup_check import StartupCheck
from zdynamo.core.ring.majorities import overlapping
from zdynamo.core.ring.placement import Placement
from zdynamo.protocol.cluster import NodeId
from zdynamo.protocol.internal import StoreReverted
from zdynamo.protocol.peer import Hello

SALT_FACTOR = 0x9E3779B97F4A7C15  # Odd, so that different salts give different actors, and far apart.
OLD_CAUSES = (RecoveryCause.OLD_DIRECTORY, RecoveryCause.MISSED_JOIN)


class Trust:
    """Withdraws the trust in the store that the startup check or the membership has found unjustified."""

    def __init__(
        self, replica: Replica, startup_check: StartupCheck, marks: Marks, dots: Dots, pending: Pending,
        random: Randomness,
    ) -> None:  # fmt: skip
        """Give up the votes that the startup check doubts. The rest needs a layout to name the owned partitions."""
        self._replica = replica
        self._startup_check = startup_check
        self._marks = marks
        self._dots = dots
        self._pending = pending
        self._random = random
        self._has_resumed = False  # Until the view reports the directory as old.
        self._is_reverted = False  # From the proof until the partitions recover.
        self._is_refilling = False  # From then until they have settled.
        if startup_check.recovery_cause.may_lack_fsynced_data or startup_check.gaps:
            marks.store_ids.renew()
        self.forfeit(startup_check.recovery_cause, only=Forfeit.REGISTER_VOTES)
        if startup_check.gaps:
            self.forfeit(RecoveryCause.DAMAGED)

    def provisional_ids(self, unheard: list[NodeId], placement: Placement, wall_ms: int) -> tuple[int, ...]:
        """Return the IDs for a page that is sent while the `unheard` members have no handshake."""
        doubting = [*unheard, placement.me] if self._is_reverted else unheard  # The forfeit awaits the next view.
        return self._marks.provisional.issue(doubting, salt=f"{placement.view.me.process_id} {wall_ms}")

    def revoked_ids(self, partition: Partition) -> tuple[int, ...]:
        """Return the IDs that a request for a page of the partition revokes."""
        return self._marks.provisional.revoked if partition.intact_needed else ()

    def check(self, peer: NodeId, hello: Hello, placement: Placement) -> StoreReverted | None:
        """Return the report for the router if a peer's marks prove the store old."""
        self._marks.store_ids.on_hello(peer, hello, placement)
        if hello.confirmed_pages:
            for partition in self._replica.partitions.values():
                partition.pop_provisional(hello.confirmed_pages)
        if not self._replica.store.durable:  # It reports no marks, so a peer has heard one only in a damaged frame.
            return None
        if self._marks.detect_resumption(peer, hello):
            self._has_resumed = True
            self._dots.actors.clear()  # Their writes are as old as the snapshot.
            self.renew_ids(salt=hello.heard_mark.number if hello.heard_mark else 0)
        is_reverted = self._marks.is_forked or self._marks.is_reverted(hello)
        self._is_reverted |= is_reverted
        self._marks.provisional.decide(peer, is_reverted=is_reverted)
        if self._marks.is_forked:
            return StoreReverted(self._marks.forked_generation)
        if self._marks.is_lost(hello):
            return StoreReverted()
        if is_reverted:  # The store has been forfeited before this proof. Any progress since must be repeated.
            owned = [each for each in self._replica.partitions.values() if each.owned]
            has_progress = any(each.transfers or not each.cause.may_lack_fsynced_data for each in owned)
            # The recovery from a truncated log has counted only intact sources from its start.
            if has_progress and self._startup_check.recovery_cause is not RecoveryCause.LOST_WRITES:
                return StoreReverted(placement.view.me.generation)
            self._require_intact_sources(placement, has_forfeited=True)
        return None

    def renew_ids(self, salt: int) -> None:
        """Draw a new actor, voter IDs and request numbers, which a resumed process would share with its lost run.

        The snapshot includes the random source, so `salt` must differ between resumptions.
        """
        self._dots.change_actor((self._random.getrandbits(64) + salt * SALT_FACTOR) % 2**64)
        self._replica.votes.nonce = self._dots.actor
        self._pending.skip_numbers(self._dots.actor)

    def adopt(self, placement: Placement, before: Placement | None) -> RecoveryCause:
        """Apply a view. Return the cause if all owned partitions must now recover, or else NONE."""
        self._startup_check.record_generation(placement.view.me.generation)
        has_missed_join = 0 < self._replica.partitions.layout < placement.view.missed_join
        self._is_refilling = self._is_refilling and any(
            each.intact_needed and not each.is_settled for each in self._replica.partitions.values()
        )
        cause = RecoveryCause.NONE
        if before is None or before.layout != placement.layout:
            cause = self._replica.adopt(placement, before)
            self.forfeit(cause, only=~Forfeit.REGISTER_VOTES)
        self._replica.votes.adopt(placement, before)
        if self._startup_check.record_stale_report(placement.view.old_copy):
            cause = RecoveryCause.OLD_DIRECTORY
            self.forfeit(cause)
            if self._has_resumed:
                self._has_resumed = False
                self._quarantine_owned(cause)
        if has_missed_join:
            cause = RecoveryCause.MISSED_JOIN
            self.forfeit(cause)
        self._require_intact_sources(placement, has_forfeited=cause in OLD_CAUSES)
        return cause

    def _quarantine_owned(self, cause: RecoveryCause) -> None:
        """Set the copies aside, because a resumed process may have given its writes the dots or stamps of others."""
        for partition in self._replica.partitions.values():
            if partition.owned:
                partition.quarantine(partition.round, cause)

    def _require_intact_sources(self, placement: Placement, *, has_forfeited: bool) -> None:
        """Keep lost, damaged or reverted partitions out of strict reads, until intact owners have refilled them.

        A sole owner starts with a damaged store only after an operator has consented to the loss. A reverted store may
        have an old layout, so the rule also covers the partitions that it finds its own during the recovery.
        """
        if self._is_reverted and has_forfeited:
            self._is_reverted = False
            self._is_refilling = True
            self._marks.on_reverted()
            self._marks.provisional.decide(placement.me, is_reverted=True)
        for partition in self._replica.partitions.values():
            if not partition.owned or partition.is_settled:
                continue
            owners = len(placement.readers[partition.number])
            is_reverted = self._is_refilling and partition.number in placement.read_here
            if partition.cause.has_lost_store or ((partition.gaps or is_reverted) and owners > 1):
                partition.require_intact(overlapping(owners, max(2, self._replica.buckets.w_min)))

    def on_settled(self, partition: Partition, placement: Placement) -> None:
        """Accept the loss of a sole owner whose salvage has left nothing, because an operator has consented to it."""
        if self._startup_check.is_emptied_by_salvage and placement.readers[partition.number] == (placement.me,):
            partition.mark_intact()

    def forfeit(self, cause: RecoveryCause, *, only: Forfeit = Forfeit.STORE) -> None:
        """Stage the loss of the state that `cause` forfeits, or of `only` a part of it."""
        forfeits, votes, partitions = FORFEITS[cause] & only, self._replica.votes, self._replica.partitions
        gaps = self._startup_check.gaps if cause is RecoveryCause.DAMAGED else ()
        if Forfeit.REGISTER_VOTES in forfeits:
            if gaps:
                votes.on_salvaged(gaps)
            else:
                votes.reincarnate()
                self._marks.forget()
        if Forfeit.SETTLED_PARTITIONS in forfeits:
            if gaps:
                partitions.recover_gaps(gaps)
            else:
                partitions.recover_owned(cause)
        if Forfeit.ROUNDS in forfeits:
            partitions.mark_rounds(lost=True)
        if cause is RecoveryCause.MISSED_JOIN:  # Its rounds and terms may be higher than those of the real owners.
            for partition in partitions.values():
                partition.reset_round()
                if votes.promised(partition.number):
                    partition.quarantine(0, cause)
