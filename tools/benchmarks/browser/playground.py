"""Measure the time from a click in the playground until Chromium has drawn its effect.

The benchmark opens an empty run, and then runs of each cluster size that are at every limit: the most actions, keys
and virtual time, with a node that fails and returns. It clicks at the last step, which continues the run, and one step
earlier, which replays it.

    tools/bench.py playground
    tools/bench.py playground --rounds 10 --json
"""

import base64
import statistics
import time
from itertools import product

from harness.measurement import Rounds
from harness.output import show_rows
from msgspec import Struct, json

from benchmarks.browser.session import IDLE, browser_page, running_playground
from zdynamo.playground.runs import ACTIONS_MAX, KEYS_MAX, NAMES, TEXT_MAX, TIME_MS_MAX, Action, Run, Setup

SETTLE_MS = 300  # Chromium continues to work for a moment after it has loaded a page.
# Click Put at or before the last step, and resolve with the milliseconds until the frame after the page has changed.
CLICK = """rewinds => new Promise((resolve, reject) => {
  const main = document.querySelector("main"), error = document.querySelector("#error");
  document.querySelector("#steps li:last-child").click();
  if (rewinds) document.querySelector("#back").click();
  document.querySelector("#request-form [name=key]").value = "key-0";
  requestAnimationFrame(() => setTimeout(() => {
    const began = performance.now();
    document.querySelector("button[value=put]").click();
    new MutationObserver(() => error.hidden
      ? requestAnimationFrame(() => setTimeout(() => resolve(performance.now() - began))) : reject(error.textContent),
    ).observe(main, { attributes: true });
  }));
})"""


class Options(Struct):
    rounds: Rounds = 5


class Row(Struct):
    nodes: int
    actions: int
    virtual_ms: int
    rewinds: bool
    median_ms: float
    max_ms: float
    server_cpu_ms: float  # The median CPU time of a replay, which depends less on other work on the machine.


def longest_run(nodes: int) -> Run:
    """Return a run that has room for one more request."""
    end_ms = TIME_MS_MAX[nodes] - 100
    gap_ms = end_ms // ACTIONS_MAX // 5 * 5
    actions = [
        Action(
            at * gap_ms, "get" if at % 4 == 3 else "put", "b" if at % 2 else "a", f"key-{at % KEYS_MAX}", "v" * TEXT_MAX
        )
        for at in range(ACTIONS_MAX - 1)
    ]
    actions[10], actions[20] = Action(10 * gap_ms, "kill", "c"), Action(20 * gap_ms, "restart", "c")
    return Run(Setup(nodes=nodes), tuple(actions), end_ms)


def run(options: Options) -> list[Row]:
    rows = []
    with running_playground() as url, browser_page(1280, 800) as page:
        for each, rewinds in [(Run(), False), *product(map(longest_run, range(3, len(NAMES) + 1)), (False, True))]:
            times_ms, cpu_ms = [], []
            for _ in range(options.rounds):
                page.goto("about:blank")
                page.goto(f"{url}#run={base64.urlsafe_b64encode(json.encode(each)).decode()}")
                page.wait_for_selector(IDLE)
                page.wait_for_timeout(SETTLE_MS)
                began_s = time.process_time()
                times_ms.append(page.evaluate(CLICK, rewinds))
                cpu_ms.append((time.process_time() - began_s) * 1_000)
            figures = round(statistics.median(times_ms)), round(max(times_ms)), round(statistics.median(cpu_ms))
            rows.append(Row(each.setup.nodes, len(each.actions) + 1, each.end_ms, rewinds, *figures))
    return rows


def show(rows: list[Row]) -> None:
    show_rows(("NODES", "ACTIONS", "VIRTUAL MS", "REWINDS", "MEDIAN MS", "MAX MS", "SERVER CPU MS"), rows)
