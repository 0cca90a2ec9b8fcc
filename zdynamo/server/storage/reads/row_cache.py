"""A cache of recently read small values, in front of RocksDB.

RocksDB's own row cache covers only table files, but a frequently used key is usually in a write buffer, whose skip list
is slow to search.
"""

CAPACITY_BYTES = 4 * 2**20  # The minimum. A full cache is emptied, which costs less than tracking each entry's use.
CAPACITY_BYTES_MAX = 16 * 2**20  # Emptying a larger cache would delay a turn noticeably.
BUDGET_SHARE = 1 / 16
VALUE_BYTES_MAX = 2**10  # Larger values are not cached, because they would displace many small ones.
ENTRY_BYTES = 128  # Approximate memory overhead of an entry.


def row_cache_bytes(memory_bytes: int) -> int:
    """Return the capacity of the row cache in a store with this memory budget."""
    return max(CAPACITY_BYTES, min(CAPACITY_BYTES_MAX, int(memory_bytes * BUDGET_SHARE)))


class RowCache:
    """Committed values by key. Every cached value equals the store's, provided that `update` sees each commit."""

    def __init__(self, capacity_bytes: int = CAPACITY_BYTES) -> None:
        self._capacity_bytes = capacity_bytes
        self._values: dict[bytes, bytes] = {}
        self.get = self._values.get
        self.size_bytes = 0

    def add(self, key: bytes, value: bytes) -> None:
        """Cache the committed value of a key that is not in the cache, unless the value is large."""
        if len(value) > VALUE_BYTES_MAX:
            return
        size = len(key) + len(value) + ENTRY_BYTES
        if self.size_bytes + size > self._capacity_bytes:
            self._values.clear()
            self.size_bytes = 0
        self._values[key] = value
        self.size_bytes += size

    def update(self, changes: dict[bytes, bytes | None]) -> None:
        """Apply a commit to the keys that are cached. None marks a deletion."""
        values = self._values
        for key in filter(values.__contains__, changes):
            old, new = values[key], changes[key]
            if new is not None and len(new) <= len(old):
                values[key] = new
                self.size_bytes -= len(old) - len(new)
                continue
            del values[key]
            self.size_bytes -= len(key) + len(old) + ENTRY_BYTES
            if new is not None:
                self.add(key, new)
