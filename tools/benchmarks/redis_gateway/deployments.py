"""Redis with Sentinel, and zdynamo with gateways, on three servers whose links all pass through the relay.

A *server* stands for one machine. It runs Redis and a sentinel, or a node and its gateway.
"""

from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import Protocol

import psutil
from fault_tests.faults.cluster import ChaosCluster, node_names
from fault_tests.relay.links import ImpairedLink
from fault_tests.relay.process import PORT, REDIS_PORT, LoopbackNetwork, RelayProcess
from harness.cluster import run_folder, wait_until

from benchmarks.redis_gateway.connection import Address, Connection, ErrorReply, query
from benchmarks.redis_gateway.servers import BUCKET, FSYNC
from benchmarks.systems.system import Server, SystemFailed, running
from zdynamo.client import Client
from zdynamo.keyspace import partition_of

SERVERS = node_names(3)
CLIENTS = len(SERVERS) + 1
KEY = "counter"
CONNECT_SECONDS = 0.1  # The timeout of each step of connecting. It is short so that it adds little to a write gap.
SENTINEL_PORT = PORT + 1
GROUP = "bench"  # Sentinel's name for the primary and its replicas.
FAILOVER_TIMEOUT_MS = 10_000  # After a split vote, the sentinels wait twice this long. The default is 180 s.


class Deployment(Protocol):
    """A running system on three servers."""

    network: LoopbackNetwork
    victim: str  # The server that coordinates the writes of `KEY`.

    def connect(self, server: str, client: str) -> Connection:
        """Open a connection for writes, by way of the server's sentinel or gateway. Raises: ErrorReply, OSError."""

    def impair(self, links: Iterable[ImpairedLink]) -> None:
        """Impair the given links and restore all other links."""

    def kill_victim(self) -> None:
        """Send SIGKILL to all processes of the victim."""

    def read_counter(self) -> int:
        """Return the final value of `KEY`, after the failure."""


class Sentinel:
    """Implements `Deployment` for Redis."""

    def __init__(self, network: LoopbackNetwork, relay: RelayProcess, victim_processes: list[Server]) -> None:
        self.network = network
        self.victim = SERVERS[0]
        self._relay = relay
        self._victim_processes = victim_processes

    def connect(self, server: str, client: str) -> Connection:
        source, sentinel = self.network.client(client), (self.network.advertised(server), SENTINEL_PORT)
        with closing(Connection(sentinel, CONNECT_SECONDS, source)) as connection:
            host, port = connection.call(f"SENTINEL GET-MASTER-ADDR-BY-NAME {GROUP}")
        return _connect_checked((host, int(port)), source, lambda primary: primary.call("ROLE")[0] == "master")

    def impair(self, links: Iterable[ImpairedLink]) -> None:
        self._relay.impair(links)

    def kill_victim(self) -> None:
        for process in self._victim_processes:
            process.kill()

    def read_counter(self) -> int:
        """Read the new primary, whose data replaces that of the old primary when it rejoins."""
        for address in ((self.network.node(server), PORT) for server in SERVERS if server != self.victim):
            if (query(address, "ROLE") or [""])[0] == "master":
                return int(query(address, f"GET {KEY}") or 0)
        raise SystemFailed("the sentinels did not promote a replica")


class Gateways:
    """Implements `Deployment` for zdynamo."""

    def __init__(self, cluster: ChaosCluster) -> None:
        self.network = cluster.network
        topology = cluster.topology()
        first_owner = topology.owners[partition_of(BUCKET.encode(), KEY.encode(), len(topology.owners))][0]
        self.victim = next(member.record.name for member in topology.members if member.record.id == first_owner)
        self._cluster = cluster

    def connect(self, server: str, client: str) -> Connection:
        address, source = (self.network.advertised(server), REDIS_PORT), self.network.client(client)
        return _connect_checked(address, source, lambda gateway: gateway.call("PING") == "PONG")

    def impair(self, links: Iterable[ImpairedLink]) -> None:
        self._cluster.impair(links)

    def kill_victim(self) -> None:
        node = self._cluster.child(self.victim).process
        assert node
        for sidecar in psutil.Process(node.pid).children():
            sidecar.kill()
        self._cluster.kill_node(self.victim)

    def read_counter(self) -> int:
        """Heal a cut first, so that the result includes any write that is applied late."""
        self.impair([])
        if self._cluster.child(self.victim).ended is None:
            wait_until(self._cluster.all_alive)
        with Client(*self._cluster.addresses) as client:
            return int(client.get(KEY, bucket=BUCKET).value or 0)


