"""The recorder of a linearizable run gives the checker every condition, result and expiry of a call."""

from functools import partial
from math import inf
from random import Random

import pytest
from msgspec.structs import replace

from zdynamo.client.api.linearizable import make_compare_and_set, make_expire, make_increment
from zdynamo.client.api.validation import make_delete, make_get, make_put, make_touch
from zdynamo.client.engine.outcomes import DeadlinePassed
from zdynamo.protocol.client import (
    TEXT,
    ConditionFailed,
    Done,
    Found,
    KeysListed,
    KeysSurveyed,
    ListKeys,
    Mutated,
    Overloaded,
    SiblingValue,
    SurveyKeys,
)
from zdynamo.protocol.linearizable import version_context
from zdynamo.simulation.checks.linearizability import check
from zdynamo.simulation.checks.register_model import Operation
from zdynamo.simulation.linearizable.recorder import RecordedCall, Recorder
from zdynamo.simulation.linearizable.workload import BUCKET, LinearizablePlan, LinearizableWorkload
from zdynamo.simulation.simulator import START_WALL_MS, Simulation

ID = bytes(16)
OLD, NEW = (version_context(version, b"k") for version in (5, 6))
SKEW_MS = Simulation(1).limits.clock_skew_ms

put = partial(make_put, "k", (TEXT, b"v"), "b")
compare_and_set = partial(make_compare_and_set, "k", (TEXT, b"v"), "b", version=5)
operation = partial(Operation, "k", called=10, returned=20, client="c")
written = partial(operation, "put", value="v")


def tolerance_ms(until_ms):
    """Return how far clock faults shift an expiry: 1 ms early, and 2 ms late."""
    return 2 if until_ms == inf else 1


@pytest.mark.parametrize(
    ("message", "outcome", "expected"),
    [
        (
            make_get("k", "b"),
            Found(ID, NEW, (SiblingValue(TEXT, b"v", 1, START_WALL_MS + 70),)),
            operation("get", result="v", version=6, expires_at=70),
        ),
        (put(ttl_ms=70), Done(ID, NEW), written(version=6, expires_after=79, expires_by=92)),
        (put(keep_ttl=True), Overloaded(ID, 1), written(outcome="not_applied", keeps_expiry=True)),
        (put(if_context=OLD), DeadlinePassed(10, 1, ""), written(outcome="unknown", if_version=5)),
        (put(if_absent=True), ConditionFailed(ID, OLD), written(outcome="condition_failed", if_version=0, version=5)),
        (
            compare_and_set(expires_ms=START_WALL_MS + 70),
            Mutated(ID, 6, 1),
            written(if_version=5, version=6, expires_after=69, expires_by=72),
        ),
        (
            replace(compare_and_set(ttl_ms=70), is_lease=True),
            Mutated(ID, 6, 1),
            written(if_version=5, version=6, expires_after=79 + SKEW_MS, expires_by=92 + SKEW_MS),
        ),
        (
            make_increment("k", "b", by=3, minimum=1, maximum=9),
            Mutated(ID, 6, 4),
            operation("increment", value=3, minimum=1, maximum=9, result=4, version=6),
        ),
        (
            make_expire("k", "b", ttl_ms=0),
            Mutated(ID, 5, 1),
            operation("touch", replaces_expiry=True, result=1, version=5),
        ),
        (
            make_touch("k", "b", context=OLD),
            Done(ID, NEW, changed=False),
            operation("touch", outcome="condition_failed", if_version=5, version=6),
        ),
        (make_delete("k", "b", context=OLD), Done(ID, NEW), operation("delete", if_version=5, result=1, version=6)),
    ],
)
def test_a_call_becomes_the_operation_that_its_client_observed(message, outcome, expected):
    recorder = Recorder(Simulation(1))

    recorder.calls.append(RecordedCall("c", message, called=10, returned=20, outcome=outcome))

    assert recorder.history(tolerance_ms) == [expected]


