"""Measure the latency of one client's gets and puts while all three nodes scrub their stores, and while none does.

The nodes restart before each measurement, and the two kinds of measurement alternate.

    tools/bench.py scrub
    tools/bench.py scrub --keys 200000 --rounds 3 --seconds 1 --json
"""

import random
import time
from collections.abc import Iterator
from functools import partial

from harness.cluster import KillableCluster, node_status
from harness.large_data import key_name, large_cluster, start_and_count
from harness.measurement import Keys, Rounds, Seconds, alternate, percentile
from harness.output import format_figure, show_summary
from msgspec import Struct

from zdynamo.client import Client
from zdynamo.devtools.load import BUCKET
from zdynamo.devtools.local_cluster import ClusterFailed

WARM_UP_SECONDS = 2.0
VALUE = b"v" * 100


class Options(Struct):
    keys: Keys = 1_000_000
    rounds: Rounds = 5
    seconds: Seconds = 5.0


class Result(Struct):
    """The p99 latency of each round."""

    undisturbed_ms: list[float]
    scrubbing_ms: list[float]

    @property
    def ratios(self) -> list[float]:
        return [during / without for during, without in zip(self.scrubbing_ms, self.undisturbed_ms, strict=True)]


def run(options: Options) -> Result:
    with large_cluster("scrub", keys=options.keys) as cluster:
        measurements = {scrubs: partial(_measure_p99_ms, cluster, options, scrubs=scrubs) for scrubs in (False, True)}
        return Result(*alternate(options.rounds, measurements).values())


def _measure_p99_ms(cluster: KillableCluster, options: Options, *, scrubs: bool) -> float:
    for child in cluster.children:
        child.environment["ZDYNAMO_STORAGE_SCRUB_INTERVAL_MS"] = "1" if scrubs else "0"
    start_and_count(cluster, options.keys)
    with Client(*cluster.addresses) as client:
        p99_ms = percentile(_time_requests_ms(client, options), 0.99)
    if scrubs != any(node_status(child).counters.get("scrub.remaining") for child in cluster.children):
        raise ClusterFailed("the scrubs did not coincide with their measurement: increase --keys")
    cluster.stop()
    return p99_ms


def _time_requests_ms(client: Client, options: Options) -> Iterator[float]:
    from_s = time.monotonic() + WARM_UP_SECONDS
    while (began_s := time.monotonic()) < from_s + options.seconds:
        key = key_name(random.randrange(options.keys))
        if random.random() < 0.5:
            client.get(key, bucket=BUCKET)
        else:
            client.put(key, VALUE, bucket=BUCKET)
        if (ended_s := time.monotonic()) > from_s:
            yield (ended_s - began_s) * 1000


def show(result: Result) -> None:
    rows = {"p99, ms": result.undisturbed_ms, "p99 with a scrub, ms": result.scrubbing_ms, "ratio": result.ratios}
    show_summary({name: format_figure(rounds) for name, rounds in rows.items()})
