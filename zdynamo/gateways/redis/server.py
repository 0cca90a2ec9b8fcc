"""The Redis server."""

import socket
import ssl
from collections.abc import Coroutine, Iterable
from typing import Any

from zdynamo.client.io.loop import LoopClient
from zdynamo.config.options import RedisSettings
from zdynamo.gateways.redis.replies import Unavailable
from zdynamo.gateways.redis.sentinel.events import switch_events
from zdynamo.gateways.redis.session.connection import Connection
from zdynamo.gateways.redis.session.state import Gateway
from zdynamo.gateways.redis.session.transactions import renew_watches
from zdynamo.gateways.shared.log import ProcessLog
from zdynamo.gateways.shared.redis_metrics import Metrics
from zdynamo.gateways.shared.server import CHECK_S, GatewayServer

FINISH_S = 0.9  # At shutdown, commands in progress get this long to finish.
ISOLATED = Unavailable("TRYAGAIN this gateway cannot serve keys: reconnect").reply


class Server(GatewayServer[Connection]):
    """Serves Redis clients."""

    TLS_REQUIRED = b"-ERR this port requires TLS: use a rediss:// URL, or redis-cli --tls\r\n"

    def __init__(self, gateway: Gateway) -> None:
        super().__init__(gateway.shedder, finish_s=FINISH_S)
        self.gateway = gateway
        gateway.isolation.on_change = self._on_isolation_changed
        gateway.isolation.on_verdict = gateway.sentinel.confirm_choice
        gateway.sentinel.on_switch = self._on_switch
        gateway.sentinel.on_reminder = self._on_reminder
        self._uses_tls = False
        self._checks = 0  # Counting checks instead of reading a clock keeps a pause from closing connections.

    async def run(self, listening: socket.socket, tls: ssl.SSLContext | None = None) -> None:
        metrics = self.gateway.metrics
        metrics.connections = metrics.isolated = metrics.gateways_down = 0  # They outlive a process that crashed.
        self._uses_tls = tls is not None
        self.gateway.port = listening.getsockname()[1]
        await super().run(listening, tls)

    def _create_connection(self) -> Connection:
        return Connection(self.gateway, self.connections)

    def _watchers(self) -> Iterable[Coroutine[Any, Any, None]]:
        gateway = self.gateway
        return [
            gateway.stalls.watch(gateway.log),
            gateway.isolation.watch(),
            gateway.sentinel.watch(uses_tls=self._uses_tls),
        ]

    def _on_switch(self, old_address: str, new_address: str) -> None:
        events = switch_events(self.gateway.settings.sentinel_name, old_address, new_address)
        for connection in self.connections:
            connection.publish(events)

    def _on_reminder(self, failing_address: str, preferred_address: str) -> None:
        switch, _ = switch_events(self.gateway.settings.sentinel_name, failing_address, preferred_address)
        for connection in self.connections:
            connection.remind(switch)

    def _on_isolation_changed(self) -> None:
        """When isolation begins, close the connections, because clients do not change servers after TRYAGAIN."""
        gateway, problem = self.gateway, self.gateway.isolation.problem
        gateway.metrics.isolated = int(bool(problem))
        if not problem:
            gateway.log.note("info", "redis.isolation_ended", {})
            return
        gateway.log.note("warning", "redis.isolated", {"reason": problem, "connections": len(self.connections)})
        for connection in list(self.connections):
            connection.shut_down(ISOLATED)

    def _close_slow(self) -> None:
        self._checks += 1
        for connection in list(self.connections):
            connection.close_if_stuck(self._checks * CHECK_S)
            renew_watches(connection.pipeline.session)
        if self.gateway.isolation.problem and self.gateway.settings.gateways:
            self._close_late_arrivals()

    def _close_late_arrivals(self) -> None:
        """Make the clients that were sent here just before the isolation ask a sentinel again."""
        can_announce = self.gateway.sentinel.choice.preferred is not None
        for late in list(self.connections):
            if not (can_announce and late.pipeline.session.subscriptions):
                late.shut_down(ISOLATED)

    def _drain(self) -> None:
        self.gateway.sentinel.stop()
        for connection in list(self.connections):
            connection.shut_down()

    def _interrupt(self) -> None:
        for connection in list(self.connections):
            connection.interrupt()

    def _is_busy(self) -> bool:
        return bool(self.connections)

    async def _close(self) -> None:
        await self.gateway.close()


def create_server(client: LoopClient, settings: RedisSettings, metrics: Metrics, log: ProcessLog) -> Server:
    """Create a server that owns `client`. Call this in the event loop that will run the server."""
    return Server(Gateway(client, settings, metrics, log))
