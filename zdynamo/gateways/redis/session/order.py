"""The rule that keeps a connection's commands in order. It is a pure function.

Commands on one key can be in progress together, because the key's queue keeps their order. Any other command waits
until the earlier ones have finished. Consecutive reads or consecutive writes that have waited may then be *joined* into
one atomic read or transaction, which keeps their order because they all take effect at the same moment.
"""

from collections.abc import Callable, Sequence
from enum import Enum, auto
from typing import TypeVar

from msgspec import Struct

JOINED_COST_MAX = 256  # Further commands wait for the next group, so that replies keep arriving.
JOINED_BYTES_MAX = 2**20  # Likewise, for the size of the requests.
SCRIPT_COST = 8
# Commands are joined only if they would otherwise need this many round trips. An atomic read needs two, and a
# transaction also blocks its keys.
READ_ROUNDS_MIN = 3
WRITE_ROUNDS_MIN = 4


class Verdict(Enum):
    START = auto()
    WAIT = auto()
    JOIN = auto()
    REFUSE = auto()


class Access(Struct):
    """The properties of a command or block that determine when it may run."""

    key: bytes  # Its only key, or empty if it uses several, or has a WATCH of another.
    writes: bool
    cost: int = 1  # One for each key of each command, and `SCRIPT_COST` for each script.
    size: int = 0  # Of its request, in bytes.
    runs_alone: bool = False  # It has a WATCH, or was part of a group that one of its commands may have made fail.


A = TypeVar("A", bound=Access)


def decide(
    waiting: Sequence[A], running: bytes | None, *, may_run: bool, can_join: Callable[[A], bool]
) -> tuple[Verdict, int]:
    """Return the verdict for the first waiting command, and the number of waiting commands to which it applies.

    Args:
        waiting: The commands that have not started, in order.
        running: The `key` of the commands in progress, or None if there are none.
        may_run: False if the first waiting command was sent before its client could see a failure, or may be stale.
        can_join: Returns True if a waiting write can be part of a transaction.
    """
    first = waiting[0]
    if running is not None and not (running and running == first.key):
        return Verdict.WAIT, 0
    if not may_run:
        return Verdict.REFUSE, 1
    if running is not None or len(waiting) == 1:
        return Verdict.START, 1
    count = rounds = cost = size = 0
    previous_key = b""
    for each in waiting:
        cost += each.cost
        size += each.size
        fits = cost <= JOINED_COST_MAX and size <= JOINED_BYTES_MAX and each.writes == first.writes
        if each.runs_alone or not fits or (each.writes and not can_join(each)):
            break
        count += 1
        rounds += not each.key or each.key != previous_key
        previous_key = each.key
    is_worthwhile = rounds >= (WRITE_ROUNDS_MIN if first.writes else READ_ROUNDS_MIN)
    return (Verdict.JOIN, count) if is_worthwhile else (Verdict.START, 1)
