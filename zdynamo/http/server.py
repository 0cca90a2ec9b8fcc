"""The HTTP process: serve on an inherited socket until standard input closes or SIGTERM arrives."""

import asyncio
import contextlib
import ipaddress
import random
import socket
import ssl
import sys
from functools import partial
from typing import Any

from zdynamo.client.io.loop import LoopClient
from zdynamo.errors import ConfigError
from zdynamo.gateway.log import ProcessLog
from zdynamo.gateway.settings import GatewaySettings
from zdynamo.gateway.tls import Certificate
from zdynamo.gateway.tokens import watch_expiry
from zdynamo.http.app import application
from zdynamo.http.app_state import UNSENT_BYTES_MAX, AppState
from zdynamo.http.connections import READING_S, Connection
from zdynamo.security.tokens import own_credentials
from zdynamo.system.processes import end_with_stdin, ending_signals, files_max, reduce_gc_frequency
from zdynamo.tracing.setup import open_export

HANDSHAKE_S = 3.0  # Time limit of a TLS handshake.
FINISH_S = 1.0  # At shutdown, requests in progress get this long to finish.
CANCEL_S = 0.2  # Cancelled requests then get this long to send their error.
GONE_S = 3.0  # A process that outlives its parent by this long exits without cleaning up.
BACKLOG = 1_024  # Connections waiting to be accepted; the kernel may lower it.
CHECK_S = 1.0  # Interval between checks for slow connections.
STALLED_S = 5.0  # Replaces READING_S while more than half of the memory for responses is in use.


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


def serve(settings: GatewaySettings) -> None:
    """Serve HTTP until the parent exits or signals. On a ConfigError, print it and exit with status 1."""
    loops: Any = asyncio
    with contextlib.suppress(ImportError):  # uvloop is not available on every platform.
        import uvloop

        loops = uvloop
    try:
        loops.run(_serve(settings))
    except ConfigError as error:  # For example, the certificate changed after the parent checked it.
        sys.exit(f"zdynamo: {error}")


async def _serve(settings: GatewaySettings) -> None:
    log = ProcessLog(settings.served_by, settings.log)
    certificate = Certificate(settings.certificate, log) if settings.certificate else None
    export = open_export(settings.tracing, instance=f"{settings.served_by}/http", on_error=_report_export_failure)
    spans = None
    if export:
        from zdynamo.http.tracing import RequestSpans

        spans = RequestSpans(export.provider, sample_ratio=settings.tracing.sample_ratio, chance=random.random)
    client = LoopClient(*settings.members, tracing=export.provider if export else False)
    listening = socket.socket(fileno=settings.listen)
    server = Server(
        AppState(client, settings.served_by, settings.node, spans, allowed_host_names(settings, listening), log)
    )
    watchers = [asyncio.create_task(watch_expiry(own_credentials(), log))]
    if certificate:
        watchers.append(asyncio.create_task(certificate.watch()))
    loop = asyncio.get_running_loop()
    for number in ending_signals():
        loop.add_signal_handler(number, server.end)
    end_with_stdin(GONE_S)
    reduce_gc_frequency()
    try:
        await server.run(listening, certificate.context if certificate else None)
    finally:
        for watcher in watchers:
            watcher.cancel()
        if export:
            export.close()


def allowed_host_names(settings: GatewaySettings, listening: socket.socket) -> frozenset[str] | None:
    """Return the accepted Host names for a loopback socket. For other sockets return None, which accepts any."""
    if not ipaddress.ip_address(listening.getsockname()[0]).is_loopback:
        return None
    return frozenset(name.lower() for name in (*settings.names, settings.served_by.rpartition(":")[0]))


def _report_export_failure(reason: str) -> None:
    sys.stderr.write(f"zdynamo: traces are not exported: {reason}\n")
