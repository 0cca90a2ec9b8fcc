"""Execution of an experiment: start a cluster, apply load, inject faults and record the history."""

import random
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from pathlib import Path

from harness.cluster import wait_until
from harness.output import Progress

from fault_tests.experiment.backups import back_up, begin_anew
from fault_tests.experiment.clients import clients_of
from fault_tests.experiment.convergence import converge
from fault_tests.experiment.history import (
    STRICT,
    CalmSpan,
    FaultRecord,
    Header,
    LeftOver,
    LoadSpan,
    NodeExit,
    OwnerChange,
    Recorder,
    written_keys,
)
from fault_tests.experiment.plan import KINDS, Plan
from fault_tests.experiment.workers import working
from fault_tests.faults.cluster import ChaosCluster
from fault_tests.faults.fault import ActiveFault, Fault, FaultSkipped, Targets
from fault_tests.faults.tmpfs import may_mount
from zdynamo.client import Client
from zdynamo.devtools.local_cluster import ClusterFailed

WHOLE_SECONDS = 60.0  # Timeout for all nodes to see each other alive after the faults.
RECOVERED_SECONDS = 120.0  # Timeout for refilling a lost disk.
CHANGE_SECONDS = 180.0  # Timeout for rebalancing after a join or leave.
LOOK_SECONDS = 0.1  # Polling interval during rebalancing.
APART_SECONDS = 0.3  # Longest delay between the faults of a step.
STATUS_ATTEMPTS = 10
FINAL_DEADLINE_MS = 5_000
STRICT_RULES = {"pr": 2, "pw": 2}


class Experiment:
    """Carries out the steps of a plan on a cluster."""

    def __init__(
        self, plan: Plan, seed: int, folder: Path, cluster: ChaosCluster, recorder: Recorder, progress: Progress
    ) -> None:
        self._plan = plan
        self._folder = folder
        self._chance = random.Random(seed)
        self._cluster = cluster
        self._recorder = recorder
        self._progress = progress
        self._faults = plan.kinds()
        self._active: list[tuple[ActiveFault, FaultRecord]] = []
        self._before: list[FaultRecord] = []  # Faults of the previous step.

    def steps(self) -> None:
        """Run the plan's steps. Raises: ClusterFailed."""
        began = time.monotonic()
        for _ in range(self._plan.steps):
            self._wait(self._plan.calm_s, "calm")
            if self._plan.seconds and time.monotonic() - began > self._plan.seconds:
                break
            self._revive()
            if self._plan.backs_up:
                self._progress(description="backing up")
                back_up(self._cluster, self._folder, self._recorder)
            if self._plan.joining:
                self._join_and_leave()
            else:
                self._strike_and_recover()
            self._progress(advance=1)
        self._wait(self._plan.calm_s, "calm")
        self._revive()

    def finish(self) -> None:
        """Stop all nodes. Record early exits, unclean shutdowns and data left on non-owners."""
        counts = (self._cluster.left_over() for _ in range(STATUS_ATTEMPTS))
        partitions = next((count for count in counts if count is not None), None)
        owned = self._cluster.partitions_owned()
        self._cluster.terminate(*self._cluster.names)
        if self._plan.joining:
            records = 0 if self._plan.memory else self._cluster.records_elsewhere(owned)
            self._recorder.add(LeftOver(partitions=partitions, records=records))
        self._record(self._cluster.exits(), self._before)

    def _join_and_leave(self) -> None:
        """Add nodes, wait for a quiet period, then remove the same number of nodes."""
        cluster, count = self._cluster, self._plan.joining
        began_ms = self._recorder.now_ms()
        self._change("join", [cluster.join_next() for _ in range(count)], began_ms)
        began_ms = self._recorder.now_ms()
        self._wait(self._plan.calm_s, "calm")
        self._recorder.add(CalmSpan(int(began_ms), int(self._recorder.now_ms())))
        self._revive()
        leavers, began_ms = self._chance.sample(cluster.names, count), self._recorder.now_ms()
        for name in leavers:
            cluster.leave(name)
        self._change("leave", leavers, began_ms)
        for name in leavers:
            cluster.let_go(name)

    def _change(self, verb: str, names: Sequence[str], began_ms: float) -> None:
        """Inject faults during a rebalance and wait for the rebalance to complete."""
        cluster, what = self._cluster, f"{' '.join(names)} {verb}"
        self._progress(description=what)
        self._wait_until(cluster.changes_owners, f"{what}: no partition changes hands")
        self._wait(self._plan.middle_s, what)
        self._strike_and_recover()
        self._progress(description=what)
        unfinished = f"{what}: not all own what they should"
        self._wait_until(
            lambda: not cluster.has_leavers() and cluster.owned_by_all() and cluster.left_over() == 0, unfinished
        )
        self._recorder.add(OwnerChange(what=what, at_ms=int(began_ms), ended_ms=int(self._recorder.now_ms())))

    def _wait_until(self, holds: Callable[[], bool], problem: str) -> None:
        """Wait until `holds` returns True, restarting nodes that exit. Raises: ClusterFailed on timeout."""
        give_up = time.monotonic() + CHANGE_SECONDS
        while not holds():
            self._revive()
            if time.monotonic() > give_up:
                raise ClusterFailed(f"{problem} after {CHANGE_SECONDS:.0f} s")
            time.sleep(LOOK_SECONDS)

    def _strike_and_recover(self) -> None:
        """Inject and clear one step's faults, then wait until all nodes see each other alive."""
        try:
            self._strike_all()
            self._detect()
            self._wait(self._plan.fault_s, "; ".join(active.what for active, _ in self._active))
        finally:
            ended = self._end_all()
        self._recover(ended)

    def _strike_all(self) -> None:
        targets = Targets(self._cluster, self._chance, set())
        wanted = min(self._plan.at_once, len(self._faults))
        kinds: list[Fault] = []
        while len(kinds) < wanted:
            free = [fault for fault in self._faults if fault not in kinds]
            kinds += self._chance.choices(free, [fault.weight for fault in free])
        for place, fault in enumerate(kinds):
            if place:
                time.sleep(self._chance.uniform(0, APART_SECONDS))
            self._strike(fault, targets)

    def _strike(self, fault: Fault, targets: Targets) -> None:
        kind = next(name for name, each in KINDS.items() if type(fault) is each)
        at_ms = int(self._recorder.now_ms())
        try:
            active = fault.strike(targets)
        except FaultSkipped as skipped:
            self._recorder.add(FaultRecord(kind=kind, what=kind, at_ms=at_ms, ended_ms=at_ms, skipped=str(skipped)))
            return
        waited = bool(active.down and self._plan.detect_s)
        self._active.append((active, FaultRecord(kind=kind, what=active.what, at_ms=at_ms, waited=waited)))
        self._impair_links()

    def _detect(self) -> None:
        """Wait until the victims are marked down, and record the detection times."""
        waiting = [(active, record) for active, record in self._active if active.down]
        give_up = time.monotonic() + self._plan.detect_s
        while waiting and time.monotonic() < give_up:
            self._progress(description=f"{waiting[0][0].what}, until it is noticed")
            for active, record in list(waiting):
                if self._cluster.call_down(active.down):
                    record.detected_s = round((self._recorder.now_ms() - record.at_ms) / 1000, 3)
                    waiting.remove((active, record))
            time.sleep(0.02)

    def _end_all(self) -> list[FaultRecord]:
        ended = [record for _, record in self._active]
        self._chance.shuffle(self._active)
        while self._active:
            active, record = self._active.pop()
            active.end()
            self._impair_links()
            record.ended_ms = int(self._recorder.now_ms())
        return ended

    def _impair_links(self) -> None:
        self._cluster.impair(link for active, _ in self._active for link in active.links)

    def _recover(self, ended: list[FaultRecord]) -> None:
        self._progress(description="until all see each other")
        began = time.monotonic()
        self._revive(*ended)
        give_up = began + WHOLE_SECONDS
        while not self._cluster.is_whole():
            self._revive(*ended)
            if time.monotonic() > give_up:
                raise ClusterFailed(f"not all nodes see each other {WHOLE_SECONDS:.0f} s after the faults have ended")
            time.sleep(0.05)
        for record in ended:
            record.rejoined_s = round(time.monotonic() - began, 3)
            self._recorder.add(record)
        if self._cluster.lost_disk:
            self._progress(description="until the lost disk is refilled")
            wait_until(self._cluster.has_recovered, RECOVERED_SECONDS)
            self._cluster.lost_disk = False
        self._before = ended

    def _revive(self, *faults: FaultRecord) -> None:
        self._record(self._cluster.revive(), (*self._before, *faults))  # A fault may cause a delayed exit.

    def _record(self, exits: list[str], faults: Sequence[FaultRecord]) -> None:
        for words in exits:
            self._recorder.add(NodeExit(words, int(self._recorder.now_ms()), may_end(words.split()[0], faults)))

    def _wait(self, span: tuple[float, float], what: str) -> None:
        self._progress(description=what)
        time.sleep(self._chance.uniform(*span))


