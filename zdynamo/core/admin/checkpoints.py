"""Checkpoints of the store for a backup, made so that those of all nodes belong together.

Nodes hand records on and let go of them: a hint ends when its owner has the record, a tombstone when all hold it. Had
the one who gets it made its checkpoint before, and who lets go of it afterwards, no checkpoint would have it. Nor may
reaping rounds end in between, or the earlier checkpoints would be taken for old copies. So all nodes are asked first to
let go of nothing and to begin no round (`Replica.keeps_all`), and each does so until its own checkpoint is made. What W
replicas had acknowledged by then is in the checkpoints of W nodes, as if all had been killed at that moment.
"""

from zdynamo.core.events import Effect, Now, Reply
from zdynamo.core.replica import partitions, startup_check
from zdynamo.core.replica.replica import Replica
from zdynamo.core.ring.placement import Placement
from zdynamo.core.store import Store
from zdynamo.core.timers import NEVER, Timer
from zdynamo.errors import CheckpointFailed
from zdynamo.protocol.client import CheckpointPart, CheckpointRequest, CheckpointStepped, ReadCheckpoint, Refused

HELD_MS = 60_000  # that others have to hold as well, and this node to make its checkpoint
BUSY_MS = 30_000  # after it was last asked for anything, another backup may take its place
OLD = "what this node holds has turned out to be an old copy since the backup began: make it once more"
UNREAD_MS = 600_000  # after which nobody is thought to need it any more


class Checkpoints:
    """One at a time."""

    def __init__(self, replica: Replica, timer: Timer) -> None:
        self._replica = replica
        self._store = replica.store
        self._timer = timer
        timer.callback = self.lapse
        self._backup = ""
        self._busy_until_ms = 0
        self._old = 0  # partitions of which an old copy was known here when it began
        self._store.drop_checkpoint()  # of the process before

    def ask(self, client: bytes, request: CheckpointRequest, now: Now) -> list[Effect]:
        """Do what a backup asks for."""
        if isinstance(request, ReadCheckpoint):
            return self._read(client, request, now)
        if request.step == "hold" and request.backup != self._backup and now.monotonic_ms < self._busy_until_ms:
            return [Reply(client, Refused(request.request, "another backup is being made: wait for it"))]
        if request.step == "hold":
            self._backup = request.backup
            self._old = self._replica.partitions.old
            self._replica.keeps_all = True
            self._store.begin_checkpoint()
            self._timer.set(now.monotonic_ms + HELD_MS)
            self._busy_until_ms = now.monotonic_ms + BUSY_MS
        elif request.backup != self._backup:
            return [_refused(client, request)]
        elif request.step == "drop":
            self._end()
        elif self._replica.partitions.old > self._old:
            self._end()
            return [Reply(client, Refused(request.request, OLD))]
        elif self._replica.keeps_all:
            return self._make(client, request, now)
        else:
            return [_refused(client, request)]
        return [Reply(client, CheckpointStepped(request.request))]

    def _read(self, client: bytes, request: ReadCheckpoint, now: Now) -> list[Effect]:
        if request.backup != self._backup:
            return [_refused(client, request)]
        self._timer.set(now.monotonic_ms + UNREAD_MS)
        self._busy_until_ms = now.monotonic_ms + BUSY_MS
        try:
            data = self._store.read_checkpoint(request.file, request.offset)
        except CheckpointFailed as error:
            return [Reply(client, Refused(request.request, str(error)))]
        return [Reply(client, CheckpointPart(request.request, data))]

    def lapse(self, placement: Placement, now: Now) -> list[Effect]:
        """Whoever wanted the backup is gone."""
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
    """The node has been started again since the backup began, or has heard nothing of it for long."""
    gone = (
        "its checkpoint for this backup is gone: it was started again, or another backup has begun; make it once more"
    )
    return Reply(client, Refused(request.request, gone))


def begin_anew(store: Store, cluster: str) -> None:
    """Stage in a checkpoint that nothing is missing: its node begins a cluster of that id, with all the others."""
    startup_check.trust(store)
    partitions.go_on_in(store, cluster)


def rejoin(store: Store) -> None:
    """Stage in a checkpoint that it is an old copy: the cluster of its node has gone on."""
    startup_check.distrust(store)
