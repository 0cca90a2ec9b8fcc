"""Redis with Sentinel on three hosts: a primary on the first, two replicas, and a sentinel on each."""

import signal
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any

import psutil
from harness.cluster import run_folder, wait_until
from harness.hosts import Hosts

from benchmarks.redis_gateway.servers import FSYNC, query, signal_all
from benchmarks.systems.system import Server, running

REDIS_PORT = 6379
SENTINEL_PORT = 26379
FAILOVER_TIMEOUT_MS = 2_000  # After a split vote, the sentinels wait twice this long. The default is 180 s.
DEFAULT_DOWN_AFTER_MS = 30_000
LIMIT_LOSSES = ("--min-replicas-to-write", "1", "--min-replicas-max-lag", "1")


class RedisServers:
    """Implements the `Store` of the web test. Each server is Redis with a sentinel."""

    def __init__(self, hosts: Hosts, servers: dict[str, tuple[Server, Server]], down_after_ms: int) -> None:
        self._hosts = hosts
        self._servers = servers
        self._down_after_ms = down_after_ms
        self.environment: dict[str, str] = {}

    def find_primary(self) -> str:
        """Return the host that the sentinel with the highest epoch names."""
        views = {name: view for name in self._servers for view in _list_instances(self._hosts, name, "MASTERS")}
        latest = max(views, key=lambda name: int(views[name][b"config-epoch"]))
        ip, _ = query((self._hosts.ip(latest), SENTINEL_PORT), "SENTINEL GET-MASTER-ADDR-BY-NAME mymaster")
        return next(name for name in self._servers if self._hosts.ip(name) == ip.decode())

    def processes(self, name: str) -> list[psutil.Process]:
        return [psutil.Process(server.process.pid) for server in self._servers[name]]

    def stop(self, name: str) -> None:
        """Stop the primary as Redis's manual advises, after pausing its clients and failing over."""
        # The pause also blocks the sentinels' connections, which must not start a second failover.
        self._set_down_after(DEFAULT_DOWN_AFTER_MS)
        self._command(name, REDIS_PORT, f"CLIENT PAUSE {DEFAULT_DOWN_AFTER_MS} ALL")  # WRITE would allow stale reads.
        survivor = next(other for other in self._servers if other != name)
        self._command(survivor, SENTINEL_PORT, "SENTINEL FAILOVER mymaster")
        wait_until(lambda: self.find_primary() != name)
        signal_all(self.processes(name), signal.SIGTERM)

    def start(self, name: str) -> None:
        for server in self._servers[name]:
            server.process.wait()
            server.restart()
        self._set_down_after(self._down_after_ms)

    def rejoin(self, name: str) -> None:
        """Demote a former primary and disconnect its clients, which the sentinels would do about 10 s later."""
        primary = self.find_primary()
        if primary != name:
            self._command(name, REDIS_PORT, f"REPLICAOF {self._hosts.ip(primary)} {REDIS_PORT}")
            self._command(name, REDIS_PORT, "CLIENT KILL TYPE normal")

    def is_healthy(self) -> bool:
        return _is_replicating(self._hosts) and _is_monitored(self._hosts)

    def _set_down_after(self, down_after_ms: int) -> None:
        for name in self._servers:
            self._command(name, SENTINEL_PORT, f"SENTINEL SET mymaster down-after-milliseconds {down_after_ms}")

    def _command(self, name: str, port: int, command: str) -> None:
        """Repeat a command until it succeeds. Raises: ClusterFailed."""
        wait_until(lambda: query((self._hosts.ip(name), port), command) is not None)


@contextmanager
def running_sentinels(hosts: Hosts, program: str, down_after_ms: int) -> Iterator[RedisServers]:
    """Start Redis and a sentinel on each host. Both keep their roles in a restart. Raises: SystemFailed."""
    primary = f"{hosts.ip(hosts.names[0])} {REDIS_PORT}"
    settings = [
        f"sentinel monitor mymaster {primary} 2",
        f"sentinel down-after-milliseconds mymaster {down_after_ms}",
        f"sentinel failover-timeout mymaster {FAILOVER_TIMEOUT_MS}",
    ]
    flags = [*FSYNC, "--protected-mode", "no", "--repl-diskless-sync-delay", "0", *LIMIT_LOSSES]
    redis_commands = []
    sentinel_commands = []
    with run_folder("sentinel") as folder:
        for name in hosts.names:
            redis_file = folder / f"redis-{name}"
            redis_file.write_text("" if name == hosts.names[0] else f"replicaof {primary}\n")
            redis_commands.append([*hosts.command(name), program, str(redis_file), *flags])
            sentinel_file = folder / f"sentinel-{name}"
            sentinel_file.write_text("\n".join(settings))
            sentinel_commands.append([*hosts.command(name), program, str(sentinel_file), "--sentinel"])
        with (
            running(redis_commands, partial(_is_replicating, hosts)) as redis,
            running(sentinel_commands, partial(_is_monitored, hosts)) as sentinels,
        ):
            servers = {name: (redis[at], sentinels[at]) for at, name in enumerate(hosts.names)}
            yield RedisServers(hosts, servers, down_after_ms)


def _is_replicating(hosts: Hosts) -> bool:
    """Return True if all servers but one are connected replicas."""
    roles = [query((hosts.ip(name), REDIS_PORT), "ROLE") or () for name in hosts.names]
    return sum(b"connected" in role for role in roles) == len(roles) - 1


def _is_monitored(hosts: Hosts) -> bool:
    """Return True if all sentinels name the same primary, and reach every server and every other sentinel."""
    others = len(hosts.names) - 1
    expected = [b"master", *[b"slave"] * others, *[b"sentinel"] * others]  # Any trouble adds a flag.
    primaries = set()
    for name in hosts.names:
        lists = (_list_instances(hosts, name, kind) for kind in ("MASTERS", "REPLICAS mymaster", "SENTINELS mymaster"))
        instances = [instance for each in lists for instance in each]
        if [instance[b"flags"] for instance in instances] != expected:
            return False
        primaries.add(instances[0][b"ip"])
    return len(primaries) == 1


def _list_instances(hosts: Hosts, name: str, subcommand: str) -> list[dict[bytes, Any]]:
    """Return the fields of each instance that a host's sentinel lists, or an empty list after any failure."""
    instances = query((hosts.ip(name), SENTINEL_PORT), f"SENTINEL {subcommand}") or ()
    return [dict(zip(fields[::2], fields[1::2], strict=True)) for fields in instances]
