"""The keys that a client's functions reserve in their first run, because an unreserved run would have a conflict."""

from collections import OrderedDict
from collections.abc import Iterable

BUSY_MS = 500  # The length of a first reservation, so that a call that would outlast it does not make one.
BUSY_KEYS_MAX = 1_024  # The oldest key is forgotten, which costs its next call one more run.


class BusyKeys:
    """The keys that a recent run with reservations has had to wait for, and has written."""

    def __init__(self) -> None:
        self._until_ms: OrderedDict[object, int] = OrderedDict()  # Threads share it, so each access is one operation.

    def among(self, keys: Iterable[object], now_ms: int) -> set[object]:
        return {key for key in keys if now_ms < self._until_ms.get(key, now_ms)} if self._until_ms else set()

    def record(self, key: object, reserved_at_ms: int, *, is_busy: bool) -> None:
        self._until_ms.pop(key, None)
        if is_busy:
            self._until_ms[key] = reserved_at_ms + BUSY_MS
            if len(self._until_ms) > BUSY_KEYS_MAX:
                self._until_ms.popitem(last=False)
