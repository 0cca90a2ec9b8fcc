"""Simulator runs are deterministic, inject bounded faults and report violations."""

import subprocess
import sys
from collections import Counter
from random import Random

import pytest

from zdynamo.core.membership.events import SavedMembership
from zdynamo.protocol.client import ChangeMember
from zdynamo.simulation.checks.client_invariants import check
from zdynamo.simulation.disk import SimulatedStore
from zdynamo.simulation.faults.kinds import KINDS
from zdynamo.simulation.faults.schedule import ActiveFault, FaultSchedule, FaultSkipped
from zdynamo.simulation.faults.snapshots import DETECTED_WITHIN_MS
from zdynamo.simulation.run_base import choose_durability
from zdynamo.simulation.runs import RandomRun, RunPlan, run, story

PRINT_RUN = """
from zdynamo.simulation.checks.client_invariants import check
from zdynamo.simulation.runs import RunPlan, RandomRun, run as result_of
for _ in range(2):
    run = RandomRun(RunPlan(seed=5, nodes=4, seconds=4))
    run.result()
    operations = [(each.request, each.end_ms, each.answer, each.siblings) for each in run.workload.operations]
    linearizable = result_of(RunPlan(seed=5, nodes=4, seconds=8, kind="linearizable"))
    convergent = result_of(RunPlan(seed=5, nodes=3, seconds=8, kind="convergent"))
    print(operations, run.simulation.notes, run.simulation.messages, linearizable, convergent)
"""


def run_workload(plan: RunPlan) -> RandomRun:
    """Return a run after its workload and faults. Skip the settling phase, which takes most of the time."""
    done = RandomRun(plan)
    assert done.form() and done.work(), done.violations
    return done


@pytest.mark.slow
def test_a_seed_is_reproducible_within_and_across_processes() -> None:
    printed = [
        subprocess.run(
            [sys.executable, "-c", PRINT_RUN], env={"PYTHONHASHSEED": seed}, capture_output=True, check=True
        ).stdout.splitlines()
        for seed in ("1", "2")
    ]
    runs = [run for lines in printed for run in lines]

    assert len(runs) == 4 and len(set(runs)) == 1
    assert len(runs[0]) > 1_000


@pytest.mark.slow
def test_two_faults_run_at_a_time_and_all_end() -> None:
    faults = run_workload(RunPlan(seed=3, nodes=5)).faults.log

    begun = [(fault.begin_ms, 1) for fault in faults]
    ended = [(fault.end_ms, -1) for fault in faults]
    going_on, most = 0, 0
    for _, change in sorted(begun + ended):
        going_on += change
        most = max(most, going_on)

    assert (going_on, most) == (0, 2)
    assert all(fault.end_ms > 0 for fault in faults)


@pytest.mark.slow
def test_only_the_selected_fault_kinds_are_injected() -> None:
    result = run(RunPlan(seed=2, nodes=3, faults=("kill", "pause"), seconds=8))

    assert result.violations == []
    assert {fault.name for fault in result.faults} <= {"kill", "pause"}


def test_most_seeds_use_the_default_quorums_and_durability() -> None:
    plans = [RunPlan(seed=seed) for seed in range(1_000)]

    settings = Counter((plan.is_sloppy, choose_durability(plan)) for plan in plans)

    assert 700 <= settings[False, "always"] <= 800
    assert min(settings[sloppy, each] for sloppy in (False, True) for each in ("always", "interval")) >= 50


def _lose_two_disks(faults: FaultSchedule) -> ActiveFault:
    """Lose too many replicas: two nodes accept writes and lose their disks while the third is down."""
    simulation = faults.simulation
    faults.claim("all")
    if len(simulation.nodes) < 3:
        raise FaultSkipped
    *writers, away = sorted(simulation.nodes)
    faults.down.add(away)
    simulation.kill(away)

    def end() -> None:
        for name in writers:
            simulation.kill(name)
            simulation.disks[name] = simulation.make_disk(name)
        for name in (away, *writers):
            faults.up(name)

    return ActiveFault(" and ".join(writers), 3_000, end)


@pytest.mark.slow
def test_losing_too_many_replicas_is_detected() -> None:
    broken = RandomRun(RunPlan(seed=4, nodes=3))
    broken.faults = FaultSchedule(broken.simulation, Random(1), {"two disks": _lose_two_disks}, losses=1)

    result = broken.result()

    assert "no-lost-write" in {each.promise for each in result.violations}


@pytest.mark.slow
def test_a_rolled_back_node_that_is_never_notified_is_detected() -> None:
    run = RandomRun(RunPlan(seed=3, nodes=3, faults=(), seconds=1))
    run.faults.reversions.append(("a", 500))

    assert "regular-reads" in {each.promise for each in run.result().violations}


