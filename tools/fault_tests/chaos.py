"""Inject faults into a real cluster under load and check its guarantees.

Starts node processes in a temporary directory. While several threads put, get and delete keys, the tool injects the
process, network, disk and clock faults of a plan. It then clears all faults, waits for the replicas to converge and
reads every key. Exits with 1 if a guarantee is violated, and with 2 if the plan or history is invalid. A run that
fails or is interrupted keeps its history and the nodes' logs, and prints their directory.

    tools/chaos.py                          20 kills of three nodes with RocksDB, about three minutes
    tools/chaos.py --plan all               another plan: a name from --list, or a file
    tools/chaos.py --plan resize --rounds 1 three nodes join, and three leave; also --rate
    tools/chaos.py --plan watch-and-types      watches, counters, sets and maps, with kills, a join and a leave
    tools/chaos.py --plan sequential        100,000 writes; every get must return the last one
    tools/chaos.py --plan release           a rolling upgrade, then all features for 20 minutes; requires root
    tools/chaos.py --plan power-cuts        all nodes lose their unsynced writes; requires root
    tools/chaos.py --plan bank              transactions on five nodes, which keep the total; requires root
    tools/chaos.py --plan outages           drop packets for up to 100 s at a time; requires root
    tools/chaos.py --list
    tools/chaos.py --kills 3 --seed 7 --json
    tools/chaos.py --nodes 5 --history history.jsonl
    tools/chaos.py --check history.jsonl    check the history of an earlier run
    tools/chaos.py --plan all --linearizable     add the linearizable workload to a plan
    tools/chaos.py --plan halves --linearizable eventual    test the checker; this run must fail

The linearizable workload uses compare-and-set, counters and locks in an additional bucket. A plan's [linearizable]
table also enables the workload. With "eventual", the workload only puts and gets, in an eventually consistent bucket.

With link faults, each node runs in its own network namespace, and nftables drops packets between them. That requires
root, nft and ip. Otherwise, and with --network relay, connections pass through a TCP relay, which hides TCP's backoff.

With --storage memory, a killed node loses its data. Until the node recovers, only the other replicas have that data.

In the report, latencies include retries, and "around" a fault means within 0.5 s of its start. An outage of all workers
is a period without a successful call. An outage of one worker lasts from the start of a call to its next success.
Convergence is first measured without reads, from hint counts, Merkle trees and `explain`. After the plan's
`converge_s`, every key is read from all owners, which repairs any remaining differences.

Plans with an upgrade, watches, drops, groups or convergent types count operations by kind. An operation is "verified"
if its key was finally read and passed every check, and "restored" if it ended before the last backup began and its key
also passed in the restored cluster. Resource use is judged only after a soak of at least ten minutes.

Further fault tests, each with its own --help: tools/chaos.py sets, detection and flood.
"""

import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from threading import Event
from typing import IO, Annotated, Literal

from harness.background import background_thread
from harness.cluster import run_folder
from harness.hosts import why_unavailable
from harness.io_errors import forbid_io_errors
from harness.output import Progress
from harness.runner import Seed, exit_with_list, random_seed, replay_command
from msgspec import Struct, field

from fault_tests.experiment import plan as plans
from fault_tests.experiment.evidence import keep_evidence
from fault_tests.experiment.history import FaultRecord, Line, Recorder, check_complete, read
from fault_tests.experiment.plan import LinearizablePlan, Network, Plan, PlanError
from fault_tests.experiment.run import run_plan
from fault_tests.experiment.verdict import Verdict, judge, show
from fault_tests.faults.mounts import may_mount, reexec_in_mount_namespace
from fault_tests.faults.power import why_no_power_cuts
from fault_tests.verdicts.linearizable_verdict import operations_in
from fault_tests.workloads.balanced_workers import why_no_balancer
from zdynamo.cli.console import note, progress_bar
from zdynamo.protocol.cluster import Consistency
from zdynamo.simulation.checks.linearizability import write_history

__all__ = ["Options", "run", "show"]

LOG_SECONDS = 30.0


class Options(Struct):
    plan: Annotated[str, "name or file of the plan to run"] = "kills"
    list: Annotated[bool, "list the bundled plans"] = False
    check: Annotated[Path | None, "only check the history of an earlier run"] = None
    steps: Annotated[int | None, "number of steps to run", {"flags": ["--steps", "--kills", "--rounds"]}] = None
    seconds: Annotated[float | None, "start no new step after N seconds; a soak ends then instead"] = None
    nodes: Annotated[int | None, "number of nodes"] = None
    storage: Annotated[Literal["rocksdb", "memory"] | None, "storage engine"] = None
    network: Annotated[Network | None, "how to inject link faults (default: namespaces, if possible)"] = None
    workers: Annotated[int | None, "number of load threads"] = None
    rate: Annotated[float | None, "total operations per second"] = None
    linearizable: Annotated[
        Consistency | None,
        "add the linearizable workload, in this type of bucket",
        {"nargs": "?", "const": "linearizable"},
    ] = None
    seed: Seed = field(default_factory=random_seed)
    history: Annotated[Path | None, "write the history to this file as JSON Lines"] = None
    export: Annotated[Path | None, "write the linearizable operations to this file, for another checker"] = None
    keep: Annotated[Path | None, "keep data and logs in this new directory (only logs with full-disk faults)"] = None


