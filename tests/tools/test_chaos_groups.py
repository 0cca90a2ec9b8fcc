"""The chaos tool's verdict on ranges, and on the faults that they must have met."""

import sys
from contextlib import closing

import pytest
from fault_tests.experiment.history import BackupSpan, FaultRecord, GroupCall, Header, Recorder, RestoreStart
from fault_tests.experiment.plan import GroupPlan, Plan
from fault_tests.experiment.run import cluster_of
from fault_tests.experiment.verdict import judge
from fault_tests.workloads.group_workers import group_load, read_groups
from fault_tests.workloads.old_client import OldClient
from harness.cluster import wait_until
from msgspec.structs import replace

from zdynamo import Client


def broken(*lines):
    return {guarantee for guarantee, count in judge(lines).promises.items() if count}


def call(action, at_ms=0, **fields):
    return GroupCall(action=action, bucket="grouped", group="", begin_ms=at_ms, end_ms=at_ms + 1, **fields)


def put(key, value, **fields):
    return call("put", key=key, value=value, **fields)


def page(text, limit=9, is_final=True, **fields):
    """Return a range in which each word of `text` is a key of one letter, followed by one digit for each value."""
    found = {word[0]: tuple(word[1:]) for word in text.split()}
    return call("range", found=found, limit=limit, is_final=is_final, **fields)


WRITES = put("a", "0"), put("a", "1"), put("b", "2"), put("c", "3"), put("d", "4"), call("delete", key="d")


@pytest.mark.parametrize(
    "read",
    [
        page("a1 b2 c3"),
        page("b2", start="b", end="c", reverse=True),
        page("a1 b2", limit=2, cursor="b"),
        page("c3 b2", limit=2, cursor="b", reverse=True),
        page("c3", after="b"),
        page("a1", after="b", reverse=True),
    ],
)
def test_page_with_the_last_writes_passes(read):
    assert broken(*WRITES, read) == set()


WRONG_READS = {
    "missing key": page("a1 c3"),
    "stale value": page("a0 b2 c3"),
    "superseded sibling": page("a01 b2 c3"),
    "duplicate sibling": page("a11 b2 c3"),
    "deleted key": page("a1 b2 c3 d4"),
    "key without a value": page("a1 b2 c3 d"),
    "unwritten key": page("a1 b2 c3 e5"),
    "wrong direction": page("a1 b2 c3", reverse=True),
    "inclusive end": page("a1 b2", end="b"),
    "repeated cursor": page("b2 c3", after="b"),
    "missing cursor": page("a1 b2", limit=2),
    "short page": page("a1", limit=2, cursor="a"),
    "long page": page("a1 b2 c3", limit=2),
    "stale get": call("get", key="a", found={"a": ("0",)}, is_final=True),
    "no final read": page("a1 b2 c3", is_final=False),
}


@pytest.mark.parametrize("name", WRONG_READS)
def test_wrong_read_fails(name):
    assert broken(*WRITES, WRONG_READS[name]) == {"ranges"}


@pytest.mark.parametrize(("outcome", "allowed"), [("unknown", ["a1", "a2", "a12"]), ("nothing", ["a2"])])
def test_only_a_write_with_an_unknown_outcome_may_take_effect_late(outcome, allowed):
    writes = put("a", "1", outcome=outcome), put("a", "2")

    assert [text for text in ("", "a1", "a2", "a12") if not broken(*writes, page(text))] == allowed


def test_restored_group_has_the_values_from_the_time_of_the_backup():
    writes = [put("a", str(number), at_ms=10 * number) for number in range(4)]
    original = *writes, BackupSpan(15, 25), page("a3", at_ms=40), RestoreStart()

    assert [text for text in ("", "a0", "a1", "a2", "a3") if not broken(*original, page(text))] == ["a1", "a2"]


@pytest.mark.parametrize(
    ("storm_ms", "is_retried", "ranges", "expected"),
    [(100, True, 10, set()), (5, True, 10, {"progress"}), (100, False, 10, {"progress"}), (100, True, 0, {"progress"})],
)
def test_storm_must_coincide_with_retries_and_ranges(storm_ms, is_retried, ranges, expected):
    header = Header("", 0, 3, required=["retried write during retry-storm", "range during retry-storm"])
    storm = FaultRecord(kind="retry-storm", what="", at_ms=0, ended_ms=storm_ms)
    calls = [put("a", "1", at_ms=10, is_retried=is_retried)] * 10 + [page("a1", at_ms=20, is_final=False)] * ranges

    assert broken(header, storm, *calls, page("a1")) == expected


@pytest.mark.parametrize(
    ("bucket", "action", "expected"),
    [
        ("grouped-sloppy", "delete", set()),
        ("grouped-sloppy", "range", {"progress"}),
        ("grouped", "delete", {"progress"}),
    ],
)
def test_partition_must_coincide_with_calls_in_the_sloppy_bucket(bucket, action, expected):
    header = Header("", 0, 5, required=["grouped-sloppy call during split"])
    split = FaultRecord(kind="split", what="", at_ms=0, ended_ms=100)
    calls = [call(action, at_ms=10, key="a")] * 10 + [page("")]

    assert broken(header, split, *(replace(each, bucket=bucket) for each in calls)) == expected


def test_closed_gate_limits_only_the_sloppy_bucket_to_ranges(tmp_path):
    recorder = Recorder()
    plan = GroupPlan(workers=5, rate=200, sloppy=True)

    with cluster_of(Plan(memory=True), 1, tmp_path) as cluster:
        cluster.start_and_open()
        with group_load(plan, cluster, old_client=None, recorder=recorder, deadline_ms=30_000, seed=1):
            cluster.sloppy_gate.close()
            before = len(recorder.lines)
            wait_until(lambda: len(recorder.lines) > before + 300, within_seconds=120)

    calls = recorder.lines[before:]
    assert {line.action for line in calls if line.bucket == "grouped-sloppy"} == {"range"}
    assert {line.action for line in calls if line.bucket == "grouped"} == {"put", "delete", "get", "range"}


def test_real_nodes_pass_with_a_client_in_another_process(tmp_path):
    recorder = Recorder()
    deadline_ms = 30_000

    with cluster_of(Plan(memory=True), 1, tmp_path) as cluster:
        cluster.start_and_open()
        with (
            closing(OldClient(sys.executable, "other", cluster.addresses, deadline_ms)) as other,
            group_load(GroupPlan(workers=4, rate=200), cluster, other, recorder, deadline_ms, seed=1),
        ):
            wait_until(lambda: len(recorder.lines) > 300, within_seconds=120)
        with Client(*cluster.addresses) as db:
            read_groups(db, recorder)

    assert judge(recorder.lines).violations == []
    assert any(line.after and line.found for line in recorder.lines)
    assert any(line.is_old_client and line.found for line in recorder.lines)