def may_end(name: str, faults: Sequence[FaultRecord]) -> bool:
    """Return True if a disk fault in `faults` explains an exit of the node."""
    return any(KINDS[fault.kind].ends_nodes and name in fault.what.split() for fault in faults)


def run_plan(plan: Plan, name: str, seed: int, folder: Path, recorder: Recorder, progress: Progress) -> None:
    """Run a plan and record its history. Raises: ClusterFailed, RequestError if no verdict is possible."""
    recorder.add(Header(name, seed, plan.nodes, plan.must_converge_s, plan.must_p999_ms, plan.must_p99_times))
    with ExitStack() as stack:
        progress(description="starting")
        cluster = stack.enter_context(cluster_of(plan, seed, folder))
        cluster.start_and_open()
        clients = clients_of(cluster, plan.load.deadline_ms)
        for each in clients:
            stack.callback(each.close)
        with working(plan.load, clients, recorder, seed):
            from_ms = int(recorder.now_ms())
            experiment = Experiment(plan, seed, folder, cluster, recorder, progress)
            experiment.steps()
            recorder.add(LoadSpan(from_ms, int(recorder.now_ms())))
        time.sleep(plan.quiet_s)
        with Client(*cluster.addresses, deadline_ms=FINAL_DEADLINE_MS) as client:
            converge(client, written_keys(recorder.lines), recorder, plan.converge_s, cluster, progress)
        experiment.finish()
    if plan.backs_up:
        progress(description="beginning anew from the last backup")
        begin_anew(folder, plan, written_keys(recorder.lines), recorder)


def cluster_of(plan: Plan, seed: int, folder: Path) -> ChaosCluster:
    """Create a cluster with the relay, clocks and mounts that the plan's faults require."""
    needs = {kind.needs for kind in plan.kinds() if kind.needs}
    return ChaosCluster(
        nodes=plan.nodes,
        clients=plan.load.clients,
        folder=folder,
        seed=seed,
        memory=plan.memory,
        settings=plan.node | {f"buckets.{STRICT}": STRICT_RULES},
        needs=needs if may_mount() else needs - {"mounts"},
        joining=plan.joining * plan.steps,
    )
