"""The state of one client, and the state that all clients of a process share."""

import asyncio
import itertools
import secrets
import time
from dataclasses import dataclass, field
from typing import NamedTuple

from zdynamo.client.io.loop import LoopClient
from zdynamo.config.options import RedisSettings
from zdynamo.gateways.redis.commands import Arguments
from zdynamo.gateways.redis.database.clock import ClusterClock
from zdynamo.gateways.redis.database.executor import Database
from zdynamo.gateways.redis.database.requests import Condition
from zdynamo.gateways.redis.isolation import IsolationMonitor
from zdynamo.gateways.redis.refusals import Refusals
from zdynamo.gateways.redis.resp import ARGUMENT_OVERHEAD_BYTES
from zdynamo.gateways.redis.scripting.scripts import Scripts
from zdynamo.gateways.redis.sentinel.events import Subscriptions
from zdynamo.gateways.redis.sentinel.monitor import SentinelMonitor
from zdynamo.gateways.redis.session.buffers import BufferBudget
from zdynamo.gateways.shared.log import ProcessLog
from zdynamo.gateways.shared.redis_metrics import Metrics
from zdynamo.gateways.shared.server import limit_connections
from zdynamo.gateways.shared.shedding import Shedder
from zdynamo.gateways.shared.stall_guard import StallDetector
from zdynamo.gateways.shared.tokens import TokenVerifier

CONNECTIONS_MAX = 10_000  # A further connection gets an error and is closed.


class Gateway:
    """The services and limits that all connections in one event loop share."""

    def __init__(self, client: LoopClient, settings: RedisSettings, metrics: Metrics, log: ProcessLog) -> None:
        self.client = client
        self.settings = settings
        self.metrics = metrics
        self.log = log
        self.refusals = Refusals(log, metrics)
        self.tokens = TokenVerifier(client, log)
        self.clock = ClusterClock(client, settings.timeout_ms)
        self.scripts = Scripts(client, settings, log, self.clock, self.refusals)
        self.database = Database(
            client, self.clock, timeout_ms=settings.timeout_ms, metrics=metrics, run_batch=self.scripts.run_batch
        )
        self.isolation = IsolationMonitor(client, settings.timeout_ms)
        self.sentinel = SentinelMonitor(settings.gateways, metrics, log)
        self.stalls = StallDetector()
        self.shedder = Shedder(log)
        self.buffers = BufferBudget()
        self.extra_jobs = 0  # The commands in progress that count towards no connection's window.
        self.connections_max = limit_connections(CONNECTIONS_MAX)
        self.client_ids = itertools.count(1)
        self.started_at_s = time.monotonic()
        self.run_id = secrets.token_hex(20)
        self.port = 0  # Known once the server runs.
        self.connections_received = 0
        self.commands_before_start = metrics.commands_total()  # The metrics outlive a process that crashed.

    async def close(self) -> None:
        await self.scripts.close()
        await self.client.close()


@dataclass(slots=True)
class Block:
    """The commands queued since MULTI."""

    commands: list[Arguments] = field(default_factory=list)
    argument_count: int = 0
    size_bytes: int = 0
    is_aborted: bool = False  # A command was rejected, so EXEC fails.

    @property
    def buffered_bytes(self) -> int:
        return self.size_bytes + ARGUMENT_OVERHEAD_BYTES * self.argument_count


class Watch(NamedTuple):
    """The state of a watched key at the time of WATCH."""

    condition: Condition
    read_at_ms: int  # The monotonic time of the latest read that found this state.


@dataclass(slots=True)
class Session:
    """The state that one client's commands read and change."""

    gateway: Gateway
    id: int
    is_authenticated: bool
    token: bytes = field(default=b"", repr=False)  # Empty in a cluster without a key.
    protocol: int = 2
    number: int = 0  # The selected database.
    name: bytes = b""
    block: Block | None = None
    watches: dict[tuple[int, bytes], Watch] = field(default_factory=dict)  # By database and key.
    has_failed_watch: bool = False  # The client may rely on a condition that does not exist, so EXEC fails.
    subscriptions: Subscriptions | None = None  # None unless the connection is subscribed.
    has_asked_for_master: bool = False  # If so, its subscriptions also receive reminders.
    has_left: bool = False  # The client has closed the connection, or at least its own direction.
    flush: asyncio.Timeout | None = None  # Stops the flush that is running.

    def leave(self) -> None:
        """Record the end of the input, and stop a running flush, which could delete the client's next writes."""
        self.has_left = True
        if self.flush and not self.flush.expired():
            self.flush.reschedule(0)

    def unwatch(self) -> None:
        self.watches = {}
        self.has_failed_watch = False
