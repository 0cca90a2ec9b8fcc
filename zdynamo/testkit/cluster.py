"""An in-process cluster with real nodes, threads and inproc sockets. The nodes use no ports or files."""

import itertools
import logging
import os
import threading
import time
from collections.abc import Callable, Iterable
from contextlib import AbstractContextManager, ExitStack, suppress
from functools import partial
from typing import TYPE_CHECKING, Any
from weakref import WeakKeyDictionary, ref

import zmq

from zdynamo.client import AsyncClient, Client, embedded
from zdynamo.client.api.validation import Duration
from zdynamo.client.base import BaseClient
from zdynamo.client.engine.driver import Driver
from zdynamo.common.plurals import counted
from zdynamo.common.system import monotonic
from zdynamo.common.system.backlog import AFTER_MS
from zdynamo.common.system.connections import new_context
from zdynamo.common.system.processes import raise_file_limit
from zdynamo.config.options import Config
from zdynamo.errors import ConfigError
from zdynamo.server.log import LEVELS, Log
from zdynamo.server.server import Server
from zdynamo.server.threads.router import NodeFailed
from zdynamo.simulation.network import OneWayLink
from zdynamo.testkit.disk import MemoryDisk
from zdynamo.testkit.faults import NodeClock, advance_client, check_skip, links_between
from zdynamo.testkit.lost_responses import Fate, LostResponses
from zdynamo.testkit.probes import change_member, missing, states, topology_of
from zdynamo.testkit.shape import NODES_MAX, Shape

if TYPE_CHECKING:
    from opentelemetry.sdk.trace import TracerProvider

WITHIN_S = 10.0  # Default timeout of the `wait_until_*` methods.
POLL_S = 0.01  # Polling interval.
RELEASE_S = 5.0  # Time allowed for ZeroMQ to release a closed socket's addresses.
NO_TOKEN = ""  # Overrides ZDYNAMO_TOKEN, which belongs to another cluster.
NO_NODE = "this cluster has no node {}: its nodes are {}"


class NotReady(AssertionError):
    """A wait timed out. The message lists the unmet conditions."""


class Logging(Log):
    """Sends a node's log to the `zdynamo` logger, so that pytest shows it on failure, subject to `log_level`."""

    def __init__(self, node: str) -> None:
        super().__init__(node)
        self._node = node

    def note(self, level: str, name: str, fields: dict[str, object]) -> None:
        text = " ".join(f"{key}={value!r}" for key, value in fields.items())
        logging.getLogger("zdynamo").log(LEVELS[level], "%s: %s %s", self._node, name, text)


