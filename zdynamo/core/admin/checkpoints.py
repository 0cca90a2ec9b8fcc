"""Creates store checkpoints that together form a consistent backup of the cluster.

Nodes drop a hint once its owner has the record, and a tombstone once all owners have it. If the receiver created its
checkpoint before such a handoff and the sender after it, neither checkpoint would contain the record. Reaping rounds
must not advance between checkpoints either, or the earlier ones would appear stale.

Therefore every node first stops dropping records and advancing rounds (`Replica.keeps_all`) until its own checkpoint
exists. Every write that W replicas had acknowledged by then is in W checkpoints, as if all nodes had crashed at that
moment.
"""

from zdynamo.core.component import Handlers
from zdynamo.core.context import NodeContext, Service
from zdynamo.core.events import Effect, Now, Reply
from zdynamo.core.replica import partitions, startup_check
from zdynamo.core.ring.placement import Placement
from zdynamo.core.store import Store
from zdynamo.core.timers import NEVER
from zdynamo.errors import CheckpointFailed
from zdynamo.protocol.client import (
    Checkpoint,
    CheckpointPart,
    CheckpointRequest,
    CheckpointStepped,
    ReadCheckpoint,
    Refused,
)

HELD_MS = 60_000  # Maximum time between the "hold" and "make" steps.
BUSY_MS = 30_000  # Idle time after which another backup may replace the current one.
OLD = "what this node holds has turned out to be an old copy since the backup began: make it once more"
UNREAD_MS = 600_000  # Idle time after which a checkpoint is deleted.


class Checkpoints(Service):
    """Serves the checkpoint requests of one backup at a time."""

    def __init__(self, context: NodeContext) -> None:
        super().__init__(context)
        self._timer = context.timers.add(self.on_timeout)
        self._backup = ""
        self._busy_until_ms = 0
        self._old = 0  # The count of stale partitions when the backup began.
        self._store.drop_checkpoint()  # The previous process may have left one.

    def handlers(self) -> Handlers:
        return {Checkpoint: self.on_step, ReadCheckpoint: self.on_read}

    def on_step(self, client: bytes, request: Checkpoint, placement: Placement, now: Now) -> list[Effect]:
        if request.step == "hold" and request.backup != self._backup and now.monotonic_ms < self._busy_until_ms:
            return [Reply(client, Refused(request.request, "another backup is being made: wait for it"))]
        if request.step == "hold":
            self._backup = request.backup
            self._old = self._partitions.old
            self._replica.keeps_all = True
            self._store.begin_checkpoint()
            self._timer.set(now.monotonic_ms + HELD_MS)
            self._busy_until_ms = now.monotonic_ms + BUSY_MS
        elif request.backup != self._backup:
            return [_refused(client, request)]
        elif request.step == "drop":
            self._end()
        elif self._partitions.old > self._old:
            self._end()
            return [Reply(client, Refused(request.request, OLD))]
        elif self._replica.keeps_all:
            return self._make(client, request, now)
        else:
            return [_refused(client, request)]
        return [Reply(client, CheckpointStepped(request.request))]

    def on_read(self, client: bytes, request: ReadCheckpoint, placement: Placement, now: Now) -> list[Effect]:
        if request.backup != self._backup:
            return [_refused(client, request)]
        self._timer.set(now.monotonic_ms + UNREAD_MS)
        self._busy_until_ms = now.monotonic_ms + BUSY_MS
        try:
            data = self._store.read_checkpoint(request.file, request.offset)
        except CheckpointFailed as error:
            return [Reply(client, Refused(request.request, str(error)))]
        return [Reply(client, CheckpointPart(request.request, data))]

    def on_timeout(self, placement: Placement, now: Now) -> list[Effect]:
        """Abandon a backup whose client has timed out."""
        self._end()
        return []

    def _make(self, client: bytes, request: CheckpointRequest, now: Now) -> list[Effect]:
        try:
            files = self._store.make_checkpoint()
        except CheckpointFailed as error:
            self._end()
            return [Reply(client, Refused(request.request, str(error)))]
        self._replica.keeps_all = False
        self._timer.set(now.monotonic_ms + UNREAD_MS)
        return [Reply(client, CheckpointStepped(request.request, files))]

    def _end(self) -> None:
        self._backup, self._busy_until_ms, self._replica.keeps_all = "", 0, False
        self._store.drop_checkpoint()
        self._timer.set(NEVER)


def _refused(client: bytes, request: CheckpointRequest) -> Reply:
    """Return the refusal for a backup that timed out, was replaced, or began before a restart."""
    gone = (
        "its checkpoint for this backup is gone: it was started again, or another backup has begun; make it once more"
    )
    return Reply(client, Refused(request.request, gone))


def begin_anew(store: Store, cluster: str) -> None:
    """Mark a restored checkpoint as complete, for a node that starts the new cluster `cluster` with its peers."""
    startup_check.trust(store)
    partitions.go_on_in(store, cluster)


def rejoin(store: Store) -> None:
    """Mark a restored checkpoint as stale, for a node that rejoins its running cluster."""
    startup_check.distrust(store)
