#!/usr/bin/env python3
"""Run mutation tests: break one rule at a time and report which test catches the change.

Each mutation in mutations.toml is applied to a copy of the source tree, and its tests run until one fails. "SURVIVED"
means that all tests passed, so a test is missing. "does not apply" means that the mutation's text does not occur
exactly once in its file, so mutations.toml is out of date.

    tools/mutate.py                      all mutations, two at a time
    tools/mutate.py hint pw              mutations whose name contains one of these words
    tools/mutate.py --list               each mutation's name, guarantee and rule
    tools/mutate.py --jobs 4 --json

Exits with 0 if all mutations were caught, 1 if one survived, and 2 if one does not apply or could not be run.
"""

import argparse
import os
import re
import shutil
import subprocess
import sys
import tempfile
import time
import tomllib
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor, as_completed
from contextlib import contextmanager
from pathlib import Path
from typing import Literal

import msgspec
from harness.progress import ProgressBar

from zdynamo.console import note, show_json, show_table
from zdynamo.system.processes import end_as_interrupted

ROOT = Path(__file__).parent.parent
LIST = Path(__file__).parent / "mutations.toml"
COPIED = ("zdynamo", "tests", "tools", "docs", "configs", "pyproject.toml", "README.md", "ARCHITECTURE.md")
TEST_S = 60  # Timeout per test, because a mutation may cause a hang.
RUN_S = 600  # Timeout for all tests of a mutation. Exceeding it is inconclusive.
JOBS = 2
SHOWN = 100  # Maximum length of a test name in the table. JSON output is not truncated.
FAILED = re.compile(r"^(?:FAILED|ERROR) (.+?)(?: - (.*))?$", re.MULTILINE)
SUITE = "tests without a mutation"

Outcome = Literal["caught", "SURVIVED", "does not apply", "could not be run"]


