"""Tables of memory use, and of the cost of members and monitoring."""

import time
from contextlib import suppress

import psutil
from harness.cluster import KillableCluster, run_folder, wait_until
from harness.redis_connection import RedisConnection, RedisError
from harness.resources import MIB

from benchmarks import dashboard, memory, scale
from benchmarks.tables.table import Sample, Table, repeated
from zdynamo.devtools.local_cluster import free_ports

IDLE_SECONDS = 10


@repeated
def idle_memory(_seconds: float) -> Sample:
    return {"RocksDB": _resident_mib(in_memory=False), "Memory": _resident_mib(in_memory=True)}


def _resident_mib(*, in_memory: bool) -> dict[str, float]:
    with run_folder("idle") as folder, KillableCluster(nodes=3, folder=folder, memory=in_memory, http=True) as cluster:
        child = cluster.children[0]
        child.redis_port = free_ports(1)
        cluster.start_and_open()
        wait_until(lambda: _try_script(child.redis_port))
        time.sleep(IDLE_SECONDS)
        assert child.process
        node = psutil.Process(child.process.pid)
        http, redis = sorted(node.children(), key=lambda sidecar: len(sidecar.children()))
        [lua] = redis.children()
        processes = {"Node": node, "HTTP sidecar": http, "Redis sidecar": redis, "Lua process": lua}
        return {name: process.memory_info().rss / MIB for name, process in processes.items()}


def _try_script(port: int) -> bool:
    with suppress(OSError, RedisError), RedisConnection(port) as connection:
        return bool(connection.call("EVAL", "return 1", 1, "key"))
    return False


@repeated
def memory_per_key(_seconds: float) -> Sample:
    return {"Memory": {"Bytes per key": memory.measure("memory", memory.Options()).memory_a_key}}


@repeated
def idle_members(seconds: float) -> Sample:
    rows = scale.run(scale.Options(members="100,300", seconds=seconds, no_simulation=True))["measured"]
    return {
        str(row.members): {"File descriptors": row.descriptors, "CPU, % of a core": row.cpu_percent, "MiB": row.rss_mib}
        for row in rows
    }


def monitoring(rounds: int, seconds: float) -> Sample:
    rows = dashboard.run(dashboard.Options(rounds=rounds, seconds=seconds))
    return {row.op: {"Throughput, % of that without monitoring": 100 - row.lost_percent} for row in rows}


TABLES = {
    "idle-memory": Table(
        title="Memory",
        description=f"""These are the resident sizes in MiB in an empty, idle cluster, {IDLE_SECONDS} s after its first
        Redis script. That script starts the Lua process.""",
        corner="Storage engine",
        measure=idle_memory,
        rounds=1,
    ),
    "key-memory": Table(
        title="Memory per key",
        description="""`tools/bench.py memory` fills one node with 16-byte keys and 100-byte values.""",
        sentence="""The memory engine uses {} bytes per key. For RocksDB, see
        [Size a node](../operations/sizing.md#size-a-node).""",
        measure=memory_per_key,
        rounds=1,
    ),
    "members": Table(
        title="Idle cost of members",
        description="""`tools/bench.py scale` runs one idle node with the memory engine, among simulated peers that own
        no data. The cost is higher while members are down.""",
        corner="Members",
        measure=idle_members,
        seconds=5.0,
    ),
    "monitoring": Table(
        title="Monitoring",
        description="""`tools/bench.py dashboard` uses the load generator to saturate a node that also serves an open
        [dashboard](../operations/monitoring.md#dashboard) and one scrape per second.""",
        corner="Request",
        measure=monitoring,
        rounds=5,
        seconds=4.0,
    ),
}