def load_plan(options: Options) -> tuple[str, Plan]:
    """Read the plan and apply the options to it. Return its name and the plan. Raises: PlanError."""
    path = plans.find(options.plan)
    plan = plans.load(path)
    plan.steps = options.steps or plan.steps
    plan.seconds = options.seconds or plan.seconds
    plan.nodes = options.nodes or plan.nodes
    plan.network = options.network or plan.network
    plan.load.workers = options.workers or plan.load.workers
    plan.load.rate = options.rate or plan.load.rate
    if plan.sequential and (options.steps or options.seconds):
        plan.sequential.writes = 1  # The flags determine the length of the run.
    if plan.sequential and plan.has_balancer:
        reason = "the relay cannot confine a node's gateway" if plan.network == "relay" else why_no_balancer()
        if reason:
            note(f"calls through the load balancer will be SKIPPED: {reason}")
            plan.sequential.balanced_workers = 0
    if options.storage:
        plan.memory = options.storage == "memory"
    if options.linearizable:
        plan.linearizable = plan.linearizable or LinearizablePlan()
        if options.linearizable == "eventual":
            plan.linearizable.use_eventual_bucket()
    return path.stem, plans.validated_copy(plan)


def run(options: Options) -> Verdict:
    if options.list:
        rows = [(path.stem, plans.load(path).about) for path in plans.all_files()]
        exit_with_list(options, ["PLAN", "DESCRIPTION"], rows)
    if options.export:
        _open_output("--export", options.export, "ab").close()  # Fail before the run.
    return _judge_history(read(options.check), options) if options.check else _run_experiment(options)


def _judge_history(lines: list[Line], options: Options) -> Verdict:
    if options.export:
        write_history(options.export, operations_in(lines))
    check_complete(lines)
    return judge(lines)


def _run_experiment(options: Options) -> Verdict:
    """Run the fault plan and judge its history. Unless the run passes, keep the history and the logs."""
    name, plan = load_plan(options)
    _check_environment(plan, options)
    note(f"to repeat this run: {replay_command('tools/chaos.py', options, omit=('history', 'export', 'keep'))}")
    with run_folder("chaos", options.keep) as folder, ExitStack() as on_failure, ExitStack() as stack:
        file = stack.enter_context(_open_output("--history", options.history, "wb")) if options.history else None
        recorder = Recorder(file)
        on_failure.callback(keep_evidence, recorder.lines, folder, is_temporary=options.keep is None)
        with forbid_io_errors(folder), progress_bar(name, plan.steps) as bar, _logging(bar, recorder) as progress:
            run_plan(plan, name, options.seed, folder, recorder, progress)
        verdict = _judge_history(recorder.lines, options)
        if verdict.holds:
            on_failure.pop_all()
    return verdict


def _check_environment(plan: Plan, options: Options) -> None:
    """Enter a mount namespace if the plan needs one, and report what this process cannot do. Raises: PlanError."""
    if plan.needs("machines") and (reason := why_no_power_cuts()):
        raise PlanError(f"faults.power-cut: {reason}")
    if (plan.needs("mounts") or plan.needs("machines")) and not may_mount():
        reexec_in_mount_namespace()
        if plan.needs("machines"):
            raise PlanError("faults.power-cut: a mount namespace cannot be created; run the tool as root")
        note("full-disk faults will be SKIPPED: mounting requires root or unprivileged user namespaces")
    if plan.wants_hosts and (reason := why_unavailable()):
        if options.network or plan.requires_hosts:
            raise PlanError(f"{'--network namespaces' if options.network else 'the plan drops packets'}: {reason}")
        note(f"{reason}, so link faults use a TCP relay, which hides TCP's backoff")


@contextmanager
def _logging(progress: Progress, recorder: Recorder) -> Iterator[Progress]:
    """Yield a wrapper of `progress`. Without a terminal for the progress bar, print the progress periodically."""
    latest: dict[str, object] = {}

    def update(**fields: object) -> None:
        latest.update(fields)
        progress(**fields)

    def log(stop: Event) -> None:
        while not stop.wait(LOG_SECONDS) and not sys.stderr.isatty():
            faults = sum(isinstance(line, FaultRecord) for line in recorder.lines)
            counts = f"{len(recorder.lines):,} history lines, {faults} faults"
            note(f"{recorder.now_ms() / 1000:.0f} s: {counts}; now: {latest.get('description')}")

    with background_thread(log):
        yield update


def _open_output(flag: str, path: Path, mode: str) -> IO[bytes]:
    """Open the file of a flag for writing. Raises: PlanError."""
    try:
        return path.open(mode)
    except OSError as error:
        raise PlanError(f"{flag}: {path} cannot be written: {error.strerror}") from None
