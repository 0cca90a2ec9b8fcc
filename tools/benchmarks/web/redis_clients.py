"""Django's `CACHES` for Redis with Sentinel: one client that retries, and one that also waits for a replica."""

# mypy: allow-untyped-calls

import threading
import time
from collections.abc import Sequence
from typing import Any

import redis
from redis.backoff import ConstantBackoff, NoBackoff
from redis.retry import Retry
from redis.sentinel import MasterNotFoundError

Address = tuple[str, int]

SERVICE = "mymaster"
TIMEOUTS: dict[str, Any] = {"socket_timeout": 0.2, "socket_connect_timeout": 0.2}
WAIT_MS = 100  # Below the socket timeout.
RETRY_SECONDS = 0.05
RETRIES = 1_200  # They outlast every fault, because Django treats a failed read as a logout.
RETRIED = (redis.ConnectionError, redis.TimeoutError, redis.ResponseError)  # The last one includes NOREPLICAS.


class ThreadSentinel(redis.Sentinel, threading.local):
    """Threads that share a plain Sentinel can lose sentinels from its list."""


class AllSentinels:
    """Follows every sentinel and trusts the highest epoch, because an isolated one keeps naming the former primary."""

    def __init__(self, addresses: Sequence[Address]) -> None:
        self._primaries: dict[int, Address] = {}  # By epoch.
        for address in addresses:
            threading.Thread(target=self._follow, args=[address], daemon=True).start()

    def discover_master(self, service: str) -> Address:
        if not self._primaries:
            raise MasterNotFoundError(service)
        return self._primaries[max(self._primaries)]

    def _follow(self, address: Address) -> None:
        sentinel = redis.Redis(*address, decode_responses=True, retry=Retry(NoBackoff(), retries=0), **TIMEOUTS)
        while True:
            try:
                with sentinel.pubsub() as events:
                    events.subscribe("+promoted-slave", "+switch-master")
                    while True:
                        self._refresh(sentinel)
                        events.get_message(timeout=1)
            except redis.RedisError:
                time.sleep(RETRY_SECONDS)

    def _refresh(self, sentinel: Any) -> None:
        epoch = int(sentinel.sentinel_masters()[SERVICE]["config-epoch"])
        # This command names a promoted replica before the failover has ended.
        host, port = sentinel.execute_command("SENTINEL GET-MASTER-ADDR-BY-NAME", SERVICE)
        self._primaries.setdefault(epoch, (host, int(port)))


class RediscoveringConnection(redis.SentinelManagedConnection):
    """Looks up the primary before a retry, which redis-py would send to the failed server."""

    def send_command(self, *args: Any, **kwargs: Any) -> None:
        if not self.is_connected:
            self.connect_to(self.connection_pool.get_master_address())
        super().send_command(*args, **kwargs)


class WaitingConnection(RediscoveringConnection):
    """Completes a write once a replica has it, and rejects the responses of a former primary."""

    _needs_replica = False

    def send_command(self, *args: Any, **kwargs: Any) -> None:
        super().send_command(*args, **kwargs)
        self._needs_replica = args[0] in ("SET", "DEL")

    def read_response(self, *args: Any, **kwargs: Any) -> Any:
        response = super().read_response(*args, **kwargs)
        self._check_primary()
        # WAIT applies only to the changes of its own connection. A retry that changes nothing must still wait for its
        # first attempt, so it makes a change that is replicated after that attempt.
        if self._needs_replica and not response:
            super().send_command("SET", "barrier", "")
            super().read_response()
        while self._needs_replica:
            super().send_command("WAIT", 1, WAIT_MS)
            self._needs_replica = super().read_response() == 0
            self._check_primary()
        return response

    def _check_primary(self) -> None:
        if (self.host, self.port) != self.connection_pool.get_master_address():
            raise redis.ConnectionError("the primary has changed")


def configure_caches(sentinels: Sequence[Address], *, waits: bool) -> dict[str, object]:
    options = TIMEOUTS | {
        "pool_class": redis.SentinelConnectionPool,
        "service_name": SERVICE,
        "sentinel_manager": AllSentinels(sentinels) if waits else ThreadSentinel(sentinels, **TIMEOUTS),
        "connection_class": WaitingConnection if waits else RediscoveringConnection,
        "retry": Retry(ConstantBackoff(RETRY_SECONDS), RETRIES, supported_errors=RETRIED),
    }
    backend = "django.core.cache.backends.redis.RedisCache"
    return {"default": {"BACKEND": backend, "LOCATION": "redis:///0", "OPTIONS": options}}
