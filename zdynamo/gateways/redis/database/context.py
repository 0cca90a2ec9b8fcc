"""The state and the rules that the queues, the single commands and the transactions of a gateway share."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from typing import Any

from msgspec import Struct, field

from zdynamo.client.api.transactions.busy_keys import BusyKeys
from zdynamo.client.engine.outcomes import Outcome
from zdynamo.client.io.loop import LoopClient
from zdynamo.common.system import monotonic
from zdynamo.gateways.redis.commands import JointOperation, Operation, States
from zdynamo.gateways.redis.commands.expiry import uses_clock
from zdynamo.gateways.redis.database.cache import CollectionCache
from zdynamo.gateways.redis.database.clock import ClusterClock
from zdynamo.gateways.redis.database.hot_keys import HotKeys
from zdynamo.gateways.redis.database.requests import Target
from zdynamo.gateways.redis.database.streaks import Streaks
from zdynamo.gateways.redis.replies import Reply, Unavailable
from zdynamo.gateways.shared.redis_metrics import Metrics
from zdynamo.protocol.client import Found
from zdynamo.protocol.transactions import TRANSACTION_LEVEL

JOB_OPERATIONS_MAX = 16  # More operations on one key are applied by `RunBatch`, which does not block the event loop.
WRITE_RESERVE = 0.1  # With less than this fraction of its time left, a write fails rather than risk an unknown outcome.
TIMED_OUT = "TRYAGAIN the command timed out before it could be written: the key is contended or the cluster is slow"
TOO_SLOW = "TRYAGAIN the script or MULTI block timed out, and wrote nothing: do less work in each script or block"

RunBatch = Callable[[States, Sequence[Any], int], Awaitable[tuple[States, Sequence[Reply]]]]


class MissingKeys(Exception):
    """Scripts have used keys that their operations do not name. The batch has no result, and must run again."""

    def __init__(self, keys: Sequence[Sequence[bytes]]) -> None:
        """`keys` has the missing keys of each leading operation of the batch."""
        self.keys = keys


class Context(Struct):
    """The shared state."""

    client: LoopClient
    timeout_ms: int
    metrics: Metrics
    run_batch: RunBatch
    clock: ClusterClock
    hot_keys: HotKeys
    streaks: Streaks
    cache: CollectionCache
    # The `KeyQueue` of each key or set of keys that has work, which the client's flow control bounds. A key has None
    # while it has only a single command (`single.py`).
    queues: dict[Target, Any] = {}
    writing: set[bytes] = set()  # The keys of the transactions that are writing. If two share a key, it may be missing.
    busy_keys: BusyKeys = field(default_factory=BusyKeys)  # Those that a read-modify-write reserves at once.
    changing_keys: BusyKeys = field(default_factory=BusyKeys)  # Those that a read has recently had to hold.
    read_bytes: int = 0  # Of the values that the transactions in progress have read.

    @property
    def can_transact(self) -> bool:
        """True if the cluster is known to serve transactions."""
        topology = self.client.topology_known
        return topology is not None and topology.level.active >= TRANSACTION_LEVEL

    def is_too_late_to_write(self, due_ms: int) -> bool:
        return due_ms - monotonic.now_ms() <= WRITE_RESERVE * self.timeout_ms

    async def run_until(
        self, due_ms: int, states: States, operations: Sequence[Operation], now_ms: int
    ) -> tuple[States, Sequence[Reply]]:
        """Call `run_batch`. Raises: MissingKeys, or CommandError if it is incomplete at the monotonic `due_ms`."""
        try:
            async with asyncio.timeout((due_ms - monotonic.now_ms()) / 1000):
                return await self.run_batch(states, operations, now_ms)
        except TimeoutError:
            raise Unavailable(TOO_SLOW) from None


def time_for(outcome: Outcome, clock: ClusterClock) -> int:
    """Return the Unix time at which to apply operations to the state that a read has just found.

    Only nodes expire a key, so that all gateways agree. A lease keeps its remaining time after a step of the clocks.
    """
    now_ms = clock.now_ms()
    if type(outcome) is Found and (expires_ms := outcome.siblings[0].expires_ms):
        now_ms = min(now_ms, expires_ms - max(1, outcome.lease_left_ms))
    return now_ms


def needs_time(operation: Operation) -> bool:
    """Return True if an operation must wait for a reading of the cluster's time."""
    return is_script(operation) or uses_clock(operation.arguments)


def is_script(operation: Operation) -> bool:
    return type(operation) not in (Operation, JointOperation)
