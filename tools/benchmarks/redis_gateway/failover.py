"""Compare the Redis gateway with Redis and Sentinel when a server fails: lost writes and the write gap.

Each system has three servers, which call fsync before they acknowledge a write. A server runs Redis and a sentinel, or
a node and its gateway. The server that coordinates the key, which is Redis's primary or zdynamo's first owner, is
killed (SIGKILL) or cut off (its traffic is blocked without an error). Each measurement starts a new system.

Four clients each increment the same key every 20 ms, and never resend a command. After an error or a timeout, a client
reconnects by way of the next sentinel or gateway. Three clients stay with the majority, and each begins at a different
server, so one loses its own sentinel or gateway. The fourth begins at the failing server, and a cut isolates it with
that server. The write gap is the longest interval between the acknowledged writes of one client of the majority.

Exits with 1 if zdynamo repeats a reply, if its final value is below the number of acknowledged writes or above that
number plus the unknown outcomes, or if it acknowledges a write of the isolated client. Gaps are only reported.

    tools/bench.py failover
    tools/bench.py failover --down-after-ms 1000 --timeout-ms 500 --rounds 5 --json
    tools/bench.py report --only failover                write the results to the benchmarks page
"""

import time
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, ExitStack
from functools import partial
from itertools import product
from statistics import median
from typing import Annotated, Literal, get_args

from fault_tests.relay.links import Impairment, both_ways
from harness.background import background_thread
from harness.cluster import wait_until
from harness.measurement import Rounds, alternate
from harness.output import format_figure, show_rows
from harness.runner import CheckedResult
from msgspec import Struct
from msgspec.structs import astuple

from benchmarks.consensus.load import STEADY_WRITES, longest_gap_ms
from benchmarks.redis_gateway.deployments import SERVERS, Deployment, gateways, sentinel
from benchmarks.redis_gateway.increments import History, count_lost, find_violations, increment_until
from benchmarks.redis_gateway.servers import RedisServer, find_program
from benchmarks.systems.system import version_of

Failure = Literal["kill", "cut"]

CUT = Impairment(cut="silent")
GAP_RATIO_MAX = 0.2
RECOVERY_SECONDS = 60.0  # The run fails if writes have not resumed this long after Sentinel's detection time.
LABELS = (  # One for each field of `Figures`.
    "Acknowledged writes", "Lost acknowledged writes", "Lost, excluding the isolated client", "Unknown outcomes",
    "Write gap, ms", "Write gap via the failed server, ms",
)  # fmt: skip


class Options(Struct):
    seconds: Annotated[float, "duration of each failure, which is extended until writes resume"] = 10.0
    rounds: Rounds = 3
    down_after_ms: Annotated[int, "Sentinel's down-after-milliseconds"] = 5_000
    timeout_ms: Annotated[int, "how long a client waits for the reply to INCR"] = 1_000
    redis: RedisServer = "redis-server"


class Figures(Struct):
    """The results of one measurement, or the medians of several."""

    acknowledged: float
    lost: float
    lost_in_majority: float  # By the three clients that stay with the majority.
    unknown: float
    gap_ms: float  # The longer gap of the two clients that begin at a surviving server.
    reconnect_gap_ms: float  # The gap of the majority's client that begins at the failing server.


class Row(Struct):
    """The results of one system under one kind of failure."""

    failure: Failure
    system: str
    medians: Figures
    rounds: list[Figures]


class Comparison(CheckedResult):
    """The results of a run."""

    results: list[Row]
    redis_version: str
    down_after_ms: int
    timeout_ms: int

    @property
    def gap_ratios(self) -> dict[str, float]:
        """By failure, the longer of zdynamo's two gaps divided by the shorter of Redis's."""
        gaps = {(row.failure, row.system): (row.medians.gap_ms, row.medians.reconnect_gap_ms) for row in self.results}
        return {failure: round(max(gaps[failure, "zdynamo"]) / min(gaps[failure, "Redis"]), 3) for failure, _ in gaps}

    def tabulate(self) -> list[Sequence[object]]:
        """Return a header and one row per measurement, with its medians and ranges."""
        header = ["Measurement", *(f"{row.system}, {row.failure}" for row in self.results)]
        columns = [
            [format_figure(list(rounds)) for rounds in zip(*map(astuple, row.rounds or [row.medians]), strict=True)]
            for row in self.results
        ]
        return [header, *zip(LABELS, *columns, strict=True)]


