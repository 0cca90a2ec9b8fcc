"""Partition transfers: how a node that may have lost something gets it back from other owners (paper 4.7).

A partition that recovers is fetched from its other owners, one after the other, a page at a time, and merged with what
is here. It is settled again when N-W+1 of them that were settled themselves have given all: every write that W replicas
have acknowledged is among that. Where there are not so many it is settled when all have given, and the node says so.

Who takes a partition over begins with nothing, and gets it in the same way; the owner in whose place it comes is
enough. Only what was given since the layout by which it does so counts: all that is written since then goes to the new
owners, too.

An owner whose reaping round is more than one behind a peer's was given an old copy of the partition. What it holds
goes into quarantine first, and in the end away or, where too few others are sure of theirs, back. How many are enough
depends on the bucket's W, so that some of it may go away and some back.
"""

from collections import deque
from collections.abc import Callable, Iterator
from typing import NamedTuple

from msgspec.structs import replace

from zdynamo.core.buckets.catalog import Buckets
from zdynamo.core.congestion import TransferDelays
from zdynamo.core.events import Effect, LogEvent, Now, Send
from zdynamo.core.replica.partitions import Partition, Transfer
from zdynamo.core.replica.replica import Replica
from zdynamo.core.replica.startup_check import OLD_FOLDER, StartupCheck
from zdynamo.core.ring.placement import Placement
from zdynamo.core.throttle import GIFTS, RECORD_BYTES, REST_MS_MAX, Throttle
from zdynamo.core.timers import NEVER, Timer
from zdynamo.core.transfer.pages import PageMerger, nothing_for, page_for
from zdynamo.keyspace import stretch
from zdynamo.protocol.background import FetchPartition, PartitionPage
from zdynamo.protocol.cluster import NodeId

PAGE_BYTES = 256 * 2**10
ANSWER_MS = 5_000  # that a peer has for a page
LINK_MS = 100  # after which it is looked again whether a peer has said Hello
SOON_MS = 50  # after which a peer that sees another layout is asked again
AGAIN_MS = 1_000  # after which a peer that did not give what it was asked for is asked again
ROUND_MAX = 2**53  # of reaping rounds: nobody gets that far
OLD_PARTITION = "an old copy of it was restored"


class Request(NamedTuple):
    """The one page that is on its way."""

    number: int
    peer: NodeId
    partition: int
    due_ms: int


