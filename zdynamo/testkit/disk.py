"""A disk in memory: it outlives the threads of its node, and a node that is killed leaves it as a process would."""

from zdynamo.errors import StoreFailed
from zdynamo.server.data_directory import MemoryDirectory
from zdynamo.storage.memory import MemoryStore


class LastingStore(MemoryStore):
    """What was committed stays; once `cut_off`, nothing is committed any more."""

    durability = "always"
    durable = True

    def __init__(self) -> None:
        super().__init__()
        self._is_cut_off = False

    def commit(self) -> None:
        """Raises: StoreFailed once cut off."""
        if self._is_cut_off:
            raise StoreFailed("killed")
        super().commit()

    def cut_off(self) -> None:
        """From any thread: a commit that has begun is still made whole."""
        self._is_cut_off = True

    def reopen(self) -> None:
        """For the next process: what was staged and not committed is gone."""
        self._is_cut_off = False
        self._staged.clear()


class MemoryDisk:
    """The records of a node and what it keeps beside them."""

    def __init__(self) -> None:
        self.store = LastingStore()
        self.folder = MemoryDirectory()
