"""A three-node zdynamo cluster with N=3 and R=W=2."""

from collections.abc import Iterator
from contextlib import contextmanager

from harness.cluster import KillableCluster, running_cluster

from rivals.system import KEYS, VALUE_BYTES, Turn
from zdynamo.admin.rpc import topology_of
from zdynamo.client import Client
from zdynamo.devtools.load import BUCKET, LoadGenerator


class Zdynamo:
    """Adapts the load generator of `zdynamo bench` to the System protocol."""

    def __init__(self, cluster: KillableCluster, load: LoadGenerator) -> None:
        self._cluster = cluster
        self._load = load

    def measure(self, op: str, in_flight: int, seconds: float) -> Turn:
        measured = self._load.measure(op, in_flight, seconds=seconds)
        return Turn(measured.ops_s, measured.requests, sum(measured.errors.values()))

    def read_back(self, name: str) -> bytes:
        with Client(*self._cluster.addresses) as client:
            return bytes(client.get(name, bucket=BUCKET).value)


@contextmanager
def zdynamo(*, fsync: bool) -> Iterator[Zdynamo]:
    """Start and fill a cluster, in memory or with fsync before each acknowledgement.

    Raises: ClusterFailed, WarmUpFailed.
    """
    environment = {"ZDYNAMO_STORAGE_DURABILITY": "always"} if fsync else {}
    with running_cluster("peers", memory=not fsync, environment=environment) as cluster:
        topology = topology_of(cluster.addresses[0], deadline_ms=5_000)
        with LoadGenerator(topology, keys=KEYS, value_bytes=VALUE_BYTES) as load:
            load.fill()
            yield Zdynamo(cluster, load)