class Mutation(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A rule and the text replacement that breaks it."""

    name: str
    rule: str  # one sentence
    promise: str  # The guarantee that depends on the rule.
    file: str
    old: str
    new: str
    tests: tuple[str, ...]  # arguments for pytest

    def applied(self, root: Path) -> str | None:
        """Return the mutated text of the file, or None unless `old` occurs exactly once."""
        path = root / self.file
        text = path.read_text() if path.is_file() else ""
        return text.replace(self.old, self.new) if text.count(self.old) == 1 else None


class Result(msgspec.Struct):
    """The outcome of testing one mutation."""

    name: str
    promise: str
    outcome: Outcome
    by: str = ""  # The failing test, or an explanation of any other outcome.
    seconds: float = 0.0


def load() -> list[Mutation]:
    """Read all mutations from mutations.toml."""
    listed = tomllib.loads(LIST.read_text())["mutation"]
    return msgspec.convert(listed, list[Mutation])


def check(mutation: Mutation, tree: Path) -> Result:
    """Apply the mutation in `tree`, run its tests and restore the file."""
    result = Result(mutation.name, mutation.promise, "does not apply", f"not exactly once in {mutation.file}")
    mutated = mutation.applied(tree)
    if mutated is None:
        return result
    path, began = tree / mutation.file, time.monotonic()
    original = path.read_text()
    path.write_text(mutated)
    try:
        result.outcome, result.by = run(mutation.tests, tree)
    finally:
        path.write_text(original)
    result.seconds = time.monotonic() - began
    return result


def run(tests: Iterable[str], tree: Path) -> tuple[Outcome, str]:
    """Run the tests in `tree` until one fails. Return the outcome and the failing test or an explanation."""
    command = [sys.executable, "-m", "pytest", "-x", "-q", "--tb=no", "-p", "no:cacheprovider", f"--timeout={TEST_S}"]
    environment = {**os.environ, "PYTHONPATH": str(tree), "PYTHONDONTWRITEBYTECODE": "1", "COLUMNS": "1000"}
    try:
        done = subprocess.run(
            [*command, *tests], cwd=tree, env=environment, capture_output=True, text=True, timeout=RUN_S, check=False
        )
    except subprocess.TimeoutExpired:
        return "could not be run", f"not done in {RUN_S} s"
    if done.returncode == 0:
        return "SURVIVED", f"passed: {', '.join(tests)}"
    failed = FAILED.search(done.stdout)
    if done.returncode != 1 or failed is None or "::" not in failed[1]:
        said = (done.stdout + done.stderr).strip().splitlines() or [f"pytest ended with {done.returncode}"]
        return "could not be run", said[-1]
    return "caught", failed[1]


@contextmanager
def copies(count: int) -> Iterator[list[Path]]:
    """Yield `count` temporary copies of the source tree."""
    with tempfile.TemporaryDirectory(prefix="zdynamo-mutate-") as folder:
        trees = [Path(folder) / str(number) for number in range(count)]
        for tree in trees:
            tree.mkdir()
            for name in COPIED:
                source = ROOT / name
                if source.is_dir():
                    shutil.copytree(source, tree / name, ignore=shutil.ignore_patterns("__pycache__"))
                else:
                    shutil.copy(source, tree / name)
        yield trees


def run_all(mutations: list[Mutation], jobs: int, seen: Callable[[Result], None]) -> list[Result]:
    """Check mutations concurrently, calling `seen` as each completes. Return the results in input order."""
    with copies(jobs) as trees, ThreadPoolExecutor(jobs) as pool:
        free = list(trees)

        def one(mutation: Mutation) -> Result:
            tree = free.pop()  # There is one tree per thread.
            try:
                return check(mutation, tree)
            finally:
                free.append(tree)

        started = {pool.submit(one, mutation): mutation.name for mutation in mutations}
        results: dict[str, Result] = {}
        for done in as_completed(started):
            results[started[done]] = done.result()
            seen(done.result())
    return [results[mutation.name] for mutation in mutations]


def sound(mutations: list[Mutation]) -> Result:
    """Run the tests on unmodified code, so that later failures are meaningful. The outcome is "caught" if all pass."""
    tests = sorted({test for mutation in mutations for test in mutation.tests})
    with copies(1) as (tree,):
        began = time.monotonic()
        outcome, by = run(tests, tree)
        result = Result(SUITE, "", "caught", seconds=time.monotonic() - began)
        if outcome != "SURVIVED":
            result.outcome, result.by = "could not be run", by
        return result


def chosen(words: list[str]) -> list[Mutation]:
    return [each for each in load() if not words or any(word in each.name for word in words)]


def judge(given: argparse.Namespace, mutations: list[Mutation]) -> list[Result]:
    """Run the unmodified tests unless --no-check is set, then check the mutations, showing progress."""
    with ProgressBar(len(mutations)) as progress:
        if not given.no_check:
            progress.say("the tests as they are")
            whole = sound(mutations)
            if whole.outcome != "caught":
                return [whole]

        def seen(result: Result) -> None:
            progress.say(result.name)
            progress.step()
            if result.outcome != "caught":
                note(f"{result.name}: {result.outcome}: {result.by}")

        return run_all(mutations, given.jobs, seen)


def short(by: str) -> str:
    """Strip the file and parameters from a test ID and truncate it to SHOWN characters."""
    return by.rpartition("::")[2].partition("[")[0][:SHOWN]


def positive(text: str) -> int:
    """Parse a positive integer. Raises: ArgumentTypeError."""
    if not text.isdecimal() or not int(text):
        raise argparse.ArgumentTypeError(f"{text} is not a number of 1 or more")
    return int(text)


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("words", nargs="*", metavar="WORD", help="run only mutations whose name contains a WORD")
    parser.add_argument("--jobs", type=positive, default=JOBS, metavar="N", help="parallel jobs (default %(default)s)")
    parser.add_argument("--no-check", action="store_true", help="do not run the tests without a mutation first")
    parser.add_argument("--list", action="store_true", help="show the rules and run nothing")
    parser.add_argument("--json", action="store_true", help="print the results as JSON")
    return parser.parse_args()


def main() -> int:
    end_as_interrupted()  # Ensures that the temporary copies are removed.
    given = arguments()
    mutations = chosen(given.words)
    if not mutations:
        note(f"no mutation is named like that: there are {', '.join(each.name for each in load())}")
        return 2
    if given.list:
        show_table(["MUTATION", "PROMISE", "RULE"], [(each.name, each.promise, each.rule) for each in mutations])
        return 0
    results = judge(given, mutations)
    if given.json:
        show_json(msgspec.to_builtins(results))
    else:
        rows = [(each.name, each.promise, each.outcome, f"{each.seconds:.1f}", short(each.by)) for each in results]
        show_table(["MUTATION", "PROMISE", "OUTCOME", "SECONDS", "BY"], rows, right=["SECONDS"])
    outcomes = {each.outcome for each in results}
    return 2 if outcomes & {"does not apply", "could not be run"} else 1 if "SURVIVED" in outcomes else 0


if __name__ == "__main__":
    sys.exit(main())
