"""Accident runs, and their invariant."""

import pytest

from zdynamo.simulation.accidents.run import AccidentRun
from zdynamo.simulation.runs import RunPlan, run

pytestmark = pytest.mark.slow


def test_a_run_reads_every_type_of_bucket_after_disks_have_returned():
    result = run(RunPlan(seed=4, kind="accidents", nodes=3))

    assert result.violations == []
    assert result.coverage["runs with a forced recovery"]
    assert {call for call, outcome in result.operations if outcome == "ok"} >= {
        f"{bucket} get" for bucket in ("default", "lww", "counter", "set", "map", "grouped", "linearizable")
    }


def test_a_run_fails_when_the_last_node_discards_a_write():
    broken = AccidentRun(RunPlan(seed=1, kind="accidents", nodes=3))

    def discard_records(name):
        node = broken.simulation.nodes[name].node
        for key, _ in list(node.store.scan(b"", b"\x80")):
            node.replica.drop(key)
        node.store.commit()

    for name in "abc":
        broken.simulation.at(4_000, discard_records, name)

    violation = broken.result().violations[0]

    assert violation.promise == "last-copy"
    assert any("removes a copy" in line for line in broken.trace(violation.key))
