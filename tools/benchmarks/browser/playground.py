"""Measure the time from a click in the playground until Chromium has drawn its effect.

The benchmark opens an empty run, and then runs of each cluster size that are at every limit: the most actions, keys
and virtual time, with a node that fails and returns. The largest cluster also runs with the most replicas, and with
consensus. The clicks are a put at the last step, a changed setting, and a put immediately after the two costliest
rewinds: by one step, and to just before the middle of the run.

    tools/bench.py playground
    tools/bench.py playground --rounds 10 --json
"""

import base64
import statistics
from itertools import product

from harness.measurement import Rounds
from harness.output import show_rows
from msgspec import Struct, json

from benchmarks.browser.session import IDLE, browser_page, running_playground
from zdynamo.playground.runs import ACTIONS_MAX, KEYS_MAX, NAMES, TEXT_MAX, TIME_MS_MAX, Action, Run, Setup

SETTLE_MS = 300  # Chromium continues to work for a moment after it has loaded a page.
CLICKS = ("put", "back, put", "middle, put", "setting")
# Resolve with the milliseconds from the click until the frame after the page has changed.
CLICK = """click => new Promise((resolve, reject) => {
  const main = document.querySelector("main"), error = document.querySelector("#error");
  const steps = [...document.querySelectorAll("#steps li")];
  const timeOf = step => Number(step.firstChild.textContent.replace(/[^0-9]/g, ""));
  steps.at(-1).click();
  if (click === "back, put") document.querySelector("#back").click();
  if (click === "middle, put") steps.findLast(step => timeOf(step) < timeOf(steps.at(-1)) / 2 - 5).click();
  document.querySelector("#request-form [name=key]").value = "key-0";
  requestAnimationFrame(() => setTimeout(() => {
    const began = performance.now();
    document.querySelector(click === "setting" ? "[value=hinted_handoff]" : "button[value=put]").click();
    new MutationObserver(() => error.hidden
      ? requestAnimationFrame(() => setTimeout(() => resolve(performance.now() - began))) : reject(error.textContent),
    ).observe(main, { attributes: true });
  }));
})"""


class Options(Struct):
    rounds: Rounds = 5


class Row(Struct):
    click: str
    nodes: int
    n: int
    bucket: str
    virtual_ms: int
    median_ms: float
    max_ms: float


def longest_run(setup: Setup) -> Run:
    """Return a run that has room for one more request."""
    end_ms = TIME_MS_MAX - 100
    gap_ms = end_ms // ACTIONS_MAX // 5 * 5
    actions = [
        Action(
            at * gap_ms, "get" if at % 4 == 3 else "put", "b" if at % 2 else "a", f"key-{at % KEYS_MAX}", "v" * TEXT_MAX
        )
        for at in range(ACTIONS_MAX - 1)
    ]
    actions[10], actions[20] = Action(10 * gap_ms, "kill", "c"), Action(20 * gap_ms, "restart", "c")
    return Run(setup, tuple(actions), end_ms)


def run(options: Options) -> list[Row]:
    rows, most = [], len(NAMES)
    setups = [Setup(nodes=nodes) for nodes in range(3, most + 1)]
    setups += [Setup(nodes=most, n=most), Setup(nodes=most, bucket="linearizable")]
    with running_playground() as url, browser_page(1280, 800) as page:
        for each, click in [(Run(), "put"), *product(map(longest_run, setups), CLICKS)]:
            times_ms = []
            for _ in range(options.rounds):
                page.goto("about:blank")
                page.goto(f"{url}#run={base64.urlsafe_b64encode(json.encode(each)).decode()}")
                page.wait_for_selector(IDLE)
                page.wait_for_timeout(SETTLE_MS)
                times_ms.append(page.evaluate(CLICK, click))
            figures = round(statistics.median(times_ms)), round(max(times_ms))
            rows.append(Row(click, each.setup.nodes, each.setup.n, each.setup.bucket, each.end_ms, *figures))
    return rows


def show(rows: list[Row]) -> None:
    show_rows(("CLICK", "NODES", "N", "BUCKET", "VIRTUAL MS", "MEDIAN MS", "MAX MS"), rows)
