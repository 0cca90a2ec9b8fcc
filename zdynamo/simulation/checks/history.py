"""What clients did and what they were told: plain data, from the simulator or from clients of real nodes.

Whoever writes a history sees to it that no two puts of one key have the same value, and that all times are of one
clock. The promises are checked on it by `promises`.
"""

import math
from typing import Literal

from msgspec import Struct
from msgspec.structs import replace

Key = tuple[str, bytes]  # bucket and key
OperationKind = Literal["get", "put", "delete", "touch"]
# nothing: surely nothing was written, or the read failed; unknown: it may have been written
OperationOutcome = Literal["", "ok", "nothing", "unknown"]

LATE_MS = 5_000  # by which a copy of a request may be at work after its deadline: a link that stood still has kept it


class Operation(Struct, kw_only=True):
    """One call of a client, with all its attempts."""

    client: str
    kind: OperationKind
    bucket: str
    key: bytes
    request: bytes = b""  # id of all attempts, and of no other operation; given to it when it is sent
    value: bytes = b""  # of a put
    context_values: tuple[bytes, ...] | None = None  # whose writes its context covers; None: it has no context
    context_ms: int = -1  # when whoever gave the context began to look for them; -1: when this began
    ttl_ms: int = 0  # after which the value expires, put or touched; 0: never
    strict: bool = False  # so many owners have to answer that reads and writes meet: pr=R and pw=W, with R + W > N
    begin_ms: int
    deadline_ms: int  # a span
    doubled: bool = False  # several copies of it may have been under way: attempts, or what the network has doubled
    vouched: bool = True  # False if a reverted or replaced node may have taken part before its peers informed it.
    twins: bool = False  # it was written more than once: where that is known, one of them may come to light late
    end_ms: int = -1  # -1: not yet
    outcome: OperationOutcome = ""
    answer: str = ""  # as the client was told, for people
    answers: int = 0  # how often it was told
    siblings: tuple[bytes, ...] = ()  # what a get showed

    @property
    def place(self) -> Key:
        return self.bucket, self.key

    @property
    def is_write(self) -> bool:
        return self.kind in ("put", "delete")

    @property
    def has_written(self) -> bool:
        """Whether the operation may have written: all but those that were told that they have not."""
        return self.is_write and self.outcome != "nothing"

    @property
    def looked_ms(self) -> int:
        """When the values that its context covers began to be looked for."""
        return self.begin_ms if self.context_ms < 0 else self.context_ms

    @property
    def at_work_until_ms(self) -> int:
        """When the last copy of the request can have done anything."""
        if self.outcome == "ok" and not self.doubled:
            return self.end_ms
        return self.begin_ms + self.deadline_ms + LATE_MS


class ClockError(Struct):
    """A period during which a wall clock was wrong."""

    offset_ms: int  # Positive if the clock was ahead.
    begin_ms: int
    end_ms: float = math.inf
    node: str = ""  # Empty if all clocks were wrong together.


class History(Struct, kw_only=True):
    """What was done, and what was there in the end."""

    operations: list[Operation]
    ended_ms: int  # when `final` was read
    final: dict[Key, dict[str, tuple[bytes, ...]]] = {}  # by replica, the values of all siblings; () if there are none
    lww: frozenset[str] = frozenset()  # buckets that keep only the last write, by design
    clock_skew_ms: int = 500  # A value may always expire this much early or late.
    clock_errors: list[ClockError] = []  # Errors that the nodes could not detect. They add to the skew.
    answers_late_ms: int = 200  # by which an answer may come after its deadline

    def as_of_backup(self, began_ms: float, ended_ms: float) -> list[Operation]:
        """Return the writes and touches that a cluster restored from a backup is checked against.

        An operation that ended before the backup began must be present. One that overlaps the backup may be present.
        """
        return [
            each if each.end_ms < began_ms or each.outcome == "nothing" else replace(each, outcome="unknown")
            for each in self.operations
            if each.kind != "get" and each.begin_ms <= ended_ms
        ]

    def by_key(self) -> dict[Key, list[Operation]]:
        """The operations on each key, in the order in which they began."""
        found: dict[Key, list[Operation]] = {}
        for operation in sorted(self.operations, key=lambda operation: operation.begin_ms):
            found.setdefault(operation.place, []).append(operation)
        return found
