"""Sequential runs are reproducible, provoke retries, and fail if reads are wrong or too few keys are judged."""

import json
from collections import Counter
from itertools import pairwise
from random import Random

import pytest
from msgspec.structs import replace
from support.scenarios import cluster

from zdynamo.cli.main import main
from zdynamo.protocol.peer import StoreReplica, StoreReplicas
from zdynamo.simulation.runs import RunPlan, run, story
from zdynamo.simulation.sequential import delays
from zdynamo.simulation.sequential.reach import Reach
from zdynamo.simulation.sequential.run import SEQUENTIAL_FAULTS, SequentialRun

SHORT = RunPlan(seed=1, nodes=3, faults=(), seconds=1, kind="sequential")


@pytest.mark.slow
def test_the_report_counts_writes_retries_and_latency(capsys):
    arguments = ["--consistency", "sequential", "--seeds", "1", "--seconds", "1", "--faults", "none", "--json"]

    code = main(["simulate", *arguments])

    document = json.loads(capsys.readouterr().out)
    counts = document["sequential"]
    assert (code, counts["write retries"], counts["keys retired"]) == (0, 0, 0)
    assert counts["writes"] + counts["gets judged"] + counts["ranges judged"] == sum(document["operations"].values())
    assert counts["gets judged"] >= counts["keys"] > 0
    assert 0 < document["latency_ms"]["p50"] < document["latency_ms"]["p99.9"] <= document["latency_ms"]["max"]


@pytest.mark.slow
def test_quorums_that_do_not_intersect_are_reported_with_the_calls_of_the_key():
    weakened = SequentialRun(SHORT)
    weakened.simulation.limits = replace(weakened.simulation.limits, r=1, w=1)
    weakened.simulation.withheld = frozenset({StoreReplica, StoreReplicas})

    violation = weakened.result().violations[0]

    assert violation.promise == "last-write"
    assert "Latest calls: " in violation.what and "get by client" in violation.what


def test_a_run_whose_calls_fail_does_not_pass():
    refusing = SequentialRun(SHORT)
    refusing.simulation.limits = replace(refusing.simulation.limits, value_bytes_max=1)

    assert [violation.promise for violation in refusing.result().violations] == ["judged-enough"]


@pytest.mark.slow
def test_the_trace_shows_the_calls_attempts_and_versions_of_a_key():
    traces = ("\n".join(story(SHORT, ("default", b"key%d-0/0" % session))) for session in range(20))
    trace = next(each for each in traces if " starts " in each)

    for event in ("starts put", "sends attempt 1 of Put", "sends StoreReplica", "stores v0", "responds Done"):
        assert event in trace


@pytest.mark.slow
def test_tracing_a_key_repeats_the_same_run():
    plan = RunPlan(seed=2, kind="sequential")

    assert SequentialRun(plan, ("default", b"key0-0/0")).result() == run(plan)


@pytest.mark.release
@pytest.mark.timeout(180)
def test_a_few_seeds_judge_most_keys_use_every_fault_and_retry_every_type_of_write():
    results = [run(RunPlan(seed=seed, kind="sequential")) for seed in range(1, 21)]

    totals = sum((result.coverage for result in results), Counter())
    assert totals["keys without a majority"] < totals["keys"] / 2
    assert totals["last calls with one right result"] > totals["last calls judged"] * 3 / 4
    counted = {name for result in results for name in +result.coverage}
    assert {fault.name for result in results for fault in result.faults} == set(SEQUENTIAL_FAULTS)
    assert {
        "writes forwarded",
        *(f"write retries of {each}" for each in ("Put", "Delete", "Touch", "Modify")),
    } <= counted


@pytest.mark.parametrize("seed", range(1, 4))
def test_every_get_returns_the_last_write_under_faults(seed):
    assert run(RunPlan(seed=seed, kind="sequential")).violations == []


def test_strict_quorums_return_the_last_write_on_both_sides_of_a_partition():
    for seed in (7, 8):  # Most seeds confine a client to the minority side.
        assert run(RunPlan(seed=seed, kind="sequential", nodes=5, faults=("halves",), sloppy=False)).violations == []


@pytest.mark.parametrize(("starvation_ratio", "names"), [(0, "ab"), (1, "a")], ids=["single pauses", "starvation"])
def test_a_pause_ends_before_the_next_one_begins(monkeypatch, starvation_ratio, names):
    monkeypatch.setattr(delays, "STARVATION_RATIO", starvation_ratio)
    simulation = cluster(names=tuple(names), n=len(names), partitions=1)
    faults = delays.Delays(simulation, Reach(simulation), Random(1), allowed=[delays.PAUSE])

    faults.begin(links=[], until_ms=simulation.time_ms + 4_000)
    simulation.run(4_000)

    assert len(faults.log) > 3
    assert [(first, second) for first, second in pairwise(faults.log) if second.begin_ms < first.end_ms] == []