def run(options: Options) -> Comparison:
    program = find_program(options.redis)
    starts: dict[str, Callable[[], AbstractContextManager[Deployment]]] = {
        "zdynamo": gateways,
        "Redis": partial(sentinel, program, options.down_after_ms),
    }
    problems: list[str] = []

    def measure_system(failure: Failure, system: str) -> Figures:
        with starts[system]() as deployment:
            figures, violations = measure(deployment, failure, options)
        if system == "zdynamo":
            problems.extend(f"zdynamo, {failure}: {violation}" for violation in violations)
        return figures

    measurements = {case: partial(measure_system, *case) for case in product(get_args(Failure), starts)}
    rows = [
        Row(failure, system, Figures(*map(median, zip(*map(astuple, rounds), strict=True))), rounds)
        for (failure, system), rounds in alternate(options.rounds, measurements, "failing servers").items()
    ]
    return Comparison(rows, version_of(program), options.down_after_ms, options.timeout_ms, problems=problems)


def measure(deployment: Deployment, failure: Failure, options: Options) -> tuple[Figures, list[str]]:
    """Fail the victim under load. Return the figures and the violations of linearizability. Raises: ClusterFailed."""
    victim, clients = deployment.victim, deployment.network.clients
    servers = [*(server for server in SERVERS if server != victim), victim]
    histories = [History() for _ in clients]
    with ExitStack() as stack:
        for client, first, history in zip(clients, (0, 1, 2, 2), histories, strict=True):
            order, timeout_s = servers[first:] + servers[:first], options.timeout_ms / 1000
            stack.enter_context(background_thread(increment_until, deployment, client, order, timeout_s, history))
        wait_until(lambda: all(len(history.acknowledged) >= STEADY_WRITES for history in histories))
        before = time.perf_counter()
        if failure == "kill":
            deployment.kill_victim()
        else:
            cut = both_ways([victim, clients[-1]], servers[:-1] + clients[:-1], CUT)
            deployment.impair(cut + both_ways([""], servers, CUT))  # No gateway can evade the cut by reconnecting.
        failed = time.perf_counter()
        time.sleep(options.seconds)
        wait_until(
            lambda: all(history.count_started_after(failed) >= STEADY_WRITES for history in histories[:-1]),
            options.down_after_ms / 1000 + RECOVERY_SECONDS,
        )
    figures, violations = evaluate(histories, deployment.read_counter(), before)
    if failure == "cut" and (accepted := histories[-1].count_started_after(failed)):
        violations.append(f"{accepted} writes of the isolated client were acknowledged")
    return figures, violations


def evaluate(histories: Sequence[History], total: int, failed_at: float) -> tuple[Figures, list[str]]:
    """Return the figures and the violations. The last two clients began at the victim, and a cut isolates the last."""
    *majority, isolated = histories
    majority_replies = [increment.value for history in majority for increment in history.acknowledged]
    replies = majority_replies + [increment.value for increment in isolated.acknowledged]
    unknown = sum(history.unknown for history in histories)
    gaps = [round(longest_gap_ms([each.ended for each in history.acknowledged], failed_at)) for history in majority]
    figures = Figures(
        acknowledged=len(replies),
        lost=count_lost(replies, total),
        lost_in_majority=count_lost(majority_replies, total),
        unknown=unknown,
        gap_ms=max(gaps[:-1]),
        reconnect_gap_ms=gaps[-1],
    )
    return figures, list(find_violations(replies, unknown, total))


def show(comparison: Comparison) -> None:
    header, *rows = comparison.tabulate()
    show_rows([str(cell).upper() for cell in header], rows)
    for failure, ratio in comparison.gap_ratios.items():
        verdict = "" if ratio < GAP_RATIO_MAX else " (MISSED)"
        print(
            f"{failure}: zdynamo's longer gap is {ratio:.2f} of Redis's; the target is below {GAP_RATIO_MAX}{verdict}"
        )
