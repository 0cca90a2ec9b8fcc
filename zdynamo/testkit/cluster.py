"""A cluster in this process: real nodes, threads and sockets over inproc, without a port or a file."""

import itertools
import logging
import time
from collections.abc import Callable
from contextlib import AbstractContextManager, ExitStack, suppress
from typing import TYPE_CHECKING, Any

import zmq

from zdynamo.client import AsyncClient, Client
from zdynamo.config.options import Config
from zdynamo.errors import ConfigError
from zdynamo.server.log import LEVELS, Log
from zdynamo.server.server import Server
from zdynamo.server.threads.router import NodeFailed
from zdynamo.testkit.disk import MemoryDisk
from zdynamo.testkit.looks import change_member, missing, states, topology_of
from zdynamo.testkit.shape import NODES_MAX, Shape

if TYPE_CHECKING:
    from opentelemetry.sdk.trace import TracerProvider

WITHIN_S = 10.0  # what is waited for comes about sooner, or the test fails
LOOK_S = 0.01  # between two looks at what is waited for
RELEASE_S = 5.0  # within which ZeroMQ has released the addresses of a socket that is closed
NO_NODE = "this cluster has no node {}: it has {}"


class NotReady(AssertionError):
    """What was waited for did not come about; says what is missing."""


class Logging(Log):
    """A node's log as records of the logger `zdynamo`: pytest shows them beside a failure, from its `log_level` on."""

    def __init__(self, node: str) -> None:
        super().__init__(node)
        self._node = node

    def note(self, level: str, name: str, fields: dict[str, object]) -> None:
        said = " ".join(f"{key}={value}" for key, value in fields.items())
        logging.getLogger("zdynamo").log(LEVELS[level], "%s: %s %s", self._node, name, said)


