"""Measure the native-protocol throughput that a node loses to an open dashboard and one /metrics scrape per second.

Starts three in-memory nodes and sends a closed-loop load to one of them, in alternating rounds with and without
monitoring. A separate process scrapes the metrics and reads the dashboard's event stream without rendering it.

    tools/bench.py dashboard
    tools/bench.py dashboard --rounds 5 --seconds 4 --in-flight 64 --json
"""

import statistics
import time
import urllib.request
from threading import Thread

from harness.background import background_process
from harness.cluster import running_cluster
from harness.measurement import OPERATIONS, InFlight, Rounds, Seconds, ValueBytes, alternate, measure_without_errors
from harness.output import show_rows
from msgspec import Struct
from msgspec.structs import replace

from zdynamo.devtools.load import LoadGenerator
from zdynamo.devtools.local_cluster import HOST, ClusterFailed

KEYS = 10_000
SETTLE_SECONDS = 1.0


class Options(Struct):
    rounds: Rounds = 5
    seconds: Seconds = 4.0
    in_flight: InFlight = 64
    value_bytes: ValueBytes = 100


class Row(Struct):
    """One operation's median throughput without (`alone`) and with (`watched`) a dashboard and metrics scrapes."""

    op: str
    alone_ops_s: float
    watched_ops_s: float
    lost_percent: float


def watch(port: int) -> None:
    """Scrape metrics and read dashboard events until the process is killed or the event stream closes."""
    Thread(target=_scrape, args=[port], daemon=True).start()
    with urllib.request.urlopen(f"http://{HOST}:{port}/v1/events", timeout=60) as response:
        for _ in response:
            pass


def _scrape(port: int) -> None:
    while True:
        with urllib.request.urlopen(f"http://{HOST}:{port}/metrics", timeout=5) as response:
            response.read()
        time.sleep(1)


def run(options: Options) -> list[Row]:
    def unmonitored() -> dict[str, float]:
        return {op: measure_without_errors(load, op, options.in_flight, options.seconds).ops_s for op in OPERATIONS}

    def monitored() -> dict[str, float]:
        with background_process(watch, cluster.children[0].port + 3) as monitor:
            time.sleep(SETTLE_SECONDS)
            rates = unmonitored()
            if not monitor.is_alive():
                raise ClusterFailed("the dashboard's event stream closed during the measurement")
        return rates

    with running_cluster("dashboard", http=True) as cluster:
        topology = cluster.topology()
        index = [member.id for member in topology.layout.members].index(topology.answered_by)
        layout = replace(topology.layout, places=((index,),) * len(topology.layout.places))  # Route to the first node.
        with LoadGenerator(replace(topology, layout=layout), keys=KEYS, value_bytes=options.value_bytes) as load:
            load.fill()
            alone, watched = alternate(options.rounds, {"alone": unmonitored, "watched": monitored}).values()
    return [_row(op, [rates[op] for rates in alone], [rates[op] for rates in watched]) for op in OPERATIONS]


def _row(op: str, alone: list[float], watched: list[float]) -> Row:
    """Summarize ops/s without and with monitoring. The loss compares adjacent rounds, because machine speed drifts."""
    lost = statistics.median(1 - now / before for before, now in zip(alone, watched, strict=True))
    return Row(op, round(statistics.median(alone)), round(statistics.median(watched)), round(100 * lost, 1))


def show(rows: list[Row]) -> None:
    show_rows(("OP", "UNMONITORED OPS/S", "MONITORED OPS/S", "LOSS %"), rows)
