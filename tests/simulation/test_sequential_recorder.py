"""The recorder of a sequential run counts its calls, and explains a violation with the calls of its key."""

from collections import Counter
from functools import partial

import pytest
from support.nodes import get, put
from support.scenarios import cluster

from zdynamo.protocol.client import Done
from zdynamo.simulation.checks.client_invariants import Violation
from zdynamo.simulation.run_base import RunPlan, RunResult
from zdynamo.simulation.sequential.recorder import Recorder
from zdynamo.simulation.simulator import Simulation

KEY, OTHER = ("default", b"cart"), ("default", b"other")


def empty_result():
    return RunResult(plan=RunPlan(seed=1), violations=[], operations=Counter(), faults=[], virtual_ms=0)


def test_a_violation_lists_the_eight_latest_calls_of_its_key():
    result = empty_result()
    recorder = Recorder(Simulation(1), result, traced=None)
    for number in range(10):
        recorder.on_call_started(KEY, "c", f"put {number}")
        recorder.on_call_started(OTHER, "c", "get")

    recorder.on_violation(Violation("last-write", "a stale read", KEY))

    calls = "; ".join(f"put {number} by c at 0" for number in range(2, 10))
    what = f"cart in bucket default: a stale read. Latest calls: {calls}"
    assert (result.violations, recorder.lines) == ([Violation("last-write", what, KEY)], [])


def test_only_successful_writes_retries_of_clients_and_forwarded_writes_count_as_coverage():
    simulation = Simulation(1, partitions=2)
    simulation.start("a")
    simulation.run(30)
    result = empty_result()
    recorder = Recorder(simulation, result, traced=None)

    for kind, outcome in (("put", "ok"), ("put", "Refused"), ("get", "ok"), ("range", "ok")):
        recorder.on_call_ended(KEY, kind, begin_ms=10, outcome=outcome)
    for sender in ("c", "a"):
        for request in (get(), put(), put(attempt=2)):
            recorder.on_attempt(sender, "b", request)

    expected = {"writes": 1, "write retries": 1, "write retries of Put": 1, "writes forwarded": 2}
    assert (+result.coverage, result.latencies_ms) == (expected, {20: 4})


@pytest.mark.parametrize(("stored_attempt", "retried"), [(1, set()), (2, {KEY})])
def test_a_forwarded_write_counts_as_retried_if_a_retry_is_stored_without_being_sent(stored_attempt, retried):
    simulation = cluster(1, "abc", partitions=2)
    recorder = Recorder(simulation, empty_result(), traced=None)
    simulation.disks["a"].store.watch = partial(recorder.on_commit, "a")
    recorder.on_attempt("a", "b", put(1, KEY[1]))
    responses = []

    simulation.request("a", put(1, KEY[1], attempt=stored_attempt), responses.append)
    simulation.run_until(lambda: responses)

    assert (type(responses[0]), recorder.retried) == (Done, retried)


def test_the_trace_shows_only_the_events_of_the_traced_key():
    simulation = Simulation(1)
    recorder = Recorder(simulation, empty_result(), traced=KEY)

    for number, key in enumerate((KEY, OTHER), start=1):
        request = put(number, key[1], attempt=2)
        recorder.on_call_started(key, "c", "put")
        recorder.on_attempt("c", "a", request)
        recorder.on_commit("a", {simulation.storage_key(*key): None})
        recorder.on_message("a", "c", Done(request.request, b""))
        recorder.on_call_ended(key, "put", begin_ms=0, outcome="ok")

    assert [line for _, line in recorder.lines] == [
        "> c starts put",
        "  c sends attempt 2 of Put #000001 to a",
        "  a stores no record",
        "  a responds Done to #000001",
        "< put ends: ok",
    ]
