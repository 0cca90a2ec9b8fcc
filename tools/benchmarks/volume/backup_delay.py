"""Measure the longest call during a backup, on this checkout and on a baseline.

Each version has a cluster of three RocksDB nodes. They take turns to run `zdynamo backup --full-speed`, while one
caller for each kind of call sends requests without a pause.

Exits with 1 if a call's median delay exceeds that of the baseline by more than 300 ms.

    tools/bench.py backup-delay
    tools/bench.py backup-delay --baseline HEAD~1 --keys 200000 --rounds 5
"""

import asyncio
import os
import sys
import time
from collections.abc import Awaitable, Callable
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from statistics import median

from harness.cluster import READY_SECONDS, run_folder, run_zdynamo, running_cluster
from harness.measurement import Keys, Rounds, ValueBytes, alternate
from harness.output import format_figure, show_rows
from harness.releases import PREVIOUS
from harness.runner import CheckedResult
from msgspec import Struct
from peers import Baseline, find_python

from zdynamo.client import AsyncClient, Client

BUCKET = "stock"
BATCH = 1_000
DEADLINE_MS = int(READY_SECONDS * 1_000)
ADDED_MS_MAX = 300


class Options(Struct):
    baseline: Baseline = PREVIOUS
    keys: Keys = 40_000
    value_bytes: ValueBytes = 1_000
    rounds: Rounds = 9


class Row(Struct):
    call: str
    ours_ms: list[float]  # The longest call of each round.
    baseline_ms: list[float]


class Result(CheckedResult):
    options: Options
    rows: list[Row]


def run(options: Options) -> Result:
    backups = {}
    with ExitStack() as stack:
        for name, python in {"ours": sys.executable, "baseline": find_python(options.baseline)}.items():
            cluster = stack.enter_context(running_cluster("backup-delay", memory=False, python=python))
            _fill(cluster.addresses, options)
            backups[name] = partial(_back_up, cluster.addresses, python, stack.enter_context(run_folder("backups")))
        ours, baseline = alternate(options.rounds, backups).values()
    rows = [Row(call, [each[call] for each in ours], [each[call] for each in baseline]) for call in ours[0]]
    result = Result(options, rows)
    for row in rows:
        if (added_ms := median(row.ours_ms) - median(row.baseline_ms)) > ADDED_MS_MAX:
            result.problems.append(f"{row.call}: a backup adds {added_ms:.0f} ms more than in the baseline")
    return result


def _fill(addresses: list[str], options: Options) -> None:
    with Client(*addresses, deadline_ms=DEADLINE_MS) as client:
        client.create_bucket(BUCKET, consistency="linearizable")
        client.put("written", 0, bucket=BUCKET)  # The first call of a partition also chooses its proposer.
        for first in range(0, options.keys, BATCH):
            numbers = range(first, min(first + BATCH, options.keys))
            client.put_many({f"key-{number}": os.urandom(options.value_bytes) for number in numbers})


def _back_up(addresses: list[str], python: str, folder: Path) -> dict[str, float]:
    """Run one backup under load, and return the longest call of each kind in milliseconds."""
    program = [python, "-P", "-m", "zdynamo"]
    command = partial(
        run_zdynamo, "backup", folder, "--full-speed", "--keep=1", "--node", addresses[0], program=program
    )
    return asyncio.run(_time_calls(addresses, command))


async def _time_calls(addresses: list[str], command: Callable[[], str]) -> dict[str, float]:
    async def longest_ms(call: Callable[[], Awaitable[object]]) -> float:
        longest_s = 0.0
        while not backup.done():
            began_s = time.monotonic()
            await call()
            longest_s = max(longest_s, time.monotonic() - began_s)
        return 1_000 * longest_s

    async with AsyncClient(*addresses, deadline_ms=DEADLINE_MS) as client:
        calls: dict[str, Callable[[], Awaitable[object]]] = {
            "Get": partial(client.get, "key-0"),
            "Put": partial(client.put, "written", 1),
            "Linearizable put": partial(client.put, "written", 1, bucket=BUCKET),
        }
        await calls["Get"]()  # Connect before the backup begins.
        backup = asyncio.create_task(asyncio.to_thread(command))
        longest = await asyncio.gather(*map(longest_ms, calls.values()))
        await backup
    return dict(zip(calls, longest, strict=True))


def format_rows(result: Result) -> list[list[str]]:
    """Return the name of each call, and the median and range of its longest duration in each version."""
    return [[row.call, format_figure(row.ours_ms), format_figure(row.baseline_ms)] for row in result.rows]


def show(result: Result) -> None:
    show_rows(("LONGEST CALL", "MS", "BASELINE"), format_rows(result))
