"""Measure large values on real nodes.

tools/bench.py large-values memory      Node memory added by one call that reads 400 MiB.
tools/bench.py large-values slow-link   An 8 MiB put to all replicas over one shared 10 Mbit/s link.
                                        Runs in a private network namespace, which needs root, unshare and iproute2.
"""

import argparse
import os
import sys
import time
from typing import Annotated, Literal

from harness.cluster import KillableCluster, running_cluster
from harness.output import show_summary
from harness.resources import MIB, processes_of
from msgspec import Struct

from zdynamo import Client, Value
from zdynamo.console import note
from zdynamo.devtools.local_cluster import ClusterFailed

LIMIT_LINK = "ip link set lo up mtu 1500 && tc qdisc add dev lo root tbf rate 10mbit burst 32kb latency 30ms"


class Options(Struct):
    measurement: Annotated[Literal["memory", "slow-link"], "the measurement to run", {"flags": ["measurement"]}]
    nodes: Annotated[Literal[1, 3], "number of nodes"] = 3
    isolated: Annotated[bool, argparse.SUPPRESS] = False  # Set inside the network namespace.


def measure_memory(cluster: KillableCluster, db: Client) -> dict[str, object]:
    value, keys = os.urandom(2 * MIB), [f"key{number}" for number in range(200)]
    for key in keys:
        db.put(key, value, w=len(cluster.children))
    before = {node: node.reset_peak() for node in processes_of(cluster)}
    correct = sum(isinstance(found, Value) and found.value == value for found in db.get_many(keys).values())
    if correct < len(keys):
        raise ClusterFailed(f"{len(keys) - correct} of {len(keys)} gets failed or returned a wrong value")
    return {"values_read": correct, "added_mib": [(node.peak_bytes - size) // MIB for node, size in before.items()]}


def measure_slow_link(cluster: KillableCluster, db: Client) -> dict[str, object]:
    value, started = os.urandom(8 * MIB), time.monotonic()
    db.put("large", value, w=len(cluster.children))
    put_s = round(time.monotonic() - started, 1)
    is_correct = db.get("large").value == value
    logs = "".join(child.log.read_text() for child in cluster.children)
    events = {name: logs.count(f"member.{name}") for name in ("down", "unreachable", "suspected")}
    return {"put_s": put_s, "read_back": is_correct, **events}


def run(options: Options) -> dict[str, object]:
    if options.measurement == "slow-link" and not options.isolated:
        shell = ["unshare", "--net", "sh", "-c", f'{LIMIT_LINK} && exec "$@"', "sh"]
        os.execvp("unshare", [*shell, sys.executable, *sys.orig_argv[1:], "--isolated"])
    note("measuring for about a minute")
    measure = measure_memory if options.measurement == "memory" else measure_slow_link
    with (
        running_cluster("large-values", nodes=options.nodes, memory=False) as cluster,
        Client(*cluster.addresses, deadline_ms=60_000) as db,
    ):
        return measure(cluster, db)


def show(result: dict[str, object]) -> None:
    show_summary(result)
