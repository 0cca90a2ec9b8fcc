"""Measure the total CPU time of all nodes per operation, with and without a cluster key.

Two in-memory clusters of three nodes are measured alternately, because machine speed varies. Exits with 1 if encryption
multiplies the CPU time by more than 1.15 for small values or 2.2 for large values.

    tools/bench.py encryption
    tools/bench.py encryption --rounds 10 --seconds 2 --json
"""

import os
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from statistics import median

from harness.cluster import KillableCluster, run_folder, running_cluster
from harness.measurement import (
    OPERATIONS,
    Rounds,
    Seconds,
    alternate,
    load_generator,
    measure_without_errors,
    percentile,
)
from harness.output import show_rows
from harness.resources import processes_of
from harness.runner import CheckedResult
from msgspec import Struct

from zdynamo.security.keys import PLAIN, read_keys, write_key
from zdynamo.security.tokens import ALL, VARIABLE, Grant, token_for

Meter = Callable[[str], float]  # Measures an operation and returns its CPU microseconds, summed over all nodes.


class Options(Struct):
    rounds: Rounds = 10
    seconds: Seconds = 2.0


class Case(Struct, frozen=True):
    """A workload and the largest accepted ratio of encrypted to plain CPU time."""

    value_bytes: int
    in_flight: int
    keys: int
    times_max: float


CASES = (Case(100, 64, 10_000, 1.15), Case(100 * 2**10, 8, 200, 2.2))


class Row(Struct):
    """CPU time with and without encryption, for one operation and value size."""

    op: str
    value_bytes: int
    plain_us: float  # Median CPU time per operation.
    secured_us: float
    times: float  # Median ratio of encrypted to plain CPU time.
    low: float  # `low` and `high` are the quartiles of that ratio.
    high: float


class Result(CheckedResult):
    rows: list[Row] = []


@contextmanager
def cpu_meter(cluster: KillableCluster, token: str, case: Case, seconds: float) -> Iterator[Meter]:
    """Fill the cluster. Yield a function that runs "put" or "get" and returns node CPU microseconds per request."""

    def measure(op: str) -> float:
        before = sum(node.sample().cpu_s for node in nodes)
        requests = measure_without_errors(load, op, case.in_flight, seconds).requests
        return (sum(node.sample().cpu_s for node in nodes) - before) * 1e6 / requests

    os.environ[VARIABLE] = token
    nodes = processes_of(cluster)
    with load_generator(cluster, case.keys, case.value_bytes) as load:
        load.fill()
        yield measure


def run(options: Options) -> Result:
    result = Result()
    with run_folder("key") as folder, ExitStack() as stack:
        path = folder / "cluster.key"
        write_key(path)
        [key] = read_keys([str(path)], "--key")
        assert key is not None
        token = token_for(key, Grant("benchmark", (), (ALL,)))
        os.environ[VARIABLE] = f"{token} {PLAIN}"
        plain = stack.enter_context(running_cluster("plain"))
        secured = stack.enter_context(running_cluster("secured", flags=("--key", str(path))))
        for case in CASES:
            plain_meter = stack.enter_context(cpu_meter(plain, PLAIN, case, options.seconds))
            secured_meter = stack.enter_context(cpu_meter(secured, token, case, options.seconds))
            for op in OPERATIONS:
                row = compare(op, case, plain_meter, secured_meter, options.rounds)
                result.rows.append(row)
                if row.times > case.times_max:
                    result.problems.append(f"an encrypted {case.value_bytes:,}-byte {op} uses {row.times}x the CPU")
    return result


def compare(op: str, case: Case, plain: Meter, secured: Meter, rounds: int) -> Row:
    plain_us, secured_us = alternate(rounds, {"plain": partial(plain, op), "secured": partial(secured, op)}).values()
    ratios = [round(with_key / without, 2) for without, with_key in zip(plain_us, secured_us, strict=True)]
    quartiles = (percentile(ratios, share) for share in (0.5, 0.25, 0.75))
    return Row(op, case.value_bytes, round(median(plain_us), 1), round(median(secured_us), 1), *quartiles)


def show(result: Result) -> None:
    show_rows(("OP", "BYTES", "PLAIN US", "ENCRYPTED US", "RATIO", "P25", "P75"), result.rows)