class PartitionTransfers:
    """What this node fetches, and what it gives. One page is on its way at a time."""

    def __init__(
        self,
        replica: Replica,
        session: StartupCheck,
        throttle: Throttle,
        buckets: Buckets,
        counters: dict[str, int],
        timer: Timer,
        *,
        linked: Callable[[NodeId], bool],
        delays: TransferDelays,
    ) -> None:
        """`linked`: whether the present process of a peer has said Hello; before, it would not hear a question."""
        self._replica = replica
        self._partitions = replica.partitions
        self._session = session
        self._throttle = throttle
        self._buckets = buckets
        self._counters = counters
        self._timer = timer
        timer.callback = self._go_on
        self._linked = linked
        self._delays = delays
        self._owned = 0  # partitions
        self._queue: deque[Partition] = deque()  # that recover; the first is being worked at
        self.taking_over = 0  # of those: partitions that are new here, while others answer their reads
        self._request: Request | None = None
        self._requests = 0
        self._layout = 0
        self._quiet: dict[NodeId, int] = {}  # peers that are not asked until then
        self._rests_until_ms = 0  # for the sake of a peer's clients
        self._merger = PageMerger(replica, throttle, counters)
        self._settled = 0  # since the last time that nothing recovered
        self._unproven = 0  # settled without proof, by this process
        self._told = 0  # of those
        self._lacking: set[str] = set()  # buckets without proof in any of them; "": all that have no rules of their own

    def view_changed(self, placement: Placement, before: Placement | None, now: Now) -> list[Effect]:
        """Whose turn it is follows from the view, and whether something may have been lost."""
        view = placement.view
        self._session.generation_seen(view.me.generation)
        reason = ""
        if before is None or before.layout != placement.layout:
            self._owned = sum(placement.me in owners for owners in placement.writers)
            self._layout, self._request = placement.layout, None  # what is given under another layout counts no more
            reason = self._replica.adopt(placement, before)
        if self._session.old_copy_seen(view.old_copy):
            reason = OLD_FOLDER
            self._partitions.doubt_owned(reason)
            self._partitions.mark_rounds(lost=True)
        if self._request is not None and placement.is_down(self._request.peer):
            self._request = None
        self._look(now.monotonic_ms)
        if not reason:
            return []
        return [LogEvent("partitions.recovering", {"count": self._owned, "reason": reason}, "warning")]

    def heard_round(self, sender: NodeId, number: int, round: int, placement: Placement) -> list[Effect]:
        """A peer has told its reaping round of a partition: if it is two ahead, an old copy is held here."""
        if not 0 <= number < len(placement.writers):
            return []
        partition = self._partitions[number]
        if round <= partition.round + 1 or round > ROUND_MAX:
            return []
        if placement.me not in placement.layout_members or sender not in placement.layout_members:
            return []
        partition.begin_round(round)
        if next(self._replica.store.scan(*stretch(number)), None) is None:  # there is nothing to hide
            if partition.state == "comparing":
                partition.doubt(partition.reason)  # but what was given may be out of date
            if partition.state == "comparing" or not partition.owned:
                return []
        known = not partition.is_settled
        partition.quarantine(round, OLD_PARTITION)
        if self._request is not None and self._request.partition == number:
            self._request = None  # whatever comes, it will be asked again
        self._look(0)
        self._counters["partitions.quarantined"] += 1
        if known:
            return []
        fields: dict[str, object] = {"partition": number, "peer": placement.name_of(sender), "round": round}
        return [LogEvent("partition.quarantined", fields, "warning")]

    def page_wanted(self, sender: NodeId, message: FetchPartition, placement: Placement, now: Now) -> list[Effect]:
        """Give a page."""
        if not 0 <= message.partition < len(placement.readers):
            return []
        effects = self.heard_round(sender, message.partition, message.round, placement)
        if message.layout != placement.layout:
            return [Send(sender, nothing_for(message, placement))]
        page = page_for(message, placement, self._replica)
        if page is None:
            return effects
        self._throttle.spend(sum(RECORD_BYTES + len(key) + len(record) for key, record in page.records) // GIFTS)
        return [*effects, Send(sender, replace(page, rest_ms=self._throttle.pause_ms(now.monotonic_ms)))]

    def page(self, sender: NodeId, message: PartitionPage, placement: Placement, now: Now) -> list[Effect]:
        """Merge a page from a peer and request the next page."""
        asked, number = self._request, message.partition
        if asked is None or (asked.peer, asked.number, asked.partition) != (sender, message.request, number):
            return []
        if message.round > ROUND_MAX:
            return []  # it will be asked again, as if nothing had come
        self._request = None
        self._rests_until_ms = now.monotonic_ms + min(message.rest_ms, REST_MS_MAX)
        if message.layout != placement.layout:
            self._pause(sender, now, SOON_MS)
            return self._go_on(placement, now)
        effects = self.heard_round(sender, number, message.round, placement)
        partition = self._partitions[number]
        if partition.state in ("comparing", "quarantined"):
            partition.begin_round(message.round)
            again, said = self._merger.take(sender, message, partition, placement)
            effects += said
            if again:
                self._pause(sender, now)
                if message.last or self._replica.store.room == "little":
                    self._queue.rotate(-1)  # A partition that cannot complete must not block the others.
        return effects + self._go_on(placement, now)

    def notices(self, placement: Placement) -> Iterator[str]:
        """What an operator should know."""
        if self._queue:
            reasons = ", ".join(sorted({partition.reason for partition in self._queue}))
            waits = sorted({owner for partition in self._queue for owner in _missing(partition, placement)})
            waiting = f"; waiting for {placement.names(waits)}" if waits else ""
            count = f"{len(self._queue)} of {self._owned} partitions"
            yield f"{count} are being compared with other owners ({reasons}){waiting}"
        if self._unproven:
            yield (
                f"{self._unproven} partitions were settled on the word of too few owners that were sure of theirs: "
                f"acknowledged writes may be missing, or removed ones be back (buckets: {self._lacking_names()})"
            )

    def _look(self, due_ms: int) -> None:
        """Find out what there is to do, from then on. Whoever was next still is."""
        first = self._queue[0].number if self._queue else 0
        in_turn = sorted(self._partitions.recovering, key=lambda number: (number < first, number))
        self._queue = deque(self._partitions[number] for number in in_turn)
        self.taking_over = sum(bool(partition.taken_under) for partition in self._queue)
        self._count()
        self._timer.set(due_ms if self._queue else NEVER)

    def _go_on(self, placement: Placement, now: Now) -> list[Effect]:
        """Settle what may be settled, until there is something to wait for."""
        now_ms = now.monotonic_ms
        if self._request is not None:
            if now_ms < (due_ms := self._request.due_ms + self._delays.round_trip_ms([self._request.peer], now_ms)):
                self._timer.set(due_ms)
                return []
            self._pause(self._request.peer, now)
            self._request = None
        pause_ms = max(self._throttle.pause_ms(now_ms), self._rests_until_ms - now_ms) if self._queue else 0
        room = self._replica.store.room
        if self._queue and room == "none":
            pause_ms = AGAIN_MS
        if pause_ms:
            self._timer.set(now_ms + pause_ms)
            return []
        effects: list[Effect] = []
        later: list[int] = []
        for _ in range(len(self._queue)):
            partition = self._queue[0]
            proven = self._proven(partition, placement)
            if partition.state == "quarantined" and proven is not None:
                held = proven or self._is_enough(partition, placement, self._buckets.w_min, old_copy=True)
                partition.go_on("dropping" if held else "restoring")
            if partition.state in ("quarantining", "restoring") and room == "little":  # all of it is written anew
                later.append(now_ms + AGAIN_MS)
                self._queue.rotate(-1)
                continue
            if partition.state not in ("comparing", "quarantined"):
                self._move(partition, placement)
                self._timer.set(now_ms + self._throttle.pause_ms(now_ms))
                return effects
            if proven is not None:
                effects += self._settle(partition, placement)
                continue
            if peer := self._source(partition, placement, now):
                return [*effects, self._ask(peer, partition, now)]
            self._queue.rotate(-1)
        later += [due_ms for due_ms in self._quiet.values() if due_ms > now_ms]
        # all that is left waits for peers that are down, or that have just not answered
        self._timer.set(min(later, default=NEVER) if self._queue else NEVER)
        return effects

    def _source(self, partition: Partition, placement: Placement, now: Now) -> NodeId | None:
        """Who is to be asked next: who leaves, one that has begun, then one that is not known to recover itself."""
        candidates = []
        before = placement.predecessor(partition.number) if partition.taken_under else None
        for peer in placement.readers[partition.number]:
            transfer = partition.transfer_from(peer)
            if transfer.whole or peer == placement.me or placement.is_down(peer):
                continue
            if self._quiet.get(peer, 0) > now.monotonic_ms:
                continue
            if not self._linked(peer):
                self._quiet[peer] = now.monotonic_ms + LINK_MS
                continue
            candidates.append((peer != before or not transfer.sure, not transfer.after, not transfer.sure, peer))
        return min(candidates)[3] if candidates else None

    def _ask(self, peer: NodeId, partition: Partition, now: Now) -> Effect:
        self._requests += 1
        after = partition.transfer_from(peer).after
        self._request = Request(self._requests, peer, partition.number, now.monotonic_ms + ANSWER_MS)
        self._timer.set(self._request.due_ms)
        return Send(
            peer, FetchPartition(self._requests, partition.number, after, PAGE_BYTES, partition.round, self._layout)
        )

    def _proven(self, partition: Partition, placement: Placement) -> bool | None:
        """Whether enough owners that were sure have given all, for every bucket; None: others may still.

        An old copy of what a fallback held for others needs no proof: it goes, as with a disk that is lost.
        """
        if not partition.owned or self._is_enough(partition, placement, self._buckets.w_min):
            return True
        there = [each for each in placement.readers[partition.number] if each in placement.members]  # not the removed
        return False if all(partition.transfer_from(each).whole for each in there if each != placement.me) else None

    def _is_enough(self, partition: Partition, placement: Placement, w: int, *, old_copy: bool = False) -> bool:
        """Whether all that so many replicas have acknowledged is among what owners that were sure have given.

        `old_copy`: all that is in quarantine. It is enough that they hold that, though something was left out here, and
        though they may lack what a power cut has taken since.
        """
        if partition.taken_under and not old_copy:
            before = partition.transfer_from(placement.predecessor(partition.number) or "")
            if before.whole and before.sure and before.taken:
                return True
        owners = len(placement.readers[partition.number])
        others = [transfer for transfer in _others(partition, placement) if transfer.whole]
        sure = sum(each.sure or each.durable if old_copy else each.sure and each.taken for each in others)
        return sure > owners - min(w, owners)

    def _settle(self, partition: Partition, placement: Placement) -> list[Effect]:
        """All has been given, and nothing is in quarantine any more."""
        rules = self._buckets.rules
        lacking = {each.name for each in rules if partition.owned and not self._is_enough(partition, placement, each.w)}
        self._queue.remove(partition)
        self.taking_over -= bool(partition.taken_under)
        alone = partition.owned and not any(each.whole for each in _others(partition, placement))
        partition.settle(proven=not alone)
        self._settled += 1
        self._unproven += bool(lacking)
        self._lacking |= lacking
        self._count()
        if self._queue:
            return []
        effects: list[Effect] = [LogEvent("partitions.settled", {"count": self._settled})]
        if self._unproven > self._told:
            reason = "too few other owners were sure of what they gave: acknowledged writes may be missing"
            count, buckets = self._unproven - self._told, self._lacking_names()
            fields: dict[str, object] = {"count": count, "buckets": buckets, "reason": reason}
            effects.append(LogEvent("partitions.settled_unproven", fields, "warning"))
        self._settled, self._told = 0, self._unproven
        return effects

    def _lacking_names(self) -> str:
        if "" not in self._lacking:
            return ", ".join(sorted(self._lacking))
        others = sorted({rules.name for rules in self._buckets.rules} - self._lacking)
        return f"all but {', '.join(others)}" if others else "all"

    def _move(self, partition: Partition, placement: Placement) -> None:
        """A slice of what goes into quarantine, or away; back goes only what is in buckets without proof."""
        quarantine = self._replica.quarantine
        if partition.state == "quarantining":
            quarantine.move(partition)
            return
        taken = quarantine.take(partition)
        for key, stored in taken:
            self._throttle.spend(RECORD_BYTES + len(stored))
            if stored and partition.state == "restoring":
                w = self._buckets.of_key(key).w
                if not self._is_enough(partition, placement, w, old_copy=True):
                    self._replica.take_back(key, stored)
        if not taken:
            partition.go_on("comparing")

    def _pause(self, peer: NodeId, now: Now, for_ms: int = AGAIN_MS) -> None:
        self._quiet[peer] = now.monotonic_ms + for_ms

    def _count(self) -> None:
        recovering = len(self._queue) - self.taking_over
        for name, number in {"partitions.recovering": recovering, "partitions.taking_over": self.taking_over}.items():
            if number or name in self._counters:
                self._counters[name] = number


def _others(partition: Partition, placement: Placement) -> list[Transfer]:
    """What the other owners have given."""
    owners = placement.readers[partition.number]
    return [partition.transfer_from(owner) for owner in owners if owner != placement.me]


def _missing(partition: Partition, placement: Placement) -> list[NodeId]:
    """Owners that are down and have not given all."""
    owners = placement.readers[partition.number]
    return [owner for owner in owners if placement.is_down(owner) and not partition.transfer_from(owner).whole]
