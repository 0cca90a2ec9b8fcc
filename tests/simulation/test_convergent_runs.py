"""Convergent runs exercise watches and typed buckets, and their checks detect what the guarantees do not cover."""

from collections import Counter
from random import Random

import pytest

from zdynamo.client.api.validation import make_put
from zdynamo.client.values import encode_value
from zdynamo.simulation.convergent.run import CAUGHT_UP_MS, ConvergentRun
from zdynamo.simulation.convergent.workload import PLAIN_BUCKETS, PLAIN_KEYS
from zdynamo.simulation.faults.schedule import ActiveFault, FaultSchedule
from zdynamo.simulation.run_base import SHORT_KINDS
from zdynamo.simulation.runs import RunPlan, run, story
from zdynamo.simulation.scripts import until_answered

VERIFIED = {
    *(f"{kind} writes verified as {state}" for kind in ("counter", "set", "map") for state in ("present", "removed")),
    *(f"{state} consumers" for state in ("stalled", "partitioned", "resumed")),
    "set writes verified as expired",
    "watched values compared",
    "emptied keys reaped",
    "deletions reported after reaping",
}


def plan(seed: int, *faults: str) -> RunPlan:
    return RunPlan(seed=seed, nodes=3, faults=faults, seconds=12, kind="convergent")


@pytest.mark.slow
def test_runs_pass_and_every_check_has_something_to_verify() -> None:
    reached: Counter[str] = Counter()

    for seed in range(1, 20):  # A few are enough.
        result = run(RunPlan(seed=seed, faults=tuple(SHORT_KINDS), kind="convergent"))
        assert result.violations == []
        reached += result.coverage
        if reached.keys() >= VERIFIED:
            break

    assert reached.keys() >= VERIFIED


def _roll_back_undetected(faults: FaultSchedule) -> ActiveFault:
    """Revert all machines to snapshots that were taken since their last start, which no node can detect."""
    simulation = faults.simulation
    snapshots = {name: disk.copy(snapshot=True) for name, disk in simulation.disks.items()}

    def end() -> None:
        for name, snapshot in snapshots.items():
            simulation.kill(name)
            simulation.disks[name] = snapshot
        faults.revive()

    return ActiveFault("all nodes", 1_000, end)


@pytest.mark.slow
def test_the_loss_of_every_replica_is_a_violation() -> None:
    def violated(seed: int) -> set[str]:
        broken = ConvergentRun(plan(seed))
        kinds = {"rollback": _roll_back_undetected}
        broken.faults = FaultSchedule(broken.simulation, Random(seed), kinds, losses=1, lanes=1)
        return {violation.promise for violation in broken.result().violations}

    assert any("no-lost-update" in violated(seed) for seed in range(1, 10))


@pytest.mark.slow
def test_a_watch_that_misses_a_change_is_a_violation() -> None:
    broken = ConvergentRun(plan(1))
    assert broken.form() and broken.work()
    broken.simulation.run(CAUGHT_UP_MS)  # A resync that is still due would find the changes.

    for node in broken.simulation.nodes.values():
        node.node.replica.observer = None  # The subscriptions receive no more changes.
    for watch in (each.history for each in broken.consumers if each.history.bucket in PLAIN_BUCKETS):
        for key in filter(watch.matches, PLAIN_KEYS):  # The random workload may write no watched key.
            broken._scripts.start(until_answered(make_put(key, encode_value("missed"), watch.bucket)), broken._driver)

    assert not broken.work_again()
    assert {violation.promise for violation in broken.violations} == {"watch-converges"}


@pytest.mark.slow
def test_the_trace_of_a_key_shows_updates_records_and_faults() -> None:
    lines = story(plan(1, "kill"), ("counters", b"a/hot"))

    assert any("> [write i0=" in line for line in lines)
    assert any("stores slot " in line for line in lines)
    assert any("! kill begins" in line for line in lines)
