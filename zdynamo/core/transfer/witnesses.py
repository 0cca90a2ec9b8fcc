"""A node that may have been reverted serves only after its peers have had the chance to tell it what it lacks.

A node *waits* as it does after a start: it serves no request, casts no vote and defers its peers' reads and transfers.

- After a start, it waits while it fetches the keys that a peer's journal has for it (`replica/journal.py`). It merges
  them as anti-entropy does, so it keeps its votes, and needs no other owner.
- After it has lost all its connections, as a process does that resumes from a snapshot with memory, the first new
  handshake makes it wait for the others. Their marks show whether it was reverted (`replica/marks.py`).

  It also waits for those that it considers down, because that knowledge may be as old as the snapshot, unless a
  peer that has stayed in contact confirms it. That peer would have heard a mark from after the snapshot.

A peer that has not responded for `WAIT_MS` is not waited for. Its journal is still fetched later.

A peer sends its journal without waiting for an fsync, and also while it recovers, unless it has quarantined the
records.

A node that has lost all its connections gives up its terms and draws a new actor, so that it repeats no stamp or dot.
It draws another actor when it reconnects, because a snapshot can date from the time without connections. Its wait fails
the reads in progress. A resumed process repeats its marks, so it reports none to a peer before it has fetched that
peer's journal.
"""

from collections.abc import Callable
from functools import partial

from zdynamo.core.component import Handlers
from zdynamo.core.context import NodeContext, Service
from zdynamo.core.events import Effect, Send
from zdynamo.core.replica.handlers import OnPeerRound
from zdynamo.core.replica.marks import Marks
from zdynamo.core.ring.placement import Placement
from zdynamo.core.tasks.job import UNNUMBERED, Job
from zdynamo.protocol.background import FetchJournal, JournalPage
from zdynamo.protocol.cluster import NodeId
from zdynamo.protocol.peer import Hello, ReplicaRefused

WAIT_MS = 1_000
RETRY_MS = 50
SYNC_POLL_MS = 5
TIMEOUT_MS = 450  # Minimum timeout of a page request, so that a lost message is repeated within `WAIT_MS`.


class JournalFetch(Job):
    """Fetches one peer's journal, and then tells the peer that its records are fsynced.

    Only that last request waits for an fsync, because a slow disk or the pause of a backup could outlast `WAIT_MS`.
    """

    timeout_ms_min = TIMEOUT_MS

    def __init__(self, context: NodeContext, witnesses: "Witnesses", on_peer_round: OnPeerRound, peer: NodeId) -> None:
        super().__init__(context)
        self.generation = 0  # See `FetchJournal`.
        self._peer = peer
        self._witnesses = witnesses
        self._on_peer_round = on_peer_round

    async def run(self) -> None:
        syncs = self._store.syncs
        after = b""
        fsync = 0  # Covers the merged records.
        while True:
            request = FetchJournal(UNNUMBERED, self.generation, after, is_synced=syncs.finished >= fsync)
            pages = self.send([self._peer], request, JournalPage)
            await self.wait_for_responses()
            page = pages.get(self._peer)
            if page is None and self._placement.is_down(self._peer):  # Its next `Hello` starts another run.
                break
            if page is None or page.layout != self._placement.view.layout.digest or not self._merge(page):
                await self.sleep(RETRY_MS)
            elif page.records:
                after = page.records[-1][0]
                syncs.require()
                fsync = syncs.required
                self._witnesses.on_progress(self._peer)
            elif request.is_synced:
                break
            else:
                self._witnesses.on_fetched(self._peer)
                while syncs.finished < fsync:
                    await self.sleep(SYNC_POLL_MS)
        self._witnesses.on_finished(self._peer)

    def _merge(self, page: JournalPage) -> bool:
        """Stage the records of the owned partitions. Return False if the disk has refused one."""
        for key, record, round in page.records:
            if self._placement.is_misplaced(key) or not self._partitions.of(key).owned:
                continue
            self.effects += self._on_peer_round(self._peer, self._partitions.of(key).number, round)
            response = self._replica.merge(0, key, record, round)
            if type(response) is ReplicaRefused and response.reason == "disk":
                return False
        return True


