"""The engine that keeps records in a dictionary, as long as the process lives."""

from collections.abc import Iterator

from sortedcontainers import SortedDict  # type: ignore[import-untyped]

from zdynamo.errors import CheckpointFailed
from zdynamo.protocol.cluster import CheckpointFile
from zdynamo.storage.staged import StagingStore


class MemoryStore(StagingStore):
    """For caches and tests. To the cluster, a restart is a lost disk."""

    engine = "memory"
    durability = "never"
    durable = False

    def __init__(self) -> None:
        super().__init__()
        self._committed = SortedDict()

    def commit(self) -> None:
        self.commits += 1
        committed = self._committed
        for key, value in self._staged.items():
            if value is None:
                committed.pop(key, None)
            else:
                committed[key] = value
        self._staged.clear()

    def sync(self) -> None:
        """Nothing outlives the process."""

    def sizes(self) -> tuple[int, int]:
        return 0, -1

    def compact(self) -> None:
        """Finish immediately: a dictionary keeps no obsolete values."""
        self.compaction.manual = "finished"

    def begin_checkpoint(self) -> None:
        """There is nothing to write out."""

    def make_checkpoint(self) -> tuple[CheckpointFile, ...]:
        raise CheckpointFailed("this node keeps its records in memory only: use zdynamo dump")

    def read_checkpoint(self, file: str, offset: int) -> bytes:
        raise CheckpointFailed("this node has no checkpoint")

    def drop_checkpoint(self) -> None:
        """There is none."""

    def close(self) -> None:
        """Nothing is held but memory."""

    def _get(self, key: bytes) -> bytes | None:
        return self._committed.get(key)  # type: ignore[no-any-return]

    def _scan(self, start: bytes, end: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Only the pairs that are asked for cost anything."""
        committed = self._committed
        return ((key, committed[key]) for key in committed.irange(start, end, inclusive=(True, False)))
