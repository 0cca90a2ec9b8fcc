"""Marks, with which peers detect a store that was reverted to a snapshot. To its own node, that looks like a power cut.

A *mark* is a number that grows with the store. Each process starts at a random one, and stages the next together with
its writes. Every frame carries the latest mark that is on disk, so no crash or power cut can undo a mark that a peer
has heard. The peer saves it, and returns it in its `Hello`. A node whose store lacks that mark has lost fsynced writes.

A node reports no mark to a peer before it has checked that peer's `Hello`, and a heard mark never falls, so the
evidence outlasts a crash of either.

A frame also carries the *written* mark, which covers the writes whose fsync is still running. A power cut can undo it,
so a new process that lacks it only fetches those writes (`journal.py`). A running process loses no commit. If a peer
has heard any mark that it has not sent, it has *resumed* from a snapshot with memory. Marks skip ahead by an amount
that depends on the time, so such a process does not reach the marks of its lost run by committing as often.
"""

from collections import deque
from itertools import islice

import xxhash
from msgspec import Struct
from msgspec.msgpack import encode

from zdynamo.core.component import Component
from zdynamo.core.events import Effect
from zdynamo.core.pending import Pending
from zdynamo.core.replica.journal import SEGMENT_BYTES, Journal
from zdynamo.core.replica.provisional import ProvisionalPages
from zdynamo.core.replica.store_ids import StoreIds
from zdynamo.core.ring.placement import Placement
from zdynamo.core.step import Step
from zdynamo.core.store import OWN_KEYS, Store, load_state
from zdynamo.core.timers import NEVER, Timers
from zdynamo.protocol import level6
from zdynamo.protocol.cluster import NodeId
from zdynamo.protocol.peer import Frame, Hello, Mark

KEY = OWN_KEYS + b"marks"
INTERVAL_MS = 100  # Minimum time between the marks of writes that request no fsync, and between prunings.
FINAL_MS = 1_000  # After this pause, one more mark covers the last writes, and saves the peers' marks for them.
STALL_FACTOR = 10  # After a stall, that pause is this many times as long as the stall.
GENERATIONS_MAX = 32  # The marks of earlier generations are forgotten, and prove nothing.
SPAN = 2**48  # More than the marks of one process, and far less than the distance between two random ones.
FIRST_LIMIT = 2**62  # A process starts at a random mark below this one.
LIMIT = FIRST_LIMIT + SPAN  # No process reaches this mark. If it were recorded, its sender would look reverted.
SKIP_MAX = 2**16  # Skipped in each interval with writes, but not at level 6, whose nodes assume a smaller span.
SKIPS_MAX = 1_024  # Earlier skips are forgotten, and prove nothing.
SAVED_SKIPS = 4  # A restart forgets earlier ones. That matters only if no fsync has finished since them.
UNSENT_MAX = 8 * (1 + SAVED_SKIPS)  # A peer's ranges of the last eight processes. Earlier ones prove nothing.


class _SavedMarks(Struct, array_like=True):
    cluster: str = ""  # A cluster that is restored from a backup starts without marks.
    own: dict[int, int] = {}  # The last mark by generation.
    heard: dict[NodeId, tuple[int, int]] = {}  # The generation and the last mark of each peer.
    open_keys: list[bytes] = []  # The open segment of the journal.


