"""Measure a fourth node joining a filled three-node cluster, first without load and then under load.

The first join measures the transfer rate. The tool then measures baseline puts and gets on four nodes in one-second
rounds. The new node leaves, and another node joins under the same load to measure client throughput during rebalancing.

Exits with 1 if the transfer rate was below 40,000 records per second, client throughput fell below 70%, a request
failed, a rebalance took more than ten minutes, or a node's memory grew by more than 100 MB. With few keys, the fixed
cost of a rebalance dominates the transfer time.

    tools/bench.py grow                          100,000 keys of 100 bytes, 64 requests in flight
    tools/bench.py grow --keys 1000000 --json
"""

import time
from collections.abc import Iterator
from contextlib import contextmanager

from harness.cluster import (
    KillableCluster,
    description_of,
    layout_at,
    leave,
    node_status,
    owners_at,
    running_cluster,
    wait_until,
)
from harness.measurement import InFlight, load_generator
from harness.resources import NodeProcess, processes_of
from msgspec import field

from benchmarks.rebalance import impact
from benchmarks.rebalance.impact import TIMEOUT_SECONDS, ImpactResult, Service, measure_service, show_impact
from zdynamo.devtools.local_cluster import Child

RECORDS_S_MIN = 40_000
MEMORY_GROWTH_MAX = 100_000_000


class Options(impact.Options):
    in_flight: InFlight = 64


class Result(ImpactResult):
    """Rebalancing times and their effect on clients."""

    records: int = 0  # Records transferred to the first new node.
    taken_s: float = 0.0  # From the start of rebalancing to the end of the transfer.
    idle_s: float = 0.0  # From the start of rebalancing to the end of cleanup.
    left_s: float = 0.0  # From the leave request to the node's exit.
    loaded_s: float = 0.0  # Like `idle_s`, for the join under load.
    at_rest: Service = field(default_factory=Service)
    more_bytes: dict[str, int] = field(default_factory=dict)  # Peak memory growth of each original node.


def run(options: Options) -> Result:
    """Measure a join, a leave and a join under load. Raises: ClusterFailed, RequestError."""
    result = Result(keys=options.keys)
    with running_cluster("grow", memory=False) as cluster:
        with load_generator(cluster, options.keys, options.value_bytes) as load:
            load.measure("put", options.in_flight, requests=options.keys)
        old = processes_of(cluster)
        with _track_memory(old, result):
            first = _join(cluster, "d")
            started = time.monotonic()
            wait_until(lambda: getattr(layout_at(first), "step", "taking") != "taking", TIMEOUT_SECONDS)
            result.taken_s = time.monotonic() - started
            wait_until(lambda: is_rebalanced(cluster), TIMEOUT_SECONDS)
            result.idle_s = time.monotonic() - started
        result.records = node_status(first).counters["transfers.records"]
        with load_generator(cluster, options.keys, options.value_bytes) as load:
            result.at_rest = measure_service(load, options, result)
        started = time.monotonic()
        leave(first)
        wait_until(lambda: first.ended is not None, TIMEOUT_SECONDS)
        result.left_s = time.monotonic() - started
        with load_generator(cluster, options.keys, options.value_bytes) as load:
            with _track_memory(old, result):
                _join(cluster, "e")
                started = time.monotonic()
                result.during = measure_service(load, options, result, until=lambda: is_rebalanced(cluster))
                result.loaded_s = time.monotonic() - started
            after = measure_service(load, options, result)
        result.at_rest = result.at_rest.mean_with(after)  # Averaging compensates for drift in machine speed.
    _check(result)
    return result


@contextmanager
def _track_memory(nodes: list[NodeProcess], result: Result) -> Iterator[None]:
    before = {node.name: node.reset_peak() for node in nodes}
    yield
    for node in nodes:
        growth = node.peak_bytes - before[node.name]
        result.more_bytes[node.name] = max(growth, result.more_bytes.get(node.name, 0))


def _join(cluster: KillableCluster, name: str) -> Child:
    """Start a node and wait until rebalancing begins."""
    before = layout_at(cluster.children[0])
    assert before
    child = cluster.join(name)
    wait_until(lambda: getattr(layout_at(child), "number", 0) > before.number)
    return child


def is_rebalanced(cluster: KillableCluster) -> bool:
    """Return True if rebalancing onto exactly the running nodes is complete and former owners have cleaned up."""
    running = [child for child in cluster.children if child.ended is None]
    statuses = [description_of(child) for child in running]
    if any(each is None or each.counters.get("partitions.left_over") for each in statuses):
        return False
    return all(owners_at(child) == {each.name for each in running} for child in running)


def _check(result: Result) -> None:
    if (records_s := result.records / result.taken_s) < RECORDS_S_MIN:
        result.problems.append(f"transfer throughput was only {records_s:,.0f} records per second")
    result.check_throughput(result.at_rest)
    for name, growth in result.more_bytes.items():
        if growth > MEMORY_GROWTH_MAX:
            result.problems.append(f"the memory use of {name} grew by {growth / 1e6:.0f} MB")


def show(result: Result) -> None:
    show_impact(result, baseline=result.at_rest, during=result.during)
    rate = result.records / result.taken_s
    print(f"transfer without load: {result.records:,} records in {result.taken_s:.1f} s ({rate:,.0f} per second)")
    print(f"join and cleanup: {result.idle_s:.1f} s without load, {result.loaded_s:.1f} s under load")
    print(f"leave: {result.left_s:.1f} s")
    print(f"largest memory growth of an existing node: {max(result.more_bytes.values()) / 1e6:.0f} MB")
