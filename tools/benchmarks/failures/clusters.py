"""Three-node clusters of zdynamo and etcd on separate hosts, and the faults that are injected into both."""

import signal
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Literal, Protocol

from harness.cluster import KillableCluster, node_status, run_folder
from harness.hosts import Hosts, Link

from benchmarks.systems.etcd import is_healthy, is_leader, member_commands
from benchmarks.systems.system import Server, running

Fault = Literal["none", "kill", "pause", "slow", "isolate"]

NAMES = ("a", "b", "c")
SLOW_MS = 200  # Added to every round trip with the slow node, half in each direction.
ETCD_PORT = 2379


class Cluster(Protocol):
    """A running cluster with one node on each host in `NAMES`."""

    addresses: list[str]
    processes: dict[str, "subprocess.Popen[bytes]"]  # By host.

    def choose_victim(self) -> str:
        """Return the host of the node that is to fail."""

    def count_puts(self) -> dict[str, int]:
        """Return the number of puts that each host's node has coordinated, or nothing if that is unknown."""


class Zdynamo:
    """Implements `Cluster`."""

    def __init__(self, cluster: KillableCluster) -> None:
        self._children = cluster.children
        self.addresses = cluster.addresses
        self.processes = {child.name: child.process for child in cluster.children if child.process}

    def choose_victim(self) -> str:
        """Return the seed of the other nodes, which is also the client's first address."""
        return NAMES[0]

    def count_puts(self) -> dict[str, int]:
        counters = {child.name: node_status(child).counters for child in self._children}
        return {name: own.get("puts", 0) + own.get("linearizable.writes", 0) for name, own in counters.items()}


class Etcd:
    """Implements `Cluster`."""

    def __init__(self, hosts: Hosts, servers: list[Server], fails_leader: bool) -> None:
        self._hosts = hosts
        self._fails_leader = fails_leader
        self.addresses = [f"{hosts.ip(name)}:{ETCD_PORT}" for name in NAMES]
        self.processes = {name: server.process for name, server in zip(NAMES, servers, strict=True)}

    def choose_victim(self) -> str:
        follower, _, leader = sorted(NAMES, key=lambda name: is_leader(self._hosts.ip(name), ETCD_PORT))
        return leader if self._fails_leader else follower

    def count_puts(self) -> dict[str, int]:
        return {}


@contextmanager
def network() -> Iterator[Hosts]:
    """Create the hosts, and move the calling thread to their network. Raises: ClusterFailed."""
    with Hosts(NAMES) as hosts:
        hosts.impair(hosts.links_of(NAMES[0], Link(delay_ms=1)))  # Starts the delay line now, and not under load.
        hosts.heal()
        yield hosts


@contextmanager
def zdynamo(hosts: Hosts, python: str, flags: Sequence[str] = ()) -> Iterator[Cluster]:
    """Start the zdynamo of the interpreter `python`, with fsync before each acknowledgement. Raises: ClusterFailed."""
    with run_folder("availability") as folder, KillableCluster(nodes=3, folder=folder, memory=False) as cluster:
        for child in cluster.children:
            child.address = f"{hosts.ip(child.name)}:{child.port}"
            child.program = [*hosts.command(child.name), python, "-P", "-m", "zdynamo"]
            child.flags = [f"--host={hosts.ip(child.name)}", "--insecure", *flags]
            child.environment["ZDYNAMO_STORAGE_DURABILITY"] = "always"
        cluster.start_and_open()
        started = Zdynamo(cluster)
        try:
            yield started
        finally:
            for process in started.processes.values():
                process.kill()  # A paused node would not act on SIGTERM.


@contextmanager
def etcd(hosts: Hosts, program: str, *, election_ms: int, fails_leader: bool) -> Iterator[Cluster]:
    """Start etcd with this election timeout, and otherwise its default settings. Raises: SystemFailed."""
    addresses = [(hosts.ip(name), ETCD_PORT) for name in NAMES]
    members = member_commands(program, addresses)
    flags = etcd_timing_flags(election_ms)
    commands = [[*hosts.command(name), *member, *flags] for name, member in zip(NAMES, members, strict=True)]
    with running(commands, lambda: all(is_healthy(*address) for address in addresses)) as servers:
        yield Etcd(hosts, servers, fails_leader)


def etcd_timing_flags(election_ms: int) -> list[str]:
    """Return the flags for an election timeout of ten heartbeats, which is also the ratio of etcd's defaults."""
    return [f"--election-timeout={election_ms}", f"--heartbeat-interval={election_ms // 10}"]


def inject(fault: Fault, victim: str, cluster: Cluster, hosts: Hosts) -> None:
    """Start a fault, which lasts as long as the cluster. Raises: ClusterFailed."""
    if fault in ("kill", "pause"):
        cluster.processes[victim].send_signal(signal.SIGKILL if fault == "kill" else signal.SIGSTOP)
    elif fault == "slow":
        hosts.impair(hosts.links_of(victim, Link(delay_ms=SLOW_MS / 2), clients=True))
    elif fault == "isolate":
        hosts.impair(hosts.links_of(victim, Link(loss=1)))
