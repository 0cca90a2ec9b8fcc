"""Measures the shop's figures for the lab's page. As a program, verifies each claimed effect with ten seeds."""

import re
import sys
from collections.abc import Callable
from functools import cache
from operator import gt, lt
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple

from lab import starter
from runner import run_check
from shop import COLUMNS, Shop, format_row

ROOT = Path(__file__).parents[3]
PAGE = ROOT / "docs" / "lab" / "index.md"
DESIGNS = ROOT / "tests" / "lab" / "designs"
CHALLENGES = {"challenge 1": "anti_entropy", "challenge 2": "always_available"}
RESULT = re.compile(r"(<summary>Result of ([\w ]+)</summary>\n\n```text\n).*?(?=^```$)", re.DOTALL | re.MULTILINE)
SEEDS = 10


def vanishes(after: int, before: int) -> bool:
    return after == 0 < before


class Effect(NamedTuple):
    """What the page claims about one stage of the node, which is a step or a challenge."""

    scenario: str
    stages: list[str]  # The rows of the table: any earlier stage, and then this one.
    claims: dict[str, Callable[..., bool]]  # By column. Each receives this stage's figure, and then the earlier one.


EFFECTS = {
    "step 2": Effect("healthy", ["step 2"], {"Refused": lambda count: count == 0, "Lost": lambda n: 80 < n < 120}),
    "step 3": Effect("crash", ["step 2", "step 3"], {"Refused": lt}),
    "step 4": Effect("crash", ["step 3", "step 4"], {"Refused": lt}),
    "step 5": Effect(
        "crash", ["step 4", "step 5"], {"Refused": lambda after, before: 0 < after < before / 2, "Lost": gt}
    ),
    "step 6": Effect("healthy", ["step 5", "step 6"], {"Lost": vanishes, "Stale": vanishes}),
    "step 7": Effect(
        "partition", ["step 6", "step 7"], {"Missing copies": vanishes, "Refused": lambda after, _: after > 0}
    ),
    "challenge 1": Effect("restarts", ["step 7", "challenge 1"], {"Lost": vanishes}),
    "challenge 2": Effect(
        "partition", ["step 7", "challenge 2"], {"Refused": vanishes, "Stale": gt, "Lost": lambda after, _: after == 0}
    ),
}


def design_source(name: str) -> str:
    """Return the solution and a design's overrides as one module."""
    overrides = (DESIGNS / f"{name}.py").read_text(encoding="utf-8")
    return starter(solved=7) + re.sub(r"(from|import) solution.*|solution\.", "", overrides)


@cache
def measure(stage: str, scenario: str, seed: int) -> Shop:
    source = design_source(CHALLENGES[stage]) if stage in CHALLENGES else starter(int(stage.removeprefix("step ")))
    shop = Shop(scenario)
    with TemporaryDirectory() as folder:
        path = Path(folder, "mine.py")
        path.write_text(source, encoding="utf-8")
        if report := run_check(str(path), shop.run, seed):
            raise RuntimeError(f"the shop failed after {stage}, with seed {seed}:\n{report}")
    return shop


def table(effect: Effect, seed: int = 0) -> str:
    rows = [format_row(f"after {stage}", measure(stage, effect.scenario, seed).figures()) for stage in effect.stages]
    return "\n".join([format_row(effect.scenario, COLUMNS), *rows, ""])


def false_claims(effect: Effect, seed: int) -> list[str]:
    rows = [measure(stage, effect.scenario, seed).figures() for stage in reversed(effect.stages)]
    return [
        f"{column} contradicts the page, with seed {seed}:\n{table(effect, seed)}"
        for column, holds in effect.claims.items()
        if not holds(*(row[COLUMNS.index(column)] for row in rows))
    ]


def with_figures(page: str) -> str:
    """Fill each folded result with the figures of the stage that its summary names."""
    return RESULT.sub(lambda match: match[1] + table(EFFECTS[match[2]]), page)


if __name__ == "__main__":
    text = PAGE.read_text(encoding="utf-8")
    if with_figures(text) != text:
        sys.exit(f"the figures in {PAGE} are outdated: run `make learn`")
    for seed in range(SEEDS):
        if failures := [failure for effect in EFFECTS.values() for failure in false_claims(effect, seed)]:
            sys.exit("\n".join(failures))
        print(f"seed {seed}: every effect holds", flush=True)
        measure.cache_clear()
