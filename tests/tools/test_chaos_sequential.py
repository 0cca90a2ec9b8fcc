"""The sequential workload of the chaos tool, and its verdicts."""

import re
from functools import partial
from types import SimpleNamespace

import pytest
from fault_tests.chaos import Options, load_plan, run
from fault_tests.experiment.history import BALANCER, SLOPPY_LWW, FaultRecord, SequentialCall, SequentialHeader
from fault_tests.experiment.plan import Plan, PlanError, SequentialPlan, check
from fault_tests.experiment.verdict import judge
from fault_tests.workloads.balanced_workers import _configuration


def call(kind, value="", *, bucket="default", key="k", **fields):
    return SequentialCall(kind, bucket, key, value, **fields)


def final(*siblings, **fields):
    return call("get", siblings=siblings, is_final=True, **fields)


def violated(*calls, writes=1):
    return {name: count for name, count in judge([SequentialHeader(writes), *calls]).promises.items() if count}


@pytest.mark.parametrize(
    ("write", "right", "wrong"),
    [
        (call("put", "b"), ["b"], ["a"]),
        (call("put", "b"), ["b"], ["a", "b"]),
        (call("put", "b"), ["b"], []),
        (call("delete"), [], ["a"]),
        (call("update", "b"), ["ab"], ["abb"]),
    ],
)
def test_a_get_must_return_exactly_the_last_write(write, right, wrong):
    assert violated(call("put", "a"), write, final(*right)) == {}
    assert violated(call("put", "a"), write, final(*wrong)) == {"last-write": 1}


@pytest.mark.parametrize(("bucket", "right", "wrong"), [("sets", ["y"], ["x", "y"]), ("maps", {"y": "b"}, {"y": "a"})])
def test_a_set_or_map_must_reflect_every_change(bucket, right, wrong):
    first = call("modify", "a", bucket=bucket, added=("x", "y"))
    second = call("modify", "b", bucket=bucket, added=("y",), removed=("x",))

    assert violated(first, second, final(right, bucket=bucket)) == {}
    assert violated(first, second, final(wrong, bucket=bucket)) == {"last-write": 1}


@pytest.mark.parametrize(
    ("kind", "ttl_ms", "right_ms", "wrong_ms"),
    [("touch", 9_000, 10_000, 5_000), ("touch", 2_000, 5_000, 3_000), ("expire", 2_000, 3_000, 5_000)],
)
def test_a_get_must_return_the_last_ttl(kind, ttl_ms, right_ms, wrong_ms):
    writes = call("put", "a", ttl_ms=5_000), call(kind, ttl_ms=ttl_ms, wall_ms=1_000)

    assert violated(*writes, final("a", expires_ms=right_ms)) == {}
    assert violated(*writes, final("a", expires_ms=wrong_ms)) == {"last-ttl": 1}


def test_an_update_that_finds_siblings_is_a_wrong_read():
    assert violated(call("put", "a"), call("update", "b", error="SiblingsFound"), final("a")) == {"last-write": 1}


@pytest.mark.parametrize(("other_keys", "expected"), [(99, {}), (98, {"progress": 1})])
def test_a_failed_call_retires_its_key_but_only_few_keys_may_be_retired(other_keys, expected):
    retired = call("put", "a"), call("put", "b", error="DeadlineExceeded"), final("a", "b")
    others = [final(key=str(number)) for number in range(other_keys)]

    assert violated(*retired, *others) == expected


def test_a_failed_call_does_not_excuse_an_earlier_wrong_read():
    assert "last-write" in violated(call("put", "a"), call("get"), call("delete", error="DeadlineExceeded"), final())


