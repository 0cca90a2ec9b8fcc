"""The HTTP server, and the ASGI application that combines all routes."""

import asyncio
import ipaddress
import random
import socket
import sys
from collections.abc import Awaitable, Coroutine, Iterable
from typing import Any

from starlette.types import ASGIApp, Receive, Scope, Send

from zdynamo.client.io.loop import LoopClient
from zdynamo.common.security.tokens import OPEN, own_credentials
from zdynamo.gateways.http.app_state import UNSENT_BYTES_MAX, AppState
from zdynamo.gateways.http.connections import CONNECTIONS_MAX, READING_S, Connection, InProgress
from zdynamo.gateways.http.framework.openapi import documentation
from zdynamo.gateways.http.framework.operation import Operation, by_path
from zdynamo.gateways.http.framework.resource import Resource, unknown_path
from zdynamo.gateways.http.routes import (
    assets,
    atomic,
    buckets,
    bulk,
    events,
    keys,
    listing,
    locks,
    monitoring,
    simple,
    transactions,
    watch,
)
from zdynamo.gateways.shared.log import ProcessLog
from zdynamo.gateways.shared.process import serve_until_stopped
from zdynamo.gateways.shared.redis_metrics import Metrics
from zdynamo.gateways.shared.server import CHECK_S, GatewayServer, limit_connections
from zdynamo.gateways.shared.settings import GatewaySettings
from zdynamo.server.otel.setup import open_export

FINISH_S = 1.0  # At shutdown, requests in progress get this long to finish.
STALLED_S = 5.0  # Replaces READING_S while more than half of the memory for responses is in use.

GROUPS = (simple, keys, listing, watch, bulk, atomic, transactions, locks, buckets, monitoring, events)
OPERATIONS: tuple[Operation, ...] = tuple(each for group in GROUPS for each in group.OPERATIONS)


def application(state: AppState) -> ASGIApp:
    """Build the router. Requests go directly to their handlers, without middleware."""
    paths = by_path((*OPERATIONS, documentation(OPERATIONS), *assets.OPERATIONS))
    resources = [Resource(state, path, operations) for path, operations in paths.items()]

    def route(scope: Scope, receive: Receive, send: Send) -> Awaitable[None]:
        for resource in resources:
            if (parameters := resource.match(scope)) is not None:
                scope["path_params"] = parameters
                return resource.handle(scope, receive, send)
        return unknown_path(scope).response()(scope, receive, send)

    return route


class Server(GatewayServer[Connection]):
    """Serves the application."""

    def __init__(self, state: AppState, *, connections_max: int = CONNECTIONS_MAX, check_s: float = CHECK_S) -> None:
        super().__init__(state.shedder, finish_s=FINISH_S, check_s=check_s)
        self.state = state
        self.tasks: InProgress = set()  # The requests in progress.
        self._app = application(state)
        self._connections_max = limit_connections(connections_max)

    def _create_connection(self) -> Connection:
        return Connection(self.state, self._app, self.connections, self.tasks, self._connections_max)

    def _watchers(self) -> Iterable[Coroutine[Any, Any, None]]:
        return [self.state.stalls.watch(self.state.log)]

    def _close_slow(self) -> None:
        now = asyncio.get_running_loop().time()
        reading_s = STALLED_S if self.state.unsent_bytes > UNSENT_BYTES_MAX // 2 else READING_S
        for connection in list(self.connections):
            connection.close_if_slow(now, reading_s)

    def _drain(self) -> None:
        self.state.broadcaster.end()  # Event streams never finish otherwise.
        self.state.watch_streams.end()
        for connection in list(self.connections):
            connection.shut_down()

    def _interrupt(self) -> None:
        for task in self.tasks:
            task.cancel()

    def _is_busy(self) -> bool:
        return bool(self.tasks)

    async def _close(self) -> None:
        self._interrupt()
        await self.state.client.close()


async def serve(settings: GatewaySettings) -> None:
    """Serve HTTP until the parent exits or signals. Raises: ConfigError."""
    log = ProcessLog(settings.served_by, settings.log)
    export = open_export(settings.tracing, instance=f"{settings.served_by}/http", on_error=_report_export_failure)
    spans = None
    if export:
        from zdynamo.gateways.http.tracing import RequestSpans

        spans = RequestSpans(export.provider, sample_ratio=settings.tracing.sample_ratio, chance=random.random)
    client = LoopClient(*settings.members, tracing=export.provider if export else False)
    client.report_io_error = log.note_io_error
    client.report_call = log.note_call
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
    """Return the accepted Host names, or None for any name if the socket is not on loopback and requires a token.

    A browser can reach a port on any address, for example one that a container publishes on loopback.
    """
    if OPEN not in own_credentials() and not ipaddress.ip_address(listening.getsockname()[0]).is_loopback:
        return None
    return frozenset(
        name.lower() for name in (*settings.names, settings.served_by.rpartition(":")[0], socket.gethostname())
    )


def _report_export_failure(reason: str) -> None:
    sys.stderr.write(f"zdynamo: traces are not exported: {reason}\n")