@contextmanager
def sentinel(program: str, down_after_ms: int) -> Iterator[Sentinel]:
    """Start a primary, two replicas and three sentinels. Raises: ClusterFailed, SystemFailed."""
    network = LoopbackNetwork(SERVERS, CLIENTS)
    with (
        run_folder("sentinel") as folder,
        closing(RelayProcess(network.setup(seed=0))) as relay,
        running(
            [_redis_command(program, network, name) for name in SERVERS], lambda: _is_replicating(network)
        ) as redis,
        running(
            [_sentinel_command(program, network, name, folder, down_after_ms) for name in SERVERS],
            lambda: all(_has_discovered_all(network, name) for name in SERVERS),
        ) as sentinels,
    ):
        yield Sentinel(network, relay, [redis[0], sentinels[0]])


@contextmanager
def gateways() -> Iterator[Gateways]:
    """Start three nodes on RocksDB, each with a gateway. Raises: ClusterFailed, RequestError."""
    with (
        run_folder("failover") as folder,
        ChaosCluster(
            nodes=len(SERVERS), clients=CLIENTS, folder=folder, seed=0, needs={"relay", "gateways"}
        ) as cluster,
    ):
        cluster.start_and_open()
        addresses = [(cluster.network.node(name), REDIS_PORT) for name in SERVERS]
        wait_until(lambda: all(query(address, f"EXISTS {KEY}") == 0 for address in addresses) and cluster.all_vote())
        cluster.impair([])  # The relay identifies the gateways' connections now, so that it does not pause under load.
        yield Gateways(cluster)


def _connect_checked(address: Address, source: str, is_usable: Callable[[Connection], bool]) -> Connection:
    with ExitStack() as stack:
        connection = stack.enter_context(closing(Connection(address, CONNECT_SECONDS, source)))
        if not is_usable(connection):
            raise ErrorReply(f"{address[0]} does not accept writes")
        stack.pop_all()
        return connection


def _bind_flags(network: LoopbackNetwork, name: str, port: int) -> list[str]:
    return ["--bind", network.node(name), "--bind-source-addr", network.node(name), "--port", str(port)]


def _redis_command(program: str, network: LoopbackNetwork, name: str) -> list[str]:
    replication = ["--replica-announce-ip", network.advertised(name), "--repl-diskless-sync-delay", "0"]
    if name != SERVERS[0]:
        replication += ["--replicaof", network.advertised(SERVERS[0]), str(PORT)]
    return [program, *_bind_flags(network, name, PORT), *FSYNC, *replication]


def _sentinel_command(program: str, network: LoopbackNetwork, name: str, folder: Path, down_after_ms: int) -> list[str]:
    """Write a sentinel's configuration file, and return its command line."""
    file = folder / f"{name}.conf"
    file.write_text(
        f"sentinel announce-ip {network.advertised(name)}\n"
        f"sentinel monitor {GROUP} {network.advertised(SERVERS[0])} {PORT} 2\n"
        f"sentinel down-after-milliseconds {GROUP} {down_after_ms}\n"
        f"sentinel failover-timeout {GROUP} {FAILOVER_TIMEOUT_MS}\n"
    )
    return [program, str(file), "--sentinel", *_bind_flags(network, name, SENTINEL_PORT)]


def _is_replicating(network: LoopbackNetwork) -> bool:
    return all("connected" in (query((network.node(name), PORT), "ROLE") or ()) for name in SERVERS[1:])


def _has_discovered_all(network: LoopbackNetwork, name: str) -> bool:
    address = (network.node(name), SENTINEL_PORT)
    found = (query(address, f"SENTINEL {kind} {GROUP}") or () for kind in ("REPLICAS", "SENTINELS"))
    return all(len(instances) == len(SERVERS) - 1 for instances in found)