@pytest.mark.parametrize(
    ("outcome", "counted_from_ms"),
    [(Done(ID, version_context(0, b"k")), 900), (ConditionFailed(ID, OLD), 20), (DeadlinePassed(10, 1, ""), 20)],
    ids=["released", "lost", "unknown"],
)
def test_a_restart_extends_a_lease_only_if_a_later_call_has_found_it(outcome, counted_from_ms):
    recorder = Recorder(Simulation(1))
    acquire = replace(compare_and_set(ttl_ms=70), is_lease=True)
    recorder.calls.append(RecordedCall("c", acquire, called=10, returned=20, outcome=Mutated(ID, 6, 1)))
    release = make_delete("k", "b", context=NEW)
    recorder.calls.append(RecordedCall("c", release, called=950, returned=960, outcome=outcome))

    acquisition, _ = recorder.history(lease_starts=[900, 2_000], lease_limit=lambda *_: 5_000)

    assert acquisition.expires_by == counted_from_ms + 70 + SKEW_MS


def test_no_restart_extends_a_lease_beyond_twice_its_duration():
    recorder = Recorder(Simulation(1))
    acquire = replace(compare_and_set(ttl_ms=70), is_lease=True)
    recorder.calls.append(RecordedCall("c", acquire, called=10, returned=20, outcome=Mutated(ID, 6, 1)))
    recorder.calls.append(RecordedCall("d", acquire, called=950, returned=960, outcome=ConditionFailed(ID, NEW)))

    acquisition, _ = recorder.history(lease_starts=[900])

    assert acquisition.expires_by == 20 + 2 * (70 + SKEW_MS)


@pytest.mark.parametrize(
    ("outcome", "counted_from_ms"), [(DeadlinePassed(10, 1, ""), 20), (ConditionFailed(ID, NEW), 300)]
)
def test_only_a_reported_version_is_evidence_of_a_lease_with_an_unknown_outcome(outcome, counted_from_ms):
    recorder = Recorder(Simulation(1))
    acquire = replace(compare_and_set(ttl_ms=70), is_lease=True, version=0)
    recorder.calls.append(RecordedCall("c", acquire, called=10, returned=20, outcome=DeadlinePassed(10, 1, "")))
    recorder.calls.append(RecordedCall("d", acquire, called=950, returned=960, outcome=outcome))

    acquisition, _ = recorder.history(lease_starts=[300])

    assert acquisition.expires_by == counted_from_ms + 70 + SKEW_MS


def test_an_unrelated_success_is_no_evidence_of_a_lease_whose_acquisition_has_an_unknown_outcome():
    recorder = Recorder(Simulation(1))
    acquire = replace(compare_and_set(ttl_ms=70), is_lease=True)
    recorder.calls.append(RecordedCall("c", acquire, called=10, returned=20, outcome=DeadlinePassed(10, 1, "")))
    recorder.calls.append(RecordedCall("c", put(), called=950, returned=960, outcome=Done(ID, NEW)))

    acquisition, _ = recorder.history(lease_starts=[900])

    assert acquisition.expires_by == 20 + 70 + SKEW_MS


@pytest.mark.parametrize(
    ("message", "outcome"),
    [
        (ListKeys(ID, "", 0, BUCKET, 0), KeysListed(ID, (b"k",), b"k", more=True)),
        (SurveyKeys(ID, "", 0, BUCKET, 0), KeysSurveyed(ID, ((0, (b"k",)),))),
    ],
)
def test_a_key_that_a_listing_includes_must_exist(message, outcome):
    workload = LinearizableWorkload(Simulation(1), Random(1), LinearizablePlan())

    workload.on_call("c", message)(outcome)

    history = workload.recorder.history()
    assert [finding.key for finding in check(history)] == ["k"]
    assert not check([Operation("k", "put", -2, -1, value="v", version=5), *history])
