"""Redis with Sentinel on three hosts: a primary on the first, two replicas, and a sentinel on each."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from functools import partial

from harness.cluster import run_folder
from harness.hosts import Hosts

from benchmarks.redis_gateway.servers import FSYNC, query
from benchmarks.systems.system import Server, running

REDIS_PORT = 6379
SENTINEL_PORT = 26379
FAILOVER_TIMEOUT_MS = 10_000  # After a split vote, the sentinels wait twice this long. The default is 180 s.


@contextmanager
def running_sentinels(
    hosts: Hosts, program: str, down_after_ms: int, flags: Sequence[str] = ()
) -> Iterator[dict[str, tuple[Server, Server]]]:
    """Yield the Redis server and sentinel of each host. Both keep their roles in a restart. Raises: SystemFailed."""
    primary = f"{hosts.ip(hosts.names[0])} {REDIS_PORT}"
    settings = [
        f"sentinel monitor mymaster {primary} 2",
        f"sentinel down-after-milliseconds mymaster {down_after_ms}",
        f"sentinel failover-timeout mymaster {FAILOVER_TIMEOUT_MS}",
    ]
    flags = [*FSYNC, "--protected-mode", "no", "--repl-diskless-sync-delay", "0", *flags]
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
            running(redis_commands, partial(is_replicating, hosts)) as redis,
            running(sentinel_commands, partial(has_discovered_all, hosts)) as sentinels,
        ):
            yield {name: (redis[at], sentinels[at]) for at, name in enumerate(hosts.names)}


def is_replicating(hosts: Hosts) -> bool:
    """Return True if all servers but one are connected replicas."""
    roles = [query((hosts.ip(name), REDIS_PORT), "ROLE") or () for name in hosts.names]
    return sum(b"connected" in role for role in roles) == len(roles) - 1


def has_discovered_all(hosts: Hosts) -> bool:
    """Return True if every sentinel knows the replicas and the other sentinels."""
    addresses = [(hosts.ip(name), SENTINEL_PORT) for name in hosts.names]
    found = (query(each, f"SENTINEL {kind} mymaster") for each in addresses for kind in ("REPLICAS", "SENTINELS"))
    return all(len(instances or ()) == len(addresses) - 1 for instances in found)
