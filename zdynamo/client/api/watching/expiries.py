"""The times at which a watch reads keys again, because expiry writes nothing and therefore causes no notification."""

from heapq import heapify, heappop, heappush

OUTDATED_MAX = 1024  # The heap is rebuilt when it exceeds twice the number of keys by this many entries.


class Expiries:
    """At most one Unix time per key."""

    def __init__(self) -> None:
        self._by_key: dict[bytes, int] = {}
        self._heap: list[tuple[int, bytes]] = []

    def update(self, key: bytes, at_ms: int) -> None:
        """Replace a key's time. If `at_ms` is zero, forget the key."""
        if not at_ms:
            self._by_key.pop(key, None)
        elif self._by_key.get(key) != at_ms:
            self._by_key[key] = at_ms
            heappush(self._heap, (at_ms, key))
        if len(self._heap) > 2 * len(self._by_key) + OUTDATED_MAX:
            self._heap = [(at_ms, key) for key, at_ms in self._by_key.items()]
            heapify(self._heap)

    def earliest_ms(self) -> int | None:
        heap = self._heap
        while heap and self._by_key.get(heap[0][1]) != heap[0][0]:
            heappop(heap)
        return heap[0][0] if heap else None

    def pop_due(self, wall_ms: int) -> list[bytes]:
        due = []
        while (at_ms := self.earliest_ms()) is not None and at_ms <= wall_ms:
            due.append(heappop(self._heap)[1])
            del self._by_key[due[-1]]
        return due
