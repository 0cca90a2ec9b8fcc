"""Accepts Redis connections, and answers the requests in progress at shutdown."""

import asyncio
import socket
import ssl
from functools import partial

from zdynamo.client.io.loop import LoopClient
from zdynamo.config.options import RedisSettings
from zdynamo.gateway.listener import Listener, PlainListener
from zdynamo.gateway.log import ProcessLog
from zdynamo.gateway.redis_metrics import Metrics
from zdynamo.gateway.tls_transport import TlsListener
from zdynamo.redis.session.connection import Connection
from zdynamo.redis.session.state import Gateway
from zdynamo.system.processes import files_max

FINISH_S = 0.9  # At shutdown, commands in progress get this long to finish.
FLUSH_S = 0.2  # Interrupted commands then get this long to send their errors.
POLL_S = 0.01  # Interval between checks for open connections at shutdown.
CHECK_S = 1.0  # Interval between checks for stuck connections.
BACKLOG = 1_024  # Connections waiting to be accepted; the kernel may lower it.
KEEPALIVE_S = 300  # Idle connections stay open, so TCP probes them after this long to detect vanished clients.


class Server:
    """Accepts connections until `end` is called."""

    def __init__(self, gateway: Gateway) -> None:
        self.gateway = gateway
        self.connections: set[Connection] = set()
        self._ended = asyncio.Event()

    def end(self) -> None:
        """Begin a graceful shutdown."""
        self._ended.set()

    async def run(self, listening: socket.socket, tls: ssl.SSLContext | None = None) -> None:
        """Serve until `end` is called, then close the socket, the connections, the scripts and the client."""
        self.gateway.metrics.connections = 0  # The metrics outlive a process that crashed.
        listener = self._listen(listening, tls)
        watchers = [asyncio.create_task(self._close_stuck()), asyncio.create_task(self.gateway.stalls.watch())]
        try:
            await self._ended.wait()
            listener.close()  # First, because a restarted node may need the port.
            await self._finish_commands()
        finally:
            for watcher in watchers:
                watcher.cancel()
            for connection in list(self.connections):
                connection.transport.abort()
            await self.gateway.close()

    def _listen(self, listening: socket.socket, tls: ssl.SSLContext | None) -> Listener:
        _enable_keepalive(listening)
        new_connection = partial(Connection, self.gateway, self.connections)
        backlog = min(BACKLOG, files_max() // 16)  # This many are accepted before the connection limit applies.
        if tls is not None:
            return TlsListener(new_connection, listening, tls, backlog=backlog)
        return PlainListener(new_connection, listening, backlog=backlog)

    async def _finish_commands(self) -> None:
        loop = asyncio.get_running_loop()
        for action, limit_s in ((Connection.shut_down, FINISH_S), (Connection.interrupt, FLUSH_S)):
            until_s = loop.time() + limit_s
            for connection in list(self.connections):
                action(connection)
            while self.connections and loop.time() < until_s:
                await asyncio.sleep(POLL_S)

    async def _close_stuck(self) -> None:
        checks = 0  # Counting checks instead of reading a clock keeps a pause of this process from closing connections.
        while True:
            await asyncio.sleep(CHECK_S)
            checks += 1
            for connection in list(self.connections):
                connection.close_if_stuck(checks * CHECK_S)


def create_server(client: LoopClient, settings: RedisSettings, metrics: Metrics, log: ProcessLog) -> Server:
    """Create a server that owns `client`. Call this in the event loop that will run the server."""
    return Server(Gateway(client, settings, metrics, log))


def _enable_keepalive(listening: socket.socket) -> None:
    """Enable TCP keepalive, which accepted sockets inherit."""
    listening.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    if hasattr(socket, "TCP_KEEPIDLE"):
        listening.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, KEEPALIVE_S)