class InProcessCluster(AbstractContextManager["InProcessCluster"]):
    """Nodes named `a`, `b`, `c`, ... What a node has stored outlives its stop, as on a disk.

    Everything shares `context`, a ZeroMQ context of its own: inproc addresses mean nothing outside of it.
    """

    def __init__(self, shape: Shape | None = None, *, spans: "TracerProvider | None" = None) -> None:
        """Starts all nodes; they find each other within a fraction of a second, see `wait_until_ready`.

        `spans`: takes those of traced requests.
        """
        self.shape = shape or Shape()
        self._spans = spans
        self.context: zmq.Context[Any] = zmq.Context()
        self._servers: dict[str, Server] = {}
        self._disks: dict[str, MemoryDisk] = {}
        self._leaving: set[str] = set()
        self._clients: list[Client | AsyncClient] = []
        self._closed = False
        try:
            for name in self.shape.names:
                self._start(name)
        except BaseException:
            self.close()
            raise

    @property
    def names(self) -> tuple[str, ...]:
        """Of the nodes that run."""
        return tuple(self._servers)

    @property
    def addresses(self) -> tuple[str, ...]:
        """Public addresses of the nodes that run, for `Client(*addresses, context=cluster.context)`."""
        return tuple(self.address(name) for name in self._servers)

    def address(self, name: str) -> str:
        return f"inproc://{name}-client"

    def client(self, *names: str, deadline_ms: int = 5_000) -> Client:
        """A client that knows the nodes of these names, or all, at first. Closed with the cluster, or before."""
        client = Client(*self._addresses_of(names), deadline_ms=deadline_ms, context=self.context)
        self._clients.append(client)
        return client

    def async_client(self, *names: str, deadline_ms: int = 5_000) -> AsyncClient:
        """As `client`, for coroutines."""
        client = AsyncClient(*self._addresses_of(names), deadline_ms=deadline_ms, context=self.context)
        self._clients.append(client)
        return client

    def stop(self, name: str) -> None:
        """End a node in order, as SIGTERM does. The others notice by its silence, see `wait_until_down`."""
        self._running(name)
        self._servers.pop(name).stop()

    def kill(self, name: str) -> None:
        """End a node as kill -9 does: what it has acknowledged stays, what it was about to do is not done."""
        self._running(name)
        self._disks[name].store.cut_off()
        server = self._servers.pop(name)
        with suppress(NodeFailed):  # of the commit that its thread cannot make any more
            server.wait()
        with suppress(NodeFailed):
            server.stop()

    def start(self, name: str, *, empty: bool = False) -> None:
        """Start a node that has ended; `empty`: it has lost its disk. Does not wait until it is ready."""
        if name in self._servers:
            raise ValueError(f"the node {name} is running: stop it first")
        if name not in self._disks:
            raise ValueError(NO_NODE.format(name, ", ".join(self._disks)))
        if empty:
            del self._disks[name]
        self._start(name)

    def join(self, name: str) -> None:
        """Start one more node. It takes its share of the keys over, which `wait_until_ready` waits for."""
        self._free(name)
        self._start(name)

    def add(self) -> str:
        """Start one more node, which serves requests but owns no keys, and return its name."""
        name = next(name for name in map(chr, itertools.count(ord("a"))) if name not in self._disks)
        self._free(name)
        self._start(name, auto_join=False)
        return name

    def leave(self, name: str, *, fewer_copies: bool = False) -> None:
        """Have a node hand over all that it has; then it ends by itself, which `wait_until_ready` waits for.

        Raises: Refused, for instance where too few members stay for all copies, unless there may be fewer.
        """
        self._running(name)
        change_member(self.context, self.address(name), name, "leave", force=fewer_copies)
        self._leaving.add(name)

    def remove(self, name: str) -> None:
        """Give a node up that has ended, and its disk: others take over what it owned. Raises: Refused."""
        asked = self._notice_end(name)
        change_member(self.context, self.address(asked), name, "remove")
        del self._disks[name]

    def replace(self, name: str, by: str) -> None:
        """Start a node on another machine, in the place of one that has ended and whose disk is lost."""
        self._notice_end(name)
        self._free(by)
        del self._disks[name]
        self._start(by, replace=name)

    def wait_until_ready(self, within_s: float = WITHIN_S) -> None:
        """All nodes that run see these as alive and no others, and have what they should. Raises: NotReady."""

        def lacking() -> list[str]:
            self._let_go()
            running = self._servers.keys()
            found = (missing(self.context, name, self.address(name), running) for name in running)
            return list(itertools.chain.from_iterable(found))

        self._wait(lacking, within_s)

    def wait_until_down(self, name: str, within_s: float = WITHIN_S) -> None:
        """All nodes that run see that one as down. Raises: NotReady."""

        def lacking() -> list[str]:
            topologies = {other: topology_of(self.context, self.address(other)) for other in self._servers}
            seen = {other: states(topology).get(name) for other, topology in topologies.items() if topology}
            return [f"{other} sees {name} as {state}" for other, state in seen.items() if state != "down"]

        self._wait(lacking, within_s)

    def close(self) -> None:
        """Close all clients, stop all nodes. Raises: NodeFailed of nodes that had died; AssertionError if a socket is
        left open by somebody else, whom the context cannot end without. Safe to repeat.
        """
        if self._closed:
            return
        self._closed = True
        with ExitStack() as stack:
            stack.callback(self._end_context)
            self._let_go()
            for name in list(self._servers):
                stack.callback(self.stop, name)
            for client in self._clients:
                stack.callback(client._shut)  # that of an AsyncClient needs no event loop

    def _start(self, name: str, *, replace: str = "", auto_join: bool = True) -> None:
        seeds = tuple(self.address(other) for other in self._servers)
        found = not seeds and not self._disks
        config = self._config(name, seeds, found=found, replace=replace)
        config.cluster.auto_join &= auto_join
        disk = self._disks.setdefault(name, MemoryDisk())
        disk.store.reopen()
        server = self._servers[name] = self._bound(config, disk)
        server.start()

    def _config(self, name: str, seeds: tuple[str, ...], *, found: bool, replace: str) -> Config:
        return self.shape.config(name, f"inproc://{name}", seeds, found=found, replace=replace)

    def _bound(self, config: Config, disk: MemoryDisk) -> Server:
        """ZeroMQ closes sockets in the background: for a moment the addresses of the node before are still taken."""
        end = time.monotonic() + RELEASE_S
        while True:
            try:
                return Server(
                    config, self.context, disk.store, folder=disk.folder, log_of=Logging, spans=self._spans
                )  # fmt: skip
            except ConfigError:
                if time.monotonic() > end:
                    raise
            time.sleep(LOOK_S)

    def _running(self, name: str) -> Server:
        if name not in self._servers:
            raise ValueError(NO_NODE.format(name, f"{', '.join(self._servers) or 'none'} running"))
        return self._servers[name]

    def _free(self, name: str) -> None:
        if name in self._disks:
            raise ValueError(f"there is a node {name} already: give the new one another name")
        if len(self._disks) >= NODES_MAX:
            raise ValueError(f"a cluster for tests has at most {NODES_MAX} nodes")

    def _notice_end(self, name: str) -> str:
        """Wait until those that run call this one down; returns one of them. Raises: NotReady."""
        if name in self._servers:
            raise ValueError(f"the node {name} is running: let it leave, or kill it first")
        if name not in self._disks:
            raise ValueError(NO_NODE.format(name, ", ".join(self._disks)))
        if not self._servers:
            raise ValueError("no node runs")
        self.wait_until_down(name)
        return min(self._servers)

    def _let_go(self) -> None:
        """Clear away nodes that have left. Raises: NodeFailed of one that has died."""
        for name in self._leaving & self._servers.keys():
            try:
                self._servers[name].wait(within_s=0)
            except NodeFailed as ended:
                if not ended.has_left:
                    raise
                with suppress(NodeFailed):  # that has been told
                    self._servers.pop(name).stop()
                self._leaving.discard(name)
                del self._disks[name]

    def _addresses_of(self, names: tuple[str, ...]) -> tuple[str, ...]:
        for name in names:
            if name not in self._disks:
                raise ValueError(NO_NODE.format(name, ", ".join(self._disks)))
        return tuple(self.address(name) for name in names or self._disks)

    def _wait(self, lacking: Callable[[], list[str]], within_s: float) -> None:
        end = time.monotonic() + within_s
        while problems := lacking():
            if time.monotonic() > end:
                raise NotReady(f"not within {within_s} s: {'; '.join(problems)}")
            time.sleep(LOOK_S)

    def _end_context(self) -> None:
        left = [socket for socket in self.context._sockets if not socket.closed]
        if left:
            remedy = "close every client that you made with context=cluster.context"
            raise AssertionError(f"{len(left)} sockets are still open when the cluster ends: {remedy}")
        self.context.term()

    def __exit__(self, *_: object) -> None:
        self.close()