class Witnesses(Service):
    """Decides whether this node waits for its peers, and serves its journal to them."""

    def __init__(
        self, context: NodeContext, marks: Marks, on_peer_round: OnPeerRound, on_change: Callable[[], list[Effect]]
    ) -> None:
        """`on_change` is called when `is_waiting` may have become false."""
        super().__init__(context)
        self._marks = marks
        self._timer = context.timers.add(on_change)
        self._create_fetch = partial(JournalFetch, context, self, on_peer_round)
        self._fetches: dict[NodeId, JournalFetch] = {}
        self._fetching_until_ms: dict[NodeId, int] = {}  # When the wait for each peer's journal ends.
        self.is_cut_off = False  # All connections are lost, so no quorum can include this node.
        self._reconnecting_until_ms = 0  # When the wait for new handshakes ends.
        # The peers whose Hello or journal is outstanding since then. They get no mark, because a resumed process
        # repeats the marks that their journals await.
        self.unheard: set[NodeId] = set()
        self._confirmed_down: set[NodeId] = set()  # Those of them that are not waited for.

    def handlers(self) -> Handlers:
        return {FetchJournal: self.on_fetch, JournalPage: self._pending.on_response}

    def on_view(self, placement: Placement, before: Placement | None) -> None:
        placement.drop_former_members(self._fetches)
        placement.drop_former_members(self._fetching_until_ms)
        self.unheard.intersection_update(placement.members)
        if self._reconnecting_until_ms or self._marks.forked_generation:  # The view may end the wait.
            self._timer.by(self._step.now_ms)

    def is_waiting(self) -> bool:
        """Return True if the node must not serve yet, and set the timer for the end of that wait."""
        if self.unheard <= self._confirmed_down:
            self._reconnecting_until_ms = 0
        until_ms = max([self._reconnecting_until_ms, *self._fetching_until_ms.values()])
        if until_ms > self._step.now_ms:
            self._timer.by(until_ms)
        return until_ms > self._step.now_ms or self._marks.is_forked

    def on_hello(self, peer: NodeId, hello: Hello) -> list[Effect]:
        """Fetch the peer's journal if it awaits an earlier process, or this one while it may have resumed."""
        now_ms = self._step.now_ms
        if self.is_cut_off:
            self.is_cut_off = False
            self._reconnecting_until_ms = now_ms + WAIT_MS
        if may_have_resumed := peer in self.unheard:
            self._confirmed_down |= self._placement.down.intersection(hello.down)
            self._confirmed_down.discard(peer)
        generation = self._placement.view.me.generation + may_have_resumed
        if not (peer in self._placement.members and 0 < hello.awaited_generation < generation):
            self.unheard.discard(peer)
            return []
        if peer not in self._fetches or now_ms < self._reconnecting_until_ms:
            self._fetching_until_ms[peer] = now_ms + WAIT_MS
        if peer not in self._fetches:
            self._fetches[peer] = self._create_fetch(peer)
        self._fetches[peer].generation = generation
        return self._fetches[peer].start()

    def on_progress(self, peer: NodeId) -> None:
        """Extend the wait for a peer, unless it has ended."""
        if self._fetching_until_ms.get(peer, 0) > self._step.now_ms:
            self._fetching_until_ms[peer] = self._step.now_ms + WAIT_MS

    def on_fetched(self, peer: NodeId) -> None:
        """End the wait for a peer's journal."""
        self._fetching_until_ms.pop(peer, None)
        self._timer.by(self._step.now_ms)

    def on_finished(self, peer: NodeId) -> None:
        self.on_fetched(peer)
        if self._has_handshake(peer):  # Otherwise its next `Hello` starts another run.
            self.unheard.discard(peer)

    def on_disconnected(self) -> bool:
        """Return True if the last connection has just been lost. The wait begins with the next `Hello`."""
        placement = self._placement
        if self.is_cut_off or not self._peer_timeouts.lost.issuperset(placement.others_up(placement.members)):
            return False
        self.is_cut_off = True
        self.unheard = placement.members.keys() - {placement.me}
        self._confirmed_down.clear()
        return True

    def on_fetch(self, sender: NodeId, request: FetchJournal) -> list[Effect]:
        """Respond with the next records that both nodes own, also from a partition that is recovering.

        The page waits for no fsync. Like a request to store a write, it does not claim that its sender has it on disk.
        """
        placement, size = self._placement, 0
        records: list[tuple[bytes, bytes, int]] = []
        for key in sorted(self._marks.journal.keys_for(sender, request.generation)):
            partition = self._partitions.of(key)
            is_shared = partition.owned and sender in placement.writers[partition.number]
            if key > request.after and is_shared and (record := self._replica.fetch(key)):
                records.append((key, record, partition.round))
                if (size := size + len(key) + len(record)) >= self._limits.page_bytes:
                    break
        if request.is_synced and not records:
            self._marks.journal.release(sender, request.generation)
        return [Send(sender, JournalPage(request.request, placement.view.layout.digest, tuple(records)))]
