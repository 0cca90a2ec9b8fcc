"""Runs make a backup under faults, restore it, and check the restored data."""

from collections import Counter
from functools import partial

import pytest

from zdynamo.admin.checkpointing import Checkpointer
from zdynamo.simulation.runs import RUNS, RunPlan, run

# The omitted kinds start at the newest level.
BACKED_UP_KINDS = [kind for kind in RUNS if kind not in ("sequential", "latency", "accidents")]


@pytest.mark.slow
@pytest.mark.parametrize("kind", BACKED_UP_KINDS)
def test_runs_finalize_an_upgrade_and_restore_a_backup(kind):
    wanted = {"backups during a fault", "drops" if kind == "drops" else "restored writes verified"}
    wanted |= {
        "runs that begin at level 6",
        "runs that begin at level 7",
        "upgrades during a fault",
        "backups of one moment",
    }
    reached = Counter()

    for seed in range(1, 40):  # Usually, a few are enough.
        result = run(RunPlan(seed=seed, nodes=3, faults=("kill", "loss"), seconds=8, kind=kind))
        assert (result.violations, result.coverage["restores"]) == ([], 1)
        reached += result.coverage
        if wanted <= reached.keys():
            break

    assert wanted <= reached.keys()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "seconds", "invariant"),
    [
        ("eventual", 6, "no-lost-write"),
        ("linearizable", 6, "linearizable"),
        ("convergent", 12, "no-lost-update"),
        ("transactions", 12, "truthful-outcomes"),
    ],
)
def test_a_backup_that_lacks_acknowledged_writes_is_a_violation(kind, seconds, invariant):
    # Only some runs take their backup well before the last writes.
    assert any(invariant in violated_by_a_misdated_backup(kind, seconds, seed) for seed in range(1, 10))


def violated_by_a_misdated_backup(kind, seconds, seed):
    done = RUNS[kind](RunPlan(seed=seed, nodes=3, faults=(), seconds=seconds, kind=kind), None)
    assert done.form() and done.work()
    done.simulation.run_until(lambda: done.backup.made)
    assert list(done.check()) == []

    done.backup.began_ms = done.backup.ended_ms = done.simulation.time_ms  # Later than its checkpoints.
    done.begin_from_backup()

    return {violation.promise for violation in done.violations}


@pytest.mark.slow
def test_a_backup_that_is_not_one_moment_is_a_violation(monkeypatch):
    # The nodes resume immediately, and the command does not notice.
    monkeypatch.setattr("zdynamo.simulation.backups.PAUSE_GAPS_MS", (900,))
    monkeypatch.setattr("zdynamo.core.admin.checkpoints.PAUSE_MS_MAX", 0)
    monkeypatch.setattr("zdynamo.admin.checkpointing.PAUSE_MS_MAX", 0)
    monkeypatch.setattr("zdynamo.simulation.backups.Checkpointer", partial(Checkpointer, allow_partial=True))

    results = (run(RunPlan(seed=seed, nodes=6, faults=(), seconds=12, kind="eventual")) for seed in range(1, 20))

    assert any("before its moment" in str(violation) for result in results for violation in result.violations)


@pytest.mark.slow
def test_no_backup_is_made_while_nodes_report_a_loss():
    done = RUNS["eventual"](RunPlan(seed=3, nodes=3, faults=()), None)
    simulation = done.simulation
    assert done.form()
    for name in "bc":
        simulation.kill(name)
        del simulation.disks[name]
        simulation.start(name, "a")
    simulation.run_until(
        lambda: all("partitions.emptied" in simulation.nodes[name].node.losses.statistics() for name in "bc")
    )

    done.backup.begin_after(0)
    simulation.run(30_000)

    assert not done.backup.made