class InProcessCluster(AbstractContextManager["InProcessCluster"]):
    """A cluster of nodes named `a`, `b`, `c` and so on. A node's data survives restarts.

    Any client in this process can use its `addresses`. Nodes and clients share the ZeroMQ context `context`.
    """

    def __init__(self, shape: Shape | None = None, *, spans: "TracerProvider | None" = None) -> None:
        """Start all nodes. Call `wait_until_ready` before sending requests.

        `spans` receives the nodes' spans for traced requests.
        """
        self.shape = shape or Shape()
        if self.shape.round_trips_ms:
            raise ConfigError("round_trips_ms needs virtual time: use zdynamo_simulation or simulate()")
        raise_file_limit()  # The default of macOS, 256, is too low for five nodes.
        self._spans = spans
        self.context: zmq.Context[Any] = new_context()
        self._servers: dict[str, Server] = {}
        self._disks: dict[str, MemoryDisk] = {}
        self._leaving: set[str] = set()
        self._clients: list[Client | AsyncClient] = []
        self._gateways = ExitStack()
        self._closed = False
        self._clocks: dict[str, NodeClock] = {}
        self._skipped_ms = 0
        self._cut: set[OneWayLink] = set()
        self._is_disturbed = False  # There has been a pause or a partition since `wait_until_ready` began.
        self._lost_responses = LostResponses()
        self._drivers: WeakKeyDictionary[Driver, ref[BaseClient]] = WeakKeyDictionary()  # See `_adopt`.
        self._drivers_lock = threading.Lock()
        for number in itertools.count(1):  # Clusters that are open at the same time need different addresses.
            self._prefix = "inproc://" if number == 1 else f"inproc://{number}/"
            if embedded.clusters.setdefault((os.getpid(), self.address("a")), self) is self:
                break
        try:
            for name in self.shape.names:
                self._start(name)
        except BaseException:
            self.close()
            raise

    @property
    def names(self) -> tuple[str, ...]:
        """The names of the running nodes."""
        return tuple(self._servers)

    @property
    def addresses(self) -> tuple[str, ...]:
        """The public addresses of the running nodes, for `Client(*addresses)` or `ZDYNAMO_NODES`."""
        return tuple(self.address(name) for name in self._servers)

    def address(self, name: str) -> str:
        return f"{self._prefix}{name}-client"

    def client(self, *names: str, deadline_ms: int = 5_000) -> Client:
        """Return a client that bootstraps from the named nodes, or from all. It is closed with the cluster."""
        client = Client(*self._addresses_of(names), deadline_ms=deadline_ms, context=self.context, token=NO_TOKEN)
        self._clients.append(client)
        return client

    def async_client(self, *names: str, deadline_ms: int = 5_000) -> AsyncClient:
        """Return an asyncio client. See `client`."""
        client = AsyncClient(*self._addresses_of(names), deadline_ms=deadline_ms, context=self.context, token=NO_TOKEN)
        self._clients.append(client)
        return client

    def start_redis_gateway(self) -> str:
        """Start a Redis gateway on a free loopback port, and return its URL. It is stopped with the cluster.

        Raises: RequestError if the Redis buckets cannot be created, for example because a node is down.
        """
        from zdynamo.client.io.loop import LoopClient
        from zdynamo.testkit.redis_gateway import redis_gateway

        open_client = partial(LoopClient, *self.addresses, context=self.context, token=NO_TOKEN)
        return self._gateways.enter_context(redis_gateway(open_client))

    def stop(self, name: str) -> None:
        """Stop a node gracefully, like SIGTERM. Use `wait_until_down` to wait until its peers notice."""
        self._require_running(name)
        self._clocks[name].is_running.set()
        self._servers.pop(name).stop()

    def kill(self, name: str) -> None:
        """Crash a node, like `kill -9`. Committed writes survive, and uncommitted work is lost."""
        self._require_running(name)
        self._disks[name].store.cut_off()
        self._clocks[name].is_running.set()
        server = self._servers.pop(name)
        with suppress(NodeFailed):  # The node fails on its next commit.
            server.wait()
        with suppress(NodeFailed):
            server.stop()

    def pause(self, name: str) -> None:
        """Freeze a node, like SIGSTOP. Its connections stay open, and its messages wait until `resume`."""
        self._require_running(name)
        if name not in self._unpaused():
            raise ValueError(f"the node {name} is already paused: resume it first")
        self._is_disturbed = True
        self._clocks[name].is_running.clear()

    def resume(self, name: str) -> None:
        """Let a paused node continue, like SIGCONT."""
        self._require_running(name)
        if name in self._unpaused():
            raise ValueError(f"the node {name} is not paused")
        self._clocks[name].is_running.set()

    def isolate(self, name: str) -> None:
        """Cut off one node from all others. Clients still reach it."""
        self._require_known(name)
        self.split([name], self._disks.keys() - {name})

    def split(self, *sides: Iterable[str]) -> None:
        """Partition the nodes, as in `split("ab", "c")`. Each must be on exactly one side. Clients reach all sides."""
        self._cut |= links_between(sides, self._disks)
        self._is_disturbed = True

    def lose_response(self, nth: int = 1, *, bucket: str | None = None, fate: Fate = "applied") -> threading.Event:
        """Make the call of the `nth` write from now raise `OutcomeUnknown` immediately.

        Args:
            nth: Each key of a batch counts as one write, and so does a whole transaction. Lock renewals do not count.
                For the fate `applied`, nor do writes that fail, such as those with a false condition.
            bucket: Count only the writes to this bucket. The writes of all clients count.
            fate: The write is `applied` before the call raises, is `never` applied, or is applied `late`: after the
                next get of one of its keys has read the old value, and before that get returns.

        Returns:
            An event that is set once the response has been lost. With a fixture, the test fails if that never happens,
            unless it has called the event's `is_set` and a client has used `bucket`.
        """
        return self._lost_responses.plan(nth, bucket, fate)

    def heal(self) -> None:
        """Undo `isolate`, `split` and `lose_response`. Paused and stopped nodes are unaffected."""
        self._cut = set()
        self._lost_responses.cancel()

    def skip_time(self, ms: Duration) -> None:
        """Advance the clocks of all nodes and locks by `ms` without waiting, so that values and leases expire."""
        ms = check_skip(ms)
        for client in filter(None, set(self._adopted().values())):  # Leases must end before their keys expire.
            client._skipped_ms += ms
        # For `AFTER_MS` after a long gap, a node refuses requests as late. Short final steps skip that period too.
        short_ms = min(ms // 3, AFTER_MS * 6 // 10)
        for step_ms in (ms - 2 * short_ms, short_ms, short_ms):
            self._skipped_ms += step_ms
            for name in self._unpaused():
                topology_of(self.context, self.address(name))  # Waits until the node has read its clock.
        for driver in self._adopted():
            advance_client(driver, ms)

    def start(self, name: str, *, empty: bool = False) -> None:
        """Restart a stopped node without waiting for it to be ready. If `empty` is True, erase its data first."""
        if name in self._servers:
            raise ValueError(f"the node {name} is running: stop it first")
        self._require_known(name)
        if empty:
            del self._disks[name]
        self._start(name)

    def join(self, name: str) -> None:
        """Add a node that takes over a share of the keys. `wait_until_ready` waits for the rebalance."""
        self._require_unused(name)
        self._start(name)

    def add(self) -> str:
        """Start one more node, which serves requests but owns no keys, and return its name."""
        name = next(name for name in map(chr, itertools.count(ord("a"))) if name not in self._disks)
        self._require_unused(name)
        self._start(name, auto_join=False)
        return name

    def leave(self, name: str, *, fewer_copies: bool = False) -> None:
        """Decommission a node. `wait_until_ready` waits until it has transferred its data and exited.

        Raises: Refused, for example if fewer than N members would remain and `fewer_copies` is False.
        """
        self._require_running(name)
        change_member(self.context, self.address(name), name, "leave", force=fewer_copies)
        self._leaving.add(name)

    def remove(self, name: str) -> None:
        """Remove a stopped node and discard its data. Other nodes take over its partitions. Raises: Refused."""
        contact = self._wait_until_removable(name)
        change_member(self.context, self.address(contact), name, "remove")
        del self._disks[name]

    def replace(self, name: str, by: str) -> None:
        """Replace the stopped node `name`, discarding its data, with a new node named `by`."""
        self._wait_until_removable(name)
        self._require_unused(by)
        del self._disks[name]
        self._start(by, replace=name)

    def wait_until_ready(self, within_s: float = WITHIN_S) -> None:
        """Wait until running nodes agree on members and buckets and finish transferring data. Raises: NotReady."""

        def unmet_conditions() -> list[str]:
            self._release()
            running = self._servers.keys()
            found = (
                missing(self.context, name, self.address(name), running, self.shape.awaited_buckets) for name in running
            )
            return list(itertools.chain.from_iterable(found))

        self._is_disturbed = bool(self._cut) or len(self._unpaused()) < len(self._servers)
        self._wait(unmet_conditions, within_s)

    def wait_until_down(self, name: str, within_s: float = WITHIN_S) -> None:
        """Wait until the running nodes have marked `name` down. Paused nodes are not asked. Raises: NotReady."""
        observers = [other for other in self._unpaused() if not (other == name and self._cut)]

        def unmet_conditions() -> list[str]:
            topologies = {other: topology_of(self.context, self.address(other)) for other in observers}
            seen = {other: states(topology).get(name) for other, topology in topologies.items() if topology}
            return [f"{other} sees {name} as {state}" for other, state in seen.items() if state != "down"]

        self._wait(unmet_conditions, within_s)

    def close(self) -> None:
        """Close all clients and stop all nodes. Safe to repeat.

        Raises:
            NodeFailed: A node had crashed.
            AssertionError: The test left a socket open, so the ZeroMQ context cannot terminate.
        """
        if self._closed:
            return
        self._closed = True
        with ExitStack() as stack:
            stack.callback(self._end_context)
            stack.callback(self._release_addresses)
            self._release()
            for name in list(self._servers):
                stack.callback(self.stop, name)
            for client in self._clients:
                stack.callback(client._shut_down)  # Unlike AsyncClient.close, this needs no event loop.
            stack.callback(self._gateways.close)

    def _end_faults(self) -> None:
        """Resume the paused nodes and heal the cluster."""
        for clock in self._clocks.values():
            clock.is_running.set()
        self.heal()
        self._lost_responses.take_problems()  # A test that has failed for another reason leaves them.

    def _adopt(self, client: BaseClient, driver: Driver) -> None:
        """Register a client's new driver. If the client has no `context`, it is disconnected with the cluster."""
        driver.is_in_test = True
        self._lost_responses.intercept(driver)
        advance_client(driver, self._skipped_ms)
        with self._drivers_lock:
            self._drivers[driver] = ref(client)

    def _adopted(self) -> dict[Driver, BaseClient | None]:
        """Return each driver with its client, or with None if that has been garbage-collected."""
        with self._drivers_lock:
            return {driver: client() for driver, client in self._drivers.items()}

    def _release_addresses(self) -> None:
        """Free the addresses, and disconnect clients so that their next call finds the next cluster there."""
        for key, cluster in list(embedded.clusters.items()):
            if cluster is self:
                del embedded.clusters[key]
        for driver, client in self._adopted().items():
            if client is None:
                driver.close()
            elif not client._context:
                client._disconnect()
                driver.close()

    def _unpaused(self) -> list[str]:
        return [name for name in self._servers if self._clocks[name].is_running.is_set()]

    def _is_cut(self, name: str, sender: str) -> bool:
        """Return True if the node `name` cannot receive from the node that has this ID or client address."""
        return bool(self._cut) and any(
            (other, name) in self._cut and sender in (disk.folder.load().node, self.address(other))
            for other, disk in list(self._disks.items())
        )

    def _start(self, name: str, *, replace: str = "", auto_join: bool = True) -> None:
        seeds = tuple(self.address(other) for other in self._servers)
        found = not seeds and not self._disks
        config = self._config(name, seeds, found=found, replace=replace)
        config.cluster.auto_join &= auto_join
        self._disks.setdefault(name, MemoryDisk()).store.reopen()
        self._clocks[name] = NodeClock(lambda: self._skipped_ms)
        server = self._servers[name] = self._bound(name, config)
        embedded.clusters[os.getpid(), self.address(name)] = self
        server.start()

    def _config(self, name: str, seeds: tuple[str, ...], *, found: bool, replace: str) -> Config:
        return self.shape.config(name, self._prefix + name, seeds, found=found, replace=replace)

    def _bound(self, name: str, config: Config) -> Server:
        """Create the server, retrying while ZeroMQ releases the previous instance's addresses."""
        disk = self._disks[name]
        end = monotonic.now_s() + RELEASE_S
        while True:
            try:
                return Server(
                    config, self.context, disk.store, directory=disk.folder, create_log=Logging, spans=self._spans,
                    clock=self._clocks[name], is_cut_from=partial(self._is_cut, name),
                )  # fmt: skip
            except ConfigError:
                if monotonic.now_s() > end:
                    raise
            time.sleep(POLL_S)

    def _require_known(self, name: str) -> None:
        if name not in self._disks:
            raise ValueError(NO_NODE.format(name, ", ".join(self._disks)))

    def _require_running(self, name: str) -> None:
        if name not in self._servers:
            raise ValueError(NO_NODE.format(name, f"{', '.join(self._servers) or 'none'} running"))

    def _require_unused(self, name: str) -> None:
        if name in self._disks:
            raise ValueError(f"a node named {name} already exists: choose another name")
        if len(self._disks) >= NODES_MAX:
            raise ValueError(f"a test cluster can have at most {NODES_MAX} nodes")

    def _wait_until_removable(self, name: str) -> str:
        """Wait until the running nodes mark `name` down, and return one of their names. Raises: NotReady."""
        if name in self._servers:
            raise ValueError(f"the node {name} is running: use leave(), or call kill() first")
        self._require_known(name)
        if not self._unpaused():
            raise ValueError("no node is running: start one first")
        self.wait_until_down(name)
        return min(self._unpaused())

    def _release(self) -> None:
        """Clean up nodes that have left the cluster. Raises: NodeFailed if a leaving node crashed."""
        for name in self._leaving & self._servers.keys():
            try:
                self._servers[name].wait(within_s=0)
            except NodeFailed as ended:
                if not ended.has_left:
                    raise
                with suppress(NodeFailed):  # Already handled above.
                    self._servers.pop(name).stop()
                self._leaving.discard(name)
                del self._disks[name]

    def _addresses_of(self, names: tuple[str, ...]) -> tuple[str, ...]:
        for name in names:
            self._require_known(name)
        return tuple(self.address(name) for name in names or self._disks)

    def _wait(self, unmet_conditions: Callable[[], list[str]], within_s: float) -> None:
        end = monotonic.now_s() + within_s
        while problems := unmet_conditions():
            if monotonic.now_s() > end:
                raise NotReady(f"timed out after {within_s} s: {'; '.join(problems)}")
            time.sleep(POLL_S)

    def _end_context(self) -> None:
        left = [socket for socket in self.context._sockets if not socket.closed]
        if left:
            remedy = "close every client that was created with context=cluster.context"
            raise AssertionError(
                f"{counted(len(left), 'socket is', 'sockets are')} still open after the cluster closed: {remedy}"
            )
        self.context.term()

    def __exit__(self, *_: object) -> None:
        self.close()
