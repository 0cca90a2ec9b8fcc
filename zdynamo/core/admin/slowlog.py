"""The node's slow requests and stalls, for `zdynamo slowlog`.

To keep fast requests cheap, nothing follows a request through the node. Instead, the driver calls `sample` at the start
of a turn, before the input that may end a wait is processed. A sample adds to the total time that the node has waited
for its disk, for each peer, and for keys that transactions hold. The growth of these totals during a slow request shows
what it probably waited for, and the remaining time is the node's own.

A *stall* is a long turn or a pause of the node, a long fsync, or a long period in which requests waited for one peer
or one held key.
"""

from collections import Counter, deque
from collections.abc import Callable, Iterator

from zdynamo.core.admin.request_metrics import SLOW_MS, RequestStatistics, SlowRequest
from zdynamo.core.component import Handlers
from zdynamo.core.context import NodeContext, Service
from zdynamo.core.events import Effect, Reply
from zdynamo.core.ring.placement import Placement
from zdynamo.protocol.client import SLOW_ENTRIES_MAX, ReadSlowLog, SlowEntry, SlowLogRead

SAMPLE_MS = 20  # The shortest interval between samples. Shorter waits are normal, and are not counted.
CAUSE_SHARE = 0.75  # A request's causes are its longest wait, and any other of at least this share of that.
NODE, DISK, TRANSACTION = OWN_CAUSES = "node", "disk", "transaction"  # Every other cause is a member's ID.
WAITING = "waiting"  # In the totals, the time in which the node has waited for anything.


class SlowLog(Service):
    """Samples what the node waits for, and reports its stalls and slow requests."""

    def __init__(self, context: NodeContext, requests: RequestStatistics, held_since_ms: Callable[[], int]) -> None:
        super().__init__(context)
        self._held_since_ms = held_since_ms
        self.sample_due_ms = self._step.now_ms
        self._requests = requests
        self._resumed_at_ms = 0  # The end of the node's latest own stall, which must not count as a wait for others.
        # The start and end of each stall. Each cause has its own list, so a lasting fault displaces no other.
        self._stalls: dict[str, deque[tuple[int, int]]] = {}

    def handlers(self) -> Handlers:
        return {ReadSlowLog: self._read}

    def on_view(self, placement: Placement, before: Placement | None) -> None:
        causes = *OWN_CAUSES, *placement.members
        self._stalls = {cause: self._stalls.get(cause, deque(maxlen=SLOW_ENTRIES_MAX)) for cause in causes}

    def sample(self, now_ms: int, *, busy_ms: int) -> None:
        """Record the current waits. The node has been working or paused for `busy_ms` since its previous turn began."""
        # The end of a wait may have gone unnoticed while the node was busy, so that time is the node's own.
        attentive_ms = max(0, now_ms - (self.sample_due_ms - SAMPLE_MS) - busy_ms)
        self.sample_due_ms = now_ms + SAMPLE_MS
        if busy_ms >= SLOW_MS:
            self._note_stall(NODE, now_ms - busy_ms, now_ms)
            self._resumed_at_ms = now_ms
        waits = Counter[str]()
        own = {DISK: self._store.syncs.started_at_ms, TRANSACTION: self._held_since_ms()}
        for cause, since_ms in (self._pending.awaited_since() | own).items():
            age_ms = now_ms - max(since_ms, self._resumed_at_ms)
            if age_ms >= SAMPLE_MS:
                waits[cause] = min(age_ms, attentive_ms)
            if age_ms >= SLOW_MS and attentive_ms:
                self._note_stall(cause, now_ms - age_ms, now_ms)
        if waits:
            waits[WAITING] = max(waits.values())
            totals = self._requests.waited_ms + waits
            self._requests.waited_ms = Counter({cause: totals[cause] for cause in (WAITING, *self._stalls)})

    def _note_stall(self, cause: str, began_ms: int, ended_ms: int) -> None:
        """Add a stall, or extend the previous one if they overlap."""
        stalls = self._stalls.get(cause, deque())  # Nothing is kept before the node has joined, or for a former member.
        if stalls and stalls[-1][1] > began_ms:
            began_ms, _ = stalls.pop()
        stalls.append((began_ms, ended_ms))

    def _read(self, client: bytes, request: ReadSlowLog) -> list[Effect]:
        return [Reply(client, SlowLogRead(request.request, self._placement.me, tuple(self._entries(request))))]

    def _entries(self, request: ReadSlowLog) -> Iterator[SlowEntry]:
        node, epoch_ms = self._placement.view.me.name, self._clock.wall_ms - self._step.now_ms
        for cause, stalls in self._stalls.items():
            for began_ms, ended_ms in list(stalls)[-request.limit :]:
                yield SlowEntry(epoch_ms + began_ms, ended_ms - began_ms, node, (self._describe(cause),), "stall")
        for slow in self._requests.slow_requests(min(request.limit, SLOW_ENTRIES_MAX), self._step.now_ms):
            names = (slow.bucket, slow.key) if request.only is None or slow.bucket in request.only else ()
            causes = tuple(map(self._describe, _causes_of(slow)))
            yield SlowEntry(epoch_ms + slow.began_ms, slow.duration_ms, node, causes, slow.kind, slow.outcome, *names)

    def _describe(self, cause: str) -> str:
        return cause if cause in OWN_CAUSES else f"peer {self._placement.name_of(cause)}"


def _causes_of(slow: SlowRequest) -> list[str]:
    """Return what a request has mainly waited for, longest first."""
    waits = slow.waited_after_ms - slow.waited_before_ms
    waits[NODE] = slow.duration_ms - waits.pop(WAITING, 0)
    return [cause for cause, wait_ms in waits.most_common() if wait_ms >= CAUSE_SHARE * max(waits.values())]