@pytest.mark.parametrize(
    ("put", "delete", "may_remain"),
    [
        ({}, {}, False),
        ({"took_ms": 500, "begin_ms": 5_000}, {}, False),
        ({"took_ms": 500}, {}, True),
        ({"error": "HTTP outcome_unknown"}, {}, True),
        ({"error": "HTTP quorum", "is_unwritten": True}, {}, False),
        ({}, {"error": "HTTP outcome_unknown"}, True),
    ],
)
@pytest.mark.parametrize("bucket", [SLOPPY_LWW, "default"])
def test_behind_the_load_balancer_only_an_open_attempt_excuses_an_undone_delete(put, delete, may_remain, bucket):
    balanced = partial(call, client=BALANCER, bucket=bucket)
    split = FaultRecord(kind="split", what="", at_ms=0, ended_ms=8_000)
    other = call("put", "a", key="other", client=BALANCER), final("a", key="other")
    lines = split, *other, balanced("put", "a", **put), balanced("delete", **delete)
    is_excused = may_remain and (bucket == SLOPPY_LWW or "took_ms" not in put)

    assert violated(*lines, final(bucket=bucket), writes=0) == {}
    assert violated(*lines, final("a", bucket=bucket), writes=0) == ({} if is_excused else {"last-call-wins": 1})
    assert violated(*lines, final("b", bucket=bucket), writes=0) == {"last-call-wins": 1}


@pytest.mark.parametrize(("error", "violations"), [("", {"last-call-wins": 1}), ("HTTP outcome_unknown", {})])
def test_behind_the_load_balancer_only_an_unknown_outcome_excuses_siblings(error, violations):
    other = call("put", "a", key="other", client=BALANCER), final("a", key="other")
    puts = call("put", "a", client=BALANCER, error=error), call("put", "b", client=BALANCER)

    assert violated(*other, *puts, final("b", "a"), writes=0) == violations


def test_a_run_needs_its_planned_writes_and_its_final_reads():
    assert violated(call("put", "a"), final("a"), writes=2) == {"progress": 1}
    assert violated(call("put", "a")) == {"progress": 1}


@pytest.mark.parametrize(("flags", "writes"), [({}, 100_000), ({"seconds": 5}, 1), ({"steps": 1}, 1)])
def test_only_the_full_plan_requires_its_number_of_writes(flags, writes):
    _, plan = load_plan(Options(plan="sequential", **flags))

    assert plan.sequential.writes == writes


@pytest.mark.parametrize(
    ("faults", "remedy"), [(["halves"], "remove faults.halves"), (["split", "kill"], "set at_once = 1")]
)
def test_faults_that_can_separate_a_client_from_the_majority_of_owners_are_rejected(faults, remedy):
    plan = Plan(nodes=5, sequential=SequentialPlan(), at_once=len(faults), faults={name: {} for name in faults})

    with pytest.raises(PlanError, match=remedy):
        check(plan)


@pytest.mark.slow
@pytest.mark.timeout(300)
def test_real_nodes_return_the_last_write_and_the_saved_history_agrees(tmp_path):
    plan = tmp_path / "plan.toml"
    plan.write_text(
        "nodes = 5\ncalm_s = [0.2, 0.2]\nfault_s = [2, 2]\n"
        "steps = 2\n"  # This seed's second fault is a split. A fast machine needs no further faults for its writes.
        "[sequential]\nwrites = 4_000\n[load]\nrate = 10\n"
        "[faults.split]\nweight = 2\n[faults.stutter]\n[faults.starve]\n"
    )
    history = tmp_path / "history.jsonl"

    verdict = run(Options(plan=str(plan), seed=1, history=history))

    assert verdict.violations == []
    assert verdict.faults["split"]
    assert verdict.sequential.writes >= 4_000
    assert verdict.sequential.succeeded.keys() >= {"put with context", "delete", "update", "touch", "expire", "modify"}
    assert run(Options(check=history)).sequential == verdict.sequential


def test_the_shipped_balancer_configuration_gets_the_ports_and_nodes_of_the_run():
    node = SimpleNamespace(name="a", host="127.0.0.2", redis_port=3, http="http://127.0.0.2:4")

    text = _configuration(SimpleNamespace(children=[node]), http_port=2, redis_port=1)

    addresses = re.findall(r"(?m)^ +(?:bind|server \w+) (\S+)", text)
    assert addresses == ["127.0.0.1:1", "127.0.0.2:3", "127.0.0.1:2", "127.0.0.2:4"]
