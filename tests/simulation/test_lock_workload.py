"""Simulated sessions that only abandon and acquire a lock, while messages are late, lost and duplicated."""

from random import Random

import pytest

from zdynamo.protocol.client import Changes
from zdynamo.simulation.checks.linearizability import check
from zdynamo.simulation.linearizable.workload import BUCKET, LinearizablePlan, LinearizableWorkload, _Session
from zdynamo.testkit import simulate


@pytest.mark.slow
def test_no_cleanup_frees_another_lease():
    sim = simulate(partitions=1, buckets={BUCKET: {"consistency": "linearizable"}})
    sim.disturb(loss=0.01, duplication=0.2, delay_ms=(1, 10))
    workload = LinearizableWorkload(sim.simulation, Random(0), LinearizablePlan())
    answers = []
    sim.simulation.on_answer = answers.append

    def abandon_repeatedly(session):
        for _ in range(100):
            yield from session._abandon_lock()

    for name in "abc":
        driver = workload.connect("", is_faulty=True)
        workload.start(abandon_repeatedly(_Session(workload, driver)), driver, name)
    sim.run_until(lambda: not any(workload.scripts.finished(sim.simulation)), at_most_ms=300_000)

    assert len(workload.leases) > 20
    assert any(isinstance(answer, Changes) and answer.keys for answer in answers)  # A release was reported.
    assert workload.overlaps == []
    assert not check(workload.recorder.history())
