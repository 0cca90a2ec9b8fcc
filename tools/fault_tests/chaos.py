"""Inject faults into a real cluster under load and check its guarantees.

Starts node processes in a temporary directory. While several threads put, get and delete keys, the tool injects the
process, network, disk and clock faults of a plan. It then clears all faults, waits for the replicas to converge and
reads every key. Exits with 1 if a guarantee is violated, for example if an acknowledged write is lost.

    tools/chaos.py                          20 kills of three nodes with RocksDB, about three minutes
    tools/chaos.py --plan all               another plan: a name from --list, or a file
    tools/chaos.py --plan resize --rounds 1 three nodes join, and three leave; also --rate
    tools/chaos.py --list
    tools/chaos.py --kills 3 --seed 7 --json
    tools/chaos.py --nodes 5 --history history.jsonl
    tools/chaos.py --check history.jsonl    the verdict on an earlier run

With --storage memory, a killed node loses its data. Until the node recovers, only the other replicas have that data.
"""

import argparse
import random
from contextlib import ExitStack
from pathlib import Path
from typing import IO

from harness.progress import ProgressBar
from harness.verdict import conclude, run_folder

from fault_tests.experiment import plan as plans
from fault_tests.experiment.history import HistoryDamaged, Recorder, check_whole, read
from fault_tests.experiment.plan import Plan, PlanError
from fault_tests.experiment.run import run
from fault_tests.experiment.verdict import Verdict, judge, show
from fault_tests.faults.tmpfs import may_mount, start_again_to_mount
from zdynamo.console import note, show_table

DEFAULT_PLAN = "kills"


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--plan", default=DEFAULT_PLAN, metavar="NAME|FILE", help="plan to run (default %(default)s)")
    parser.add_argument("--list", action="store_true", help="list the bundled plans")
    parser.add_argument("--check", type=Path, metavar="FILE", help="only check the history of an earlier run")
    parser.add_argument(
        "--kills", "--rounds", "--steps", type=int, dest="steps", metavar="K", help="number of steps to run"
    )
    parser.add_argument("--seconds", type=float, metavar="S", help="start no new step after S seconds")
    parser.add_argument("--nodes", type=int, metavar="N", help="number of nodes")
    parser.add_argument("--storage", choices=("rocksdb", "memory"), help="storage engine")
    parser.add_argument("--seed", type=int, metavar="N", help="seed for faults and load; default: random")
    parser.add_argument("--workers", type=int, metavar="N", help="number of load threads")
    parser.add_argument("--rate", type=float, metavar="N", help="total operations per second")
    parser.add_argument("--history", type=Path, metavar="FILE", help="write the history to FILE as JSON Lines")
    parser.add_argument(
        "--keep",
        type=Path,
        metavar="DIR",
        help="run in this new directory and keep data and logs (only logs with full-disk faults)",
    )
    parser.add_argument("--json", action="store_true", help="print the verdict as JSON")
    return parser.parse_args()


def planned(given: argparse.Namespace) -> tuple[str, Plan]:
    """Read the plan and apply the flags to it. Raises: PlanError."""
    for name in ("steps", "seconds", "nodes", "workers", "rate"):
        if (number := getattr(given, name)) is not None and not number > 0:
            raise PlanError(f"--{name} is {number}: use more than 0")
    path = plans.find(given.plan)
    plan = plans.load(path)
    for name in ("steps", "seconds", "nodes"):
        if getattr(given, name) is not None:
            setattr(plan, name, getattr(given, name))
    for name in ("workers", "rate"):
        if getattr(given, name) is not None:
            setattr(plan.load, name, getattr(given, name))
    if given.storage:
        plan.memory = given.storage == "memory"
    return path.stem, plans.checked(plan)


def again(given: argparse.Namespace, seed: int) -> str:
    """Return the command line that repeats this run."""
    flags = {name: getattr(given, name) for name in ("plan", "steps", "seconds", "nodes", "storage", "workers", "rate")}
    told = " ".join(f"--{name} {value}" for name, value in flags.items() if value is not None)
    return f"tools/chaos.py {told} --seed {seed}"


def attempt(given: argparse.Namespace) -> Verdict:
    """Run the plan, or read an earlier history, and judge it. Raises: ZdynamoError if there is no verdict."""
    if given.check:
        lines = read(given.check)
        check_whole(lines)
        return judge(lines)
    name, plan = planned(given)
    if any(kind.needs == "mounts" for kind in plan.kinds()) and not may_mount():
        start_again_to_mount()
        note("FULL DISKS ARE SKIPPED: neither root nor unprivileged user namespaces, so nothing can be mounted")
    seed = random.randrange(10**6) if given.seed is None else given.seed
    note(f"again with: {again(given, seed)}")
    with ExitStack() as stack:
        folder = stack.enter_context(run_folder("chaos", given.keep))
        history = stack.enter_context(_opened(given.history)) if given.history else None
        progress = stack.enter_context(ProgressBar(plan.steps))
        recorder = Recorder(history)
        run(plan, name, seed, folder, recorder, progress)
    check_whole(recorder.lines)
    return judge(recorder.lines)


def _opened(path: Path) -> IO[bytes]:
    """Open the file for the history. Raises: PlanError."""
    try:
        return path.open("wb")
    except OSError as error:
        raise PlanError(f"--history: {path} cannot be written: {error.strerror}") from None


def main() -> int:
    given = arguments()
    if given.list:
        show_table(["PLAN", "ABOUT"], [(path.stem, plans.load(path).about) for path in plans.all_files()])
        return 0
    return conclude(lambda: attempt(given), show, as_json=given.json, usage=(PlanError, HistoryDamaged))
