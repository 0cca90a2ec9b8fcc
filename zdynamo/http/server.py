"""The HTTP server: accept connections, close slow ones, and shut down gracefully."""

import asyncio
import ipaddress
import random
import socket
import ssl
import sys
from functools import partial

from starlette.routing import Router
from starlette.types import ASGIApp, Receive, Scope, Send

from zdynamo.client.io.loop import LoopClient
from zdynamo.gateway.log import ProcessLog
from zdynamo.gateway.process import serve_until_stopped
from zdynamo.gateway.redis_metrics import Metrics
from zdynamo.gateway.settings import GatewaySettings
from zdynamo.http.app_state import UNSENT_BYTES_MAX, AppState
from zdynamo.http.connections import READING_S, Connection
from zdynamo.http.framework.openapi import documentation
from zdynamo.http.framework.operation import Operation, by_path
from zdynamo.http.framework.resource import Resource, unknown_path
from zdynamo.http.routes import assets, atomic, buckets, bulk, events, keys, listing, locks, monitoring, simple, watch
from zdynamo.system.processes import files_max
from zdynamo.tracing.setup import open_export

HANDSHAKE_S = 3.0  # Time limit of a TLS handshake.
FINISH_S = 1.0  # At shutdown, requests in progress get this long to finish.
CANCEL_S = 0.2  # Cancelled requests then get this long to send their error.
BACKLOG = 1_024  # Connections waiting to be accepted; the kernel may lower it.
CHECK_S = 1.0  # Interval between checks for slow connections.
STALLED_S = 5.0  # Replaces READING_S while more than half of the memory for responses is in use.

GROUPS = (simple, keys, listing, watch, bulk, atomic, locks, buckets, monitoring, events)
OPERATIONS: tuple[Operation, ...] = tuple(each for group in GROUPS for each in group.OPERATIONS)


def application(state: AppState) -> ASGIApp:
    """Build the router. Requests go directly to their handlers, without middleware."""
    paths = by_path((*OPERATIONS, documentation(OPERATIONS), *assets.OPERATIONS))
    routes = [Resource(state, path, operations) for path, operations in paths.items()]
    return Router(routes, redirect_slashes=False, default=_unknown)


async def _unknown(scope: Scope, receive: Receive, send: Send) -> None:
    await unknown_path(scope).response()(scope, receive, send)


class Server:
    """Accepts connections for the application until `end` is called."""

    def __init__(self, state: AppState) -> None:
        self.state = state
        self.connections: set[Connection] = set()
        self.tasks: set[asyncio.Task[None]] = set()
        self._ended = asyncio.Event()

    def end(self) -> None:
        """Begin a graceful shutdown."""
        self._ended.set()

    async def run(self, listening: socket.socket, tls: ssl.SSLContext | None = None) -> None:
        """Serve until `end` is called, then close the socket, the connections and the client."""
        listener = await asyncio.get_running_loop().create_server(
            partial(Connection, application(self.state), self.connections, self.tasks),
            sock=listening,
            backlog=min(BACKLOG, files_max() // 16),  # asyncio accepts this many before the connection limit applies.
            ssl=tls,
            ssl_handshake_timeout=HANDSHAKE_S if tls else None,
        )
        watchers = [asyncio.create_task(self._close_slow()), asyncio.create_task(self.state.stalls.watch())]
        try:
            await self._ended.wait()
            listener.close()  # First, because a restarted node may need the port.
            await self._finish_requests()
        finally:
            for watcher in watchers:
                watcher.cancel()
            for connection in list(self.connections):
                connection.transport.abort()
            await self.state.client.close()

    async def _finish_requests(self) -> None:
        self.state.broadcaster.end()  # Event streams never finish otherwise.
        self.state.watch_streams.end()
        for connection in list(self.connections):
            connection.shut_down()
        for limit_s in (FINISH_S, CANCEL_S):
            if self.tasks:
                await asyncio.wait(self.tasks, timeout=limit_s)
            for task in self.tasks:
                task.cancel()

    async def _close_slow(self) -> None:
        while True:
            await asyncio.sleep(CHECK_S)
            now = asyncio.get_running_loop().time()
            reading_s = STALLED_S if self.state.unsent_bytes > UNSENT_BYTES_MAX // 2 else READING_S
            for connection in list(self.connections):
                connection.close_if_slow(now, reading_s)


async def serve(settings: GatewaySettings) -> None:
    """Serve HTTP until the parent exits or signals. Raises: ConfigError."""
    log = ProcessLog(settings.served_by, settings.log)
    export = open_export(settings.tracing, instance=f"{settings.served_by}/http", on_error=_report_export_failure)
    spans = None
    if export:
        from zdynamo.http.tracing import RequestSpans

        spans = RequestSpans(export.provider, sample_ratio=settings.tracing.sample_ratio, chance=random.random)
    client = LoopClient(*settings.members, tracing=export.provider if export else False)
    listening = socket.socket(fileno=settings.listen)
    state = AppState(client, settings.served_by, settings.node, spans, allowed_host_names(settings, listening), log)
    state.redis_metrics = [Metrics(file) for file in settings.redis_metrics]
    state.redis_setup = settings.redis_setup
    try:
        await serve_until_stopped(Server(state), listening, settings.certificate, log)
    finally:
        if export:
            export.close()


def allowed_host_names(settings: GatewaySettings, listening: socket.socket) -> frozenset[str] | None:
    """Return the accepted Host names for a loopback socket. For other sockets return None, which accepts any."""
    if not ipaddress.ip_address(listening.getsockname()[0]).is_loopback:
        return None
    return frozenset(name.lower() for name in (*settings.names, settings.served_by.rpartition(":")[0]))


def _report_export_failure(reason: str) -> None:
    sys.stderr.write(f"zdynamo: traces are not exported: {reason}\n")