@pytest.mark.parametrize(("isolated_ms", "violations"), [(0, []), (DETECTED_WITHIN_MS, ["regular-reads"])])
def test_a_node_rolled_back_as_its_leave_ends_must_stop_in_time(isolated_ms: int, violations: list[str]) -> None:
    run = RandomRun(RunPlan(seed=3, nodes=4, faults=()))
    simulation = run.simulation
    assert run.form()
    snapshot = simulation.disks["d"].copy(snapshot=True)
    member = snapshot.kept.node
    simulation.kill("d")
    run.faults.up("d")
    simulation.run_until(lambda: simulation.nodes["a"].node.generation_of(member) > snapshot.kept.generation)
    simulation.request("d", ChangeMember(bytes(16), "", member, "leave"), lambda _: None)
    simulation.tick_ms = 1
    simulation.run_until(lambda: any(member in view.removed for view in simulation.views))
    simulation.pause("d")  # It would otherwise learn of its removal before the reversion.
    simulation.run_until(lambda: all(member in simulation.nodes[name].view.removed for name in "abc"))

    simulation.revert_disk("d", snapshot)
    run.faults.reversions.append(("d", simulation.time_ms))
    simulation.network.isolate("d", "abc")
    simulation.at(simulation.time_ms + isolated_ms, simulation.network.heal)
    node = simulation.start("d", "a")
    simulation.run_until(lambda: bool(node.failed))

    assert "was removed from the cluster" in node.failed
    assert "member.old_copy" not in {event.name for _, _, event in simulation.notes}
    assert [each.promise for each in run._late_detections()] == violations


@pytest.mark.slow
def test_a_node_rolled_back_to_before_its_join_replaces_itself_without_notification() -> None:
    run = RandomRun(RunPlan(seed=3, nodes=3, faults=(), seconds=4))
    simulation = run.simulation

    def put_back() -> None:
        before = simulation.make_disk("c")
        before.kept = SavedMembership(node=simulation.disks["c"].kept.node)
        simulation.kill("c")
        simulation.disks["c"] = before
        run.faults.up("c")

    simulation.at(3_000, put_back)
    violations = run.result().violations

    limit_ms = 3_000 + DETECTED_WITHIN_MS
    events = [event for ms, node, event in simulation.notes if node == "c" and 3_000 <= ms <= limit_ms]
    assert [event.fields["took_over"] for event in events if event.name == "cluster.joined"] == [True]
    assert (simulation.limits.w, violations) == (2, [])


@pytest.mark.slow
def test_a_write_that_no_replica_has_any_more_is_lost() -> None:
    done = RandomRun(RunPlan(seed=3, nodes=3, faults=(), seconds=3))
    done.result()

    for disk in done.simulation.disks.values():
        disk.store = SimulatedStore()

    assert "no-lost-write" in {each.promise for each in check(done.history())}


@pytest.mark.slow
def test_the_trace_of_a_key_shows_operations_versions_and_faults() -> None:
    plan = RunPlan(seed=3, nodes=3, seconds=8)
    done = RandomRun(plan, None)
    assert done.result().violations == []
    put = next(each for each in done.workload.operations if (each.kind, each.outcome) == ("put", "ok"))

    lines = story(plan, put.place)

    assert any("starts put" in line for line in lines)
    assert any("stores" in line and "; clock " in line for line in lines)
    assert any(line.split()[1] == "!" for line in lines)
    assert [int(line.split()[0]) for line in lines] == sorted(int(line.split()[0]) for line in lines)


@pytest.mark.slow
def test_limits_are_reached_in_some_run() -> None:
    wanted = {"requests.overloaded", "hints.refused"}
    reached: set[str] = set()

    for seed in range(24):  # a few are enough
        done = run_workload(RunPlan(seed=seed, nodes=5, faults=("pause", "isolate"), seconds=8))
        for node in done.simulation.nodes.values():
            reached |= {name for name in wanted if node.node.counters[name]}
        if reached == wanted:
            break

    assert reached == wanted


@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS)
def test_every_kind_of_fault_happens(kind: str) -> None:
    done = run_workload(RunPlan(seed=1, nodes=4, faults=(kind,), seconds=2))

    assert {fault.name for fault in done.faults.log} == {kind}


@pytest.mark.slow
def test_most_requests_of_a_run_with_bursts_take_the_shortcuts() -> None:
    runs = [run_workload(RunPlan(seed=seed, nodes=3, seconds=4, faults=())) for seed in (2, 5, 8, 11)]
    coverage = sum((each.coverage for each in runs), Counter())

    assert 2 * coverage["bursts, gets and puts in the plain lane"] > coverage["bursts, gets and puts"]
    assert 2 * coverage["bursts, records stored without decoding"] > coverage["bursts, gets and puts"]
