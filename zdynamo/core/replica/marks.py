"""Marks, with which peers detect a store that was reverted to a snapshot. To its own node, that looks like a power cut.

A *mark* is a number that grows with the store. Each process starts at a random one, and stages the next together with
its writes. Every frame carries the latest mark that is on disk, so no crash or power cut can undo a mark that a peer
has heard. The peer saves it, and returns it in its `Hello`. A node whose store lacks that mark has lost fsynced writes.

A node sends no mark to a peer before it has checked that peer's `Hello`, so the evidence outlasts a crash of either.
"""

from msgspec import Struct, msgpack

from zdynamo.core.component import Component
from zdynamo.core.events import Effect
from zdynamo.core.ring.placement import Placement
from zdynamo.core.step import Step
from zdynamo.core.store import OWN_KEYS, Store, load_state
from zdynamo.core.timers import NEVER, Timers
from zdynamo.protocol.cluster import NodeId
from zdynamo.protocol.peer import Mark

KEY = OWN_KEYS + b"marks"
INTERVAL_MS = 100  # Minimum time between the marks that accompany writes. A commit with a vote always has one.
FINAL_MS = 1_000  # After this pause, one more mark covers the last writes, and saves the peers' marks for them.
STALL_FACTOR = 10  # After a stall, that pause is this many times as long as the stall.
GENERATIONS_MAX = 32  # The marks of earlier generations are forgotten, and prove nothing.
SPAN = 2**32  # More than the marks of one process, and far less than the distance between two random ones.


class _SavedMarks(Struct, array_like=True):
    cluster: str = ""  # A cluster that is restored from a backup starts without marks.
    own: dict[int, int] = {}  # The last mark by generation.
    heard: dict[NodeId, tuple[int, int]] = {}  # The generation and the last mark of each peer.


class Marks(Component):
    """This store's marks, and those that its peers have reported."""

    def __init__(self, step: Step, store: Store, timers: Timers, nonce: int) -> None:
        super().__init__(step)
        self._store = store
        self._saved = load_state(store, KEY, _SavedMarks)
        self.heard = self._saved.heard
        self.due_ms = NEVER  # From this time, a commit with writes must call `on_write`.
        self._timer = timers.add(self._on_pause)
        self._paused_at_ms = 0  # When the writes count as paused, unless another one follows.
        self._generation = 0
        self.latest = nonce % 2**62
        self._unsynced: dict[int, int] = {}  # The last mark that each unfinished fsync covers.
        self._durable = 0

    def on_view(self, placement: Placement, before: Placement | None) -> None:
        """Begin the marks of a new generation or cluster."""
        view, saved = placement.view, self._saved
        placement.drop_former_members(self.heard)
        if saved.cluster != view.cluster:
            saved.cluster, saved.own = view.cluster, {}
            self.heard.clear()
        elif self._generation == view.me.generation:
            return
        self._generation, self.due_ms = view.me.generation, 0
        self._unsynced.clear()
        self._durable = 0
        self._stage_next()

    def durable(self) -> int:
        """Return the latest mark of this generation that is on disk, or 0."""
        while self._unsynced and (fsync := min(self._unsynced)) <= self._store.syncs.finished:
            self._durable = self._unsynced.pop(fsync)
        return self._durable

    def heard_from(self, peer: NodeId) -> Mark | None:
        return Mark(peer, *self.heard[peer]) if peer in self.heard else None

    def is_lost(self, mark: Mark | None) -> bool:
        """Return True if a peer has heard a mark that this store lacks, unless this process knows that it is old."""
        me, own = self._placement.view.me, self._saved.own
        if mark is None or mark.node != me.id or self._placement.view.old_copy >= me.generation:
            return False
        return mark.generation >= min(own) and not 0 <= own.get(mark.generation, -1) - mark.number < SPAN

    def on_write(self) -> None:
        """Add the next mark to a commit that writes anyway, so that it needs no fsync of its own."""
        self._store.syncs.has_vote = False
        self._paused_at_ms = self._step.now_ms + FINAL_MS
        self._timer.set(self._paused_at_ms)
        self.advance()

    def _on_pause(self) -> list[Effect]:
        """Stage the final mark. If the last commit has stalled the node, first leave it time for other work."""
        late_ms = self._step.now_ms - self._paused_at_ms
        if late_ms <= FINAL_MS:
            return self.advance()
        self._paused_at_ms = self._step.now_ms + STALL_FACTOR * late_ms
        self._timer.set(self._paused_at_ms)
        return []

    def advance(self) -> list[Effect]:
        """Stage the next mark, if the node is a member and its disk has space."""
        if self._generation and self._store.disk_space != "none":
            self.durable()
            self.due_ms = self._step.now_ms + INTERVAL_MS
            self._stage_next()
        return []

    def forget(self) -> None:
        """Discard the marks of earlier generations, because the node has forfeited all that they could disprove."""
        self._saved.own = {each: mark for each, mark in self._saved.own.items() if each == self._generation}
        self._store.put(KEY, msgpack.encode(self._saved))

    def _stage_next(self) -> None:
        own = self._saved.own
        self.latest += 1
        own[self._generation] = self.latest
        if len(own) > GENERATIONS_MAX:
            del own[min(own)]
        self._unsynced[self._store.syncs.started + 1] = self.latest
        self._store.put(KEY, msgpack.encode(self._saved))