class Marks(Component):
    """This store's marks, and those that its peers have reported."""

    def __init__(self, step: Step, store: Store, timers: Timers, pending: Pending, nonce: int) -> None:
        super().__init__(step)
        self._store = store
        self._syncs = store.syncs
        self._saved = load_state(store, KEY, _SavedMarks)
        self._pending = pending
        self.heard = self._saved.heard
        self._heard_written: dict[NodeId, tuple[int, int]] = {}  # Like `heard`, for the written marks.
        self.journal = Journal(store, self._saved.open_keys, self.heard)
        self.due_ms = NEVER  # From this time, a commit with writes must call `on_write`, even without an fsync.
        self._timer = timers.add(self._on_pause)
        self._paused_at_ms = 0  # When the writes count as paused, unless another one follows.
        self._generation = 0
        self._first_generation = 0
        self._first = self._syncs.staged_mark = nonce % FIRST_LIMIT
        self.store_ids = StoreIds(store, self.heard, self._first, SPAN)
        self._forgotten = self.store_ids.forgotten_marks
        self.provisional = ProvisionalPages(store)
        self._reverted_generation = 0  # The latest generation in which this process has handled a reversion.
        self.written = 0  # The mark of the last commit that has requested an fsync.
        self._skipped: deque[range] = deque(maxlen=SKIPS_MAX)
        self._sent_max: dict[NodeId, int] = {}  # By peer, a bound on the marks that this process has sent to it.
        self._accepted_by: set[NodeId] = set()  # The peers that have known of no later process than this one.
        self.forked_generation = 0  # The latest generation in which this process ran on after its snapshot.

    def on_view(self, placement: Placement, before: Placement | None) -> None:
        """Begin the marks of a new generation or cluster."""
        view, saved = placement.view, self._saved
        for table in (self.heard, self._heard_written, self._sent_max):
            placement.drop_former_members(table)
        self._accepted_by.intersection_update(placement.members)
        self.store_ids.on_view(placement)
        self.provisional.on_view(placement)
        self._first_generation = self._first_generation or view.me.generation
        if saved.cluster != placement.origin:
            saved.cluster, saved.own = placement.origin, {}
            self.heard.clear()
            self._forgotten.clear()
        elif self._generation == view.me.generation:
            return
        self._generation, self.due_ms = view.me.generation, 0
        self._syncs.syncing_mark = self._syncs.durable_mark = 0
        if len(saved.own) >= GENERATIONS_MAX:
            del saved.own[min(saved.own)]
            self._forgotten.clear()
        self.store_ids.stage()
        self._stage_next()

    def on_frame(self, frame: Frame) -> bool:
        """Record a frame's marks. Return False if it is behind an earlier one: it is late, or its sender is old."""
        sender = frame.sender
        generation = frame.sender_generation
        written = frame.written
        if written and LIMIT > written > self.journal.awaited.get(process := (sender, generation), 0):
            self.journal.awaited[process] = written
        if not 0 < frame.mark < LIMIT:
            return True
        if (mark := (generation, frame.mark)) < self.heard.get(sender, mark):
            return False
        self.heard[sender] = mark
        if 0 < written < LIMIT and (generation, written) > self._heard_written.get(sender, ()):
            self._heard_written[sender] = generation, written
        return True

    def evidence_for(self, peer: NodeId) -> tuple[Mark | None, Mark | None, int, int, int, int, tuple[int, ...]]:
        """Return the `heard_mark` of a `Hello` to a peer, and its fields from `written_mark` on."""
        heard = Mark(peer, *self.heard[peer]) if peer in self.heard else None
        written = Mark(peer, *self._heard_written[peer]) if peer in self._heard_written else None
        ids = self.store_ids
        awaited = self.journal.oldest_generation(peer)
        return heard, written, awaited, ids.heard_from(peer), ids.own, self._first, self.provisional.confirmed

    def on_disconnected(self, peer: NodeId) -> None:
        """Remember the last mark that a peer can have heard, because a resumed process repeats the later ones."""
        if peer in self._sent_max:
            self._sent_max[peer] = min(self._sent_max[peer], self._syncs.staged_mark)

    def detect_resumption(self, peer: NodeId, hello: Hello) -> bool:
        """Check a `Hello`, after which the peer may get marks. Return True if it newly proves this process resumed."""
        me = self._placement.view.me
        marks = [each for each in (hello.heard_mark, hello.written_mark) if each and each.node == me.id]
        own = [each for each in marks if 0 < each.number - self._first < SPAN]
        sent_max = min(self._sent_max.get(peer, 0), self._syncs.staged_mark)
        unsent = [each for each in own if each.number > sent_max or any(each.number in gap for gap in self._skipped)]
        forked = max((each.generation for each in unsent), default=0)
        if forked >= me.generation and forked > self.forked_generation:
            self.forked_generation = forked
            return True
        self._sent_max[peer] = self._first + SPAN
        if all(each in own or each.generation < self._first_generation for each in marks):
            self._accepted_by.add(peer)
        elif peer in self._accepted_by:  # The node has restarted since the snapshot.
            self._accepted_by.clear()
            if any(each.generation > me.generation for each in marks):  # An old copy of the peer has only earlier ones.
                self._reverted_generation = 0
            return True
        return False

    @property
    def is_forked(self) -> bool:
        """True while this process has a generation in which it has also run after its snapshot."""
        return 0 < self._generation <= self.forked_generation

    def is_lost(self, hello: Hello) -> bool:
        """Return True if a peer has heard a mark that this store lacks, unless this process knows that it is old."""
        return self._placement.view.old_copy < self._generation and self._lacks(hello, self._saved.own)

    def is_reverted(self, hello: Hello) -> bool:
        """Return True if this store lacks a mark that it has made itself, and `on_reverted` has not handled that."""
        mark = hello.heard_mark
        if mark is None or self._reverted_generation >= min(mark.generation, self._generation):
            return False
        return self.store_ids.is_own(hello.heard_store_id) and self._lacks(hello, self._forgotten | self._saved.own)

    def on_reverted(self) -> None:
        """Ignore further proofs of this reversion. The commit blocks for its fsync, because new marks replace them."""
        self._reverted_generation = self._generation
        self._forgotten.clear()
        self.store_ids.stage()
        self._store.put(KEY, encode(self._saved), synced=True)

    def _lacks(self, hello: Hello, own: dict[int, int]) -> bool:
        mark = hello.heard_mark
        if mark is None or mark.node != self._placement.me or mark.generation < min(own):
            return False
        is_unsent = any(first <= mark.number < stop for first, stop in self.store_ids.unsent.get(hello.member.id, ()))
        return is_unsent or not 0 <= own.get(mark.generation, -1) - mark.number < SPAN

    def on_write(self) -> None:
        """Add the next mark to a commit that writes anyway, so that it needs no fsync of its own."""
        store = self._store
        syncs = self._syncs
        saved = self._saved
        if not self._generation or store.disk_space == "none":
            return
        mark = saved.own[self._generation] = syncs.staged_mark = syncs.staged_mark + 1
        if syncs.requested > syncs.started:
            self.written = mark
            saved.open_keys += store.staged_record_keys
            if sum(map(len, saved.open_keys)) >= SEGMENT_BYTES:
                self.journal.close_segment(self._pending.last_number)
        if syncs.now_ms >= self.due_ms:
            self._paused_at_ms = syncs.now_ms + FINAL_MS
            self._timer.set(self._paused_at_ms)
            self._prune()
            self._skip()
        store.put(KEY, encode(saved))

    def _on_pause(self) -> list[Effect]:
        """Stage the final mark. If the last commit has stalled the node, first leave it time for other work."""
        late_ms = self._step.now_ms - self._paused_at_ms
        if late_ms <= FINAL_MS:
            return self.advance()
        self._paused_at_ms = self._step.now_ms + STALL_FACTOR * late_ms
        self._timer.set(self._paused_at_ms)
        return []

    def advance(self) -> list[Effect]:
        """Stage a mark after the last writes, if the node is a member and its disk has space."""
        if self._generation and self._store.disk_space != "none":
            self._saved.open_keys += self._store.staged_record_keys  # The open segment may await peers for these.
            self.journal.close_segment(self._pending.last_number)
            self._prune()
            self._skip()
            self._stage_next()
        return []

    def _prune(self) -> None:
        self.due_ms = self._step.now_ms + INTERVAL_MS
        self.journal.prune(self._pending.oldest_number, self._placement.members)
        self.store_ids.stage_news()

    def _skip(self) -> None:
        """Replace the staged mark with a much later one. The caller stages the row."""
        if self._placement.view.level.active > level6.LEVEL:
            first = self._syncs.staged_mark + 1
            gap = range(first, first + xxhash.xxh32_intdigest(b"%d" % self._step.now.wall_ms) % SKIP_MAX)
            self._skipped.append(gap)
            self._saved.own[self._generation] = self._syncs.staged_mark = gap.stop
            self._save_unsent()

    def _save_unsent(self) -> None:
        """Stage the ranges of marks that this process will never have sent to each member without a handshake.

        A resumed process may pass the marks of its lost run, and restart before such a peer returns.
        """
        unsent = self.store_ids.unsent
        bounds = {peer: self._sent_max.get(peer, self._first) for peer in self._placement.members}
        if peers := [peer for peer in bounds if bounds[peer] < self._first + SPAN and peer != self._placement.me]:
            skips = [(gap.start, gap.stop) for gap in islice(reversed(self._skipped), SAVED_SKIPS)]
            for peer in peers:
                earlier = [each for each in unsent.get(peer, ()) if not 0 < each[0] - self._first < SPAN]
                unsent[peer] = [(bounds[peer] + 1, self._syncs.durable_mark), *skips, *earlier][:UNSENT_MAX]
            self.store_ids.stage()

    def forget(self) -> None:
        """Set the marks of earlier generations aside. After a forfeit, only `is_reverted` still needs them."""
        self._forgotten |= self._saved.own
        for generation in sorted(self._forgotten)[:-GENERATIONS_MAX]:
            del self._forgotten[generation]
        self.store_ids.stage()
        self._saved.own = {each: mark for each, mark in self._saved.own.items() if each == self._generation}
        self._store.put(KEY, encode(self._saved))

    def _stage_next(self) -> None:
        self._saved.own[self._generation] = self._syncs.staged_mark = self._syncs.staged_mark + 1
        self._store.put(KEY, encode(self._saved))
