"""usage:
lab.py FILE                                create the starter, or check it up to its first failing step
lab.py FILE shop                           measure the node in four scenarios
lab.py FILE shop SCENARIO lost | stale     explain one case from healthy, crash, partition or restarts
lab.py FILE PORT start [SEED_PORT]         run a node
lab.py FILE PORT members | get KEY | put KEY VALUE [WRITER:COUNTER ...]

With make: make lab, make shop, or make shop EXPLAIN="healthy lost".
"""

import asyncio
import os
import re
import runpy
import subprocess
import sys
import time
from pathlib import Path

from loader import abort
from process import UsageError, is_port, run_command
from runner import describe, run_check
from shop import COLUMNS, SCENARIOS, Shop, format_row
from steps import STEPS, put_and_get

EXERCISE = re.compile(r'(?P<head>def (?P<name>\w+).*\n(?P<indent> +)"""Step (?P<step>\d)[^"]+"""\n)((?P=indent).*\n)+')
PLACEHOLDERS = {  # Just enough for the earlier steps. Other functions receive `pass`.
    "clockwise": "return sorted(token.member for token in tokens)",
    "preference_list": "return clockwise([Token(position_of(each), each) for each in members], position_of(key))",
    "quorum": "return await asyncio.gather(*calls)",
    "context_of": "return {}",
    "next_dot": "return Dot(writer, counter=round(now() * 1000))  # A timestamp.",
    "merge": "return sorted(versions, key=lambda version: version.dot.counter)[-1:]  # The last write wins.",
    "write_copy": 'await self.call(owner, "store", key, versions)',
}


def starter(solved: int = 0) -> str:
    """Return the solution, with a placeholder in each function of the steps after `solved`."""
    source = Path(__file__).with_name("solution.py").read_text(encoding="utf-8")
    for match in EXERCISE.finditer(source):
        if int(match["step"]) > solved:
            body = PLACEHOLDERS.get(match["name"], "pass")
            source = source.replace(match[0], f"{match['head']}{match['indent']}{body}\n")
    return source


def unwritten(file: str, step: int) -> str:
    """Name the functions of a step that still have their placeholders, or return an empty string."""
    mine = {match[0] for match in EXERCISE.finditer(Path(file).read_text(encoding="utf-8"))}
    names = [match["name"] for match in EXERCISE.finditer(starter()) if match[0] in mine and match["step"] == str(step)]
    return f"Still to write: {', '.join(names)}. See step {step} in docs/lab/index.md.\n\n" if names else ""


def prepare_simulation(file: str) -> None:
    if os.environ.get("PYTHONHASHSEED") != "0":  # Give sets the same order in every run.
        sys.exit(subprocess.call([sys.executable, *sys.argv], env=os.environ | {"PYTHONHASHSEED": "0"}))
    time.sleep = lambda _: abort(file, "time.sleep blocks the whole node: use `await asyncio.sleep`.")


def check_steps(file: str) -> None:
    prepare_simulation(file)
    for number, (title, checks) in enumerate(STEPS.items(), start=1):
        for check in checks:
            if report := run_check(file, check):
                print(f"Step {number}, {title}: FAILED\n\n{unwritten(file, number)}{report.rstrip()}")
                sys.exit(1)
        print(f"Step {number}, {title}: passed", flush=True)
    print('Your node is complete. Continue with "Run your cluster" in docs/lab/index.md.')


def run_shop(file: str, scenario: str) -> Shop:
    shop = Shop(scenario)
    if report := run_check(file, put_and_get) or run_check(file, shop.run):
        print(f"Shop, {scenario}: FAILED\n\n{unwritten(file, step=1) or unwritten(file, step=2) or report}".rstrip())
        sys.exit(1)
    return shop


def main(file: str, arguments: list[str]) -> None:
    match arguments:
        case _ if not file.endswith(".py"):
            raise UsageError
        case ["shop", *_] if not Path(file).exists():
            sys.exit(f"{file} does not exist: create it with `make lab`, and solve steps 1 and 2.")
        case [] if not Path(file).exists():
            Path(file).write_text(starter(), encoding="utf-8")
            print(f"Created {file}. Follow step 1 in docs/lab/index.md, and then run this command again.")
        case []:
            check_steps(file)
        case ["shop"]:
            prepare_simulation(file)
            print(format_row("Scenario", COLUMNS), flush=True)
            for scenario in SCENARIOS:
                print(format_row(scenario, run_shop(file, scenario).figures()), flush=True)
        case ["shop", scenario, "lost" | "stale" as column] if scenario in SCENARIOS:
            prepare_simulation(file)
            shop = run_shop(file, scenario)
            print(shop.explain_lost() if column == "lost" else shop.explain_stale())
        case [port, *command] if command and is_port(port):
            with asyncio.Runner(loop_factory=asyncio.SelectorEventLoop) as runner:  # ZeroMQ needs it on Windows.
                runner.run(run_command(runpy.run_path(file)["Node"], port, command))
        case _:
            raise UsageError


if __name__ == "__main__":
    path, *words = sys.argv[1:] or [""]
    path = os.path.abspath(path)  # Each check runs in another directory.
    try:
        main(path, words)
    except UsageError:
        sys.exit(__doc__)
    except (Exception, KeyboardInterrupt) as error:
        sys.exit(describe(path, error).rstrip())
