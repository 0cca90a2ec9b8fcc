"""The chaos tool's verdicts on convergent types, watches, drops, restored clusters, progress and resource use."""

from pathlib import Path
from typing import Any

import psutil
import pytest
from fault_tests.experiment import plan as plans
from fault_tests.experiment.coverage import Coverage, required_kinds
from fault_tests.experiment.history import (
    BackupSpan,
    Call,
    Convergence,
    DropCheck,
    Failover,
    FinalValues,
    Header,
    Line,
    LinearizableCall,
    LinearizableHeader,
    LoadSpan,
    Reaping,
    ResourceSample,
    RestoredBucket,
    RestoreStart,
    TypeCall,
    WatchCheck,
)
from fault_tests.experiment.levelling import DESCRIPTORS, DISK, INFO_LOG, MEMORY, WAL, disk_use, memory_use
from fault_tests.experiment.plan import Plan, PlanError
from fault_tests.experiment.verdict import judge, show
from fault_tests.workloads.watch_workers import View
from harness.background import background_thread

from zdynamo.client import Value
from zdynamo.simulation.checks.linearizability import Operation
from zdynamo.simulation.checks.watch_invariants import Delivery, WatchHistory

FINAL_MS = 1_000_000
ALL_EVENTS = {"put": 1, "delete": 1, "expiry": 1}


def broken(*lines: Line) -> set[str]:
    return {guarantee for guarantee, count in judge(lines).promises.items() if count}


def call(bucket: str, action: Any, at_ms: float, *names: str, strict: bool = True, **fields: Any) -> TypeCall:
    times = {"begin_ms": at_ms, "end_ms": at_ms + 5, "is_final": at_ms >= FINAL_MS}
    return TypeCall(bucket=bucket, key="key", action=action, names=names, strict=strict, **times, **fields)


def increment(at_ms: float, *names: str, **fields: Any) -> TypeCall:
    return call("counter", "increment", at_ms, *names, **fields)


def total(value: int, at_ms: float = FINAL_MS) -> TypeCall:
    return call("counter", "get", at_ms, total=value)


@pytest.mark.parametrize(
    ("increments", "allowed"),
    [
        ([increment(0), increment(10, strict=False)], {2}),
        ([increment(0), increment(10, outcome="unknown")], {1, 2}),
        ([increment(0), increment(10, outcome="nothing")], {1}),
        ([increment(0, "id", outcome="unknown"), increment(10, "id"), increment(20, "id")], {1}),
        ([increment(0, "id", outcome="unknown"), increment(10, "id", outcome="unknown")], {0, 1}),
    ],
)
def test_final_total_counts_acknowledged_increments_and_each_id_once(increments: list[Line], allowed: set[int]) -> None:
    verdicts = {value: broken(*increments, total(value)) for value in range(4)}

    assert verdicts == {value: set() if value in allowed else {"counters"} for value in range(4)}


def test_read_of_a_counter_includes_earlier_strict_increments_and_no_later_ones() -> None:
    increments = increment(0), increment(10, strict=False), increment(30)

    assert [value for value in range(4) if not broken(*increments, total(value, 20), total(3))] == [1, 2]


def test_counter_is_exact_until_its_deletion() -> None:
    deleted = call("counter", "delete", 20), total(0)

    assert broken(increment(0, "id"), total(1, 10), *deleted) == set()
    assert broken(increment(0, "id"), total(0, 10), *deleted) == {"counters"}


@pytest.mark.parametrize("bucket", ["set", "map"])
@pytest.mark.parametrize(
    ("writes", "if_present", "if_absent"),
    [
        ([("add", 0, {})], None, "no-lost-add"),
        ([("add", 0, {"strict": False})], None, "no-lost-add"),
        ([("add", 0, {"outcome": "unknown"})], None, None),
        ([("add", 0, {"outcome": "nothing"})], "one-answer", None),
        ([("add", 0, {}), ("remove", 10, {})], "no-undone-remove", None),
        ([("add", 0, {}), ("remove", 2, {})], None, None),
        ([("add", 0, {}), ("remove", 10, {"strict": False})], None, None),
        ([("add", 0, {}), ("remove", 10, {"outcome": "unknown"})], None, None),
        ([("add", 0, {}), ("remove", 10, {"outcome": "nothing"})], None, "no-lost-add"),
    ],
)
def test_final_members_reflect_adds_and_observed_removes(
    bucket: str, writes: list[Any], if_present: str | None, if_absent: str | None
) -> None:
    lines = [call(bucket, action, at_ms, "milk", **fields) for action, at_ms, fields in writes]

    assert broken(*lines, call(bucket, "get", FINAL_MS, "milk")) == {if_present} - {None}
    assert broken(*lines, call(bucket, "get", FINAL_MS)) == {if_absent} - {None}


def test_later_remove_conceals_neither_a_loss_nor_an_undone_remove() -> None:
    added, last = call("set", "add", 0, "milk"), (call("set", "remove", 50, "milk"), call("set", "get", FINAL_MS))

    assert broken(added, call("set", "get", 10), *last) == {"no-lost-add"}
    assert broken(added, call("set", "remove", 10, "milk"), call("set", "get", 20, "milk"), *last) == {
        "no-undone-remove"
    }


def test_unreadable_and_unreaped_keys_fail() -> None:
    assert broken(increment(0), call("counter", "get", FINAL_MS, outcome="nothing")) == {"convergence"}
    assert broken(increment(0), total(1), Reaping(1, 120, ["counter/key remains"])) == {"reaping"}


def test_restored_counter_has_the_increments_before_the_backup_and_none_after_it() -> None:
    original = increment(0), BackupSpan(10, 30), increment(20), increment(40), total(3), RestoreStart()

    assert [value for value in range(4) if not broken(*original, total(value, 2 * FINAL_MS))] == [1, 2]
    assert broken(*original) == {"convergence"}


@pytest.mark.parametrize("key", ["register", "redis:register"])
def test_restored_register_has_a_value_from_the_time_of_the_backup(key: str) -> None:
    def read(at_ms: int, value: str) -> LinearizableCall:
        return LinearizableCall(Operation(key, "get", at_ms, at_ms + 1, result=value), is_final=True)

    times = {"old": 0, "before": 5, "during": 20, "after": 40}
    puts = [LinearizableCall(Operation(key, "put", at_ms, at_ms + 1, value=value)) for value, at_ms in times.items()]
    original = LinearizableHeader([]), *puts, BackupSpan(10, 30), read(50, "after"), RestoreStart()

    assert [value for value in times if not broken(*original, read(60, value))] == ["before", "during"]
    assert broken(*original) == {"progress"}


@pytest.mark.parametrize(("bucket", "expected"), [("lww", set()), ("sloppy", {"no-lost-write"})])
def test_only_a_last_write_wins_bucket_may_discard_a_concurrent_put(bucket: str, expected: set[str]) -> None:
    fields: dict[str, Any] = {"worker": 0, "client": "", "bucket": bucket, "key": "key", "context_values": ()}
    puts = [Call(kind="put", value=value, begin_ms=0, took_ms=5, deadline_ms=100, **fields) for value in "ab"]

    assert broken(*puts, FinalValues(bucket, "key", ("b",))) == expected


@pytest.mark.parametrize(
    ("before", "after", "expected"),
    [(["new"], [], set()), ([], [], {"drops"}), (["new", "old"], [], {"drops"}), (["new"], ["new"], {"drops"})],
    ids=["intact", "lost before the drop", "survived an earlier drop", "survived this drop"],
)
def test_drop_removes_earlier_values_and_no_later_ones(before: list[str], after: list[str], expected: set[str]) -> None:
    assert broken(DropCheck(0, 5, ["new"], before, after)) == expected


def test_restored_cluster_has_no_value_that_was_dropped_before_the_backup() -> None:
    drops = [DropCheck(at_ms, at_ms + 5, [value], [value], []) for value, at_ms in {"old": 0, "new": 8}.items()]
    original = *drops, BackupSpan(10, 30), RestoreStart()

    assert [value for value in ("old", "new") if not broken(*original, RestoredBucket([value]))] == ["new"]


def steady_load(seconds: int, **fields: Any) -> list[Line]:
    """Return a run of 300 s with one increment in each of its first `seconds`."""
    increments = [increment(second * 1000, **fields) for second in range(seconds)]
    counted = sum(each.outcome == "ok" for each in increments)
    return [Header("", 0, 3, required=["counter increment"]), *increments, LoadSpan(0, 300_000), total(counted)]


def test_coverage_counts_verified_and_restored_operations() -> None:
    verdict = judge([*steady_load(300), BackupSpan(99_500, 99_600), RestoreStart(), total(100, 2 * FINAL_MS)])

    assert verdict.holds
    assert verdict.coverage == {"counter increment": Coverage(300, 0, 300, 100, 1.0)}


@pytest.mark.parametrize(
    "lines",
    [
        steady_load(0),
        steady_load(100),
        steady_load(300, outcome="unknown"),
        [*steady_load(300), *(increment(at_ms, outcome="nothing") for at_ms in range(301))],
        [*steady_load(300), BackupSpan(-2, -1), RestoreStart(), total(0, 2 * FINAL_MS)],
    ],
    ids=["never ran", "stalled", "always failed", "mostly failed", "absent from the backup"],
)
def test_workload_without_progress_fails(lines: list[Line]) -> None:
    assert broken(*lines) == {"progress"}


def test_sentinel_clients_must_fail_over() -> None:
    reads = [Operation("redis:key", "get", at_ms, at_ms + 1, client="sentinel-0") for at_ms in range(10)]
    lines = Header("", 0, 3, required=["sentinel get"]), *map(LinearizableCall, reads)

    assert broken(*lines) == {"progress"}
    assert broken(*lines, Failover("sentinel-0", "b:6380", 5)) == set()


def final_checks(values: tuple[str, ...] = ("a",), outcome: Any = "ok", **convergence: Any) -> list[Line]:
    return [
        LinearizableCall(Operation("register", "get", 10, 11, outcome=outcome), is_final=True),
        FinalValues("strict", "key", values),
        Convergence(keys=1, by_itself_s=1.0, **convergence),
    ]


@pytest.mark.parametrize(
    ("checks", "expected"),
    [
        (final_checks(), set()),
        (final_checks(values=()), {"no-lost-write"}),
        (final_checks(outcome="unknown"), {"progress"}),
        (final_checks(left=1), {"convergence"}),
        (final_checks(hints_left=1), {"hints-drain"}),
    ],
)
def test_final_checks_must_pass_both_before_and_after_a_blackout(checks: list[Line], expected: set[str]) -> None:
    times: dict[str, Any] = {"begin_ms": 0, "took_ms": 1, "deadline_ms": 100}
    load = LinearizableHeader([]), Call(worker=0, client="", kind="put", bucket="strict", key="key", value="a", **times)

    assert broken(*load, *checks, *final_checks()) == expected
    assert broken(*load, *final_checks(), *checks) == expected


def test_release_plan_requires_every_workload() -> None:
    workloads = {kind.split()[0] for kind in required_kinds(plans.load(plans.find("release")))}

    assert workloads >= {"archive", "sloppy", "lww", "merge", "linearizable", "counter", "set", "map"}
    assert workloads >= {"watch", "redis", "sentinel", "bucket"}
    assert workloads >= {"old", "grouped", "grouped-checked", "range", "retried"}


def test_release_plan_requires_sloppy_quorums_during_a_partition_of_five_nodes() -> None:
    plan = plans.load(plans.find("release"))

    assert plan.nodes == 5
    assert "grouped-sloppy call during split" in required_kinds(plan)


@pytest.mark.parametrize(
    ("plan", "message"),
    [
        (Plan(steps=0, upgrade_from="previous", memory=True), "upgrade_from requires RocksDB"),
        (Plan(upgrade_from="previous", network="relay", faults={"cut": {}}), 'require network = "namespaces"'),
        (Plan(faults={"power-cut": {}, "full-disk": {}}), "exclude faults.full-disk"),
        (Plan(steps=0, old_clients=True), "set upgrade_from"),
        (Plan(steps=0, upgrade_from="0.4"), "has no rolling upgrade"),
        (Plan(steps=0, converts=True, upgrade_from="previous"), "remove upgrade_from"),
        (Plan(faults={"retry-storm": {}}), "requires the workload that retries"),
        (Plan(faults={"damaged-block": {}}, memory=True), "damaged-block requires RocksDB"),
        (Plan(steps=0, at_once=2, groups=plans.GroupPlan(sloppy=True)), "groups.sloppy requires"),
        (Plan(steps=0, node={"quorum": {"w": 1}}, types=plans.TypesPlan()), "set types.sloppy"),
        (Plan(steps=0, zone_loss=0.1), "set zones to at least 2"),
        (Plan(steps=0, linearizable=plans.LinearizablePlan(sentinel_workers=1)), "requires linearizable.redis_workers"),
        (Plan(steps=0, nodes=2, blackout=True), "blackout requires a quorum"),
        (Plan(nodes=2, soaks=True, faults={"kill": {}}), "soaks requires three nodes"),
        (Plan(steps=0, load=plans.LoadPlan(lww=0.6)), "add up to more than 1"),
    ],
)
def test_inconsistent_plan_is_refused(plan: Plan, message: str) -> None:
    with pytest.raises(PlanError, match=message):
        plans.check(plan)


@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        ({"events": ALL_EVENTS}, set()),
        ({"events": ALL_EVENTS, "problems": ["the view differs"]}, {"watches-converge"}),
        ({"events": {"put": 5, "delete": 5}}, {"progress"}),
    ],
)
def test_watch_must_converge_and_deliver_every_type_of_change(fields: dict[str, Any], expected: set[str]) -> None:
    assert broken(WatchCheck(watch="set key", begin_ms=0, end_ms=1, **fields)) == expected


def view_after(*events: Delivery) -> View:
    view = View(WatchHistory(name="test", bucket="bucket", key=b"", is_prefix=True))
    for event in (Delivery(0, "synced"), *events):
        view.apply(event)
    return view


def put(version: str, expires_ms: int = 0) -> Delivery:
    return Delivery(0, "put", b"key", version, Value([version], b"", expires_ms=expires_ms))


def test_view_tells_an_expiry_from_a_delete() -> None:
    delete = Delivery(5_000, "delete", b"key")
    view = view_after(put("a"), delete, put("b", 9_000), delete, put("c", 5_000), delete)

    assert view.drain() == ({"synced": 1, "put": 3, "delete": 2, "expiry": 1}, [])


def test_drained_view_still_detects_missed_and_repeated_changes() -> None:
    view = view_after(put("a"), Delivery(0, "delete", b"key"), put("b"))
    view.drain()

    assert not view.differences({("bucket", b"key"): Value(["b"], b"")})
    assert view.differences({("bucket", b"key"): Value(["c"], b"")})
    assert view.differences({("bucket", b"key"): Value([], b"")})
    view.apply(put("b"))
    assert "changed nothing" in view.drain()[1][0]


def soak(resource: str, per_minute: float, *, minutes: int = 30, pid: int = 1) -> list[Line]:
    """Return samples that rise by 7 and drop every four minutes, on top of a steady growth."""
    values = (50 + 7 * (minute % 4) / 3 + per_minute * minute for minute in range(minutes + 1))
    samples = [ResourceSample("a", 60_000 * at, {resource: value}, pid) for at, value in enumerate(values)]
    return [ResourceSample("b", 0, {}, 2), *samples]


@pytest.mark.parametrize(("resource", "per_minute"), [(MEMORY, 0.6), (DESCRIPTORS, 1), (DISK, 0.2), (WAL, 1)])
def test_cyclic_resource_use_passes_and_steady_growth_fails(resource: str, per_minute: float) -> None:
    assert judge(soak(resource, 0)).promises["levels-off"] == 0
    assert broken(*soak(resource, per_minute)) == {"levels-off"}


def test_a_sampler_that_fails_also_fails_its_run(tmp_path: Path) -> None:
    with pytest.raises(FileNotFoundError), background_thread(lambda stop: (tmp_path / "removed").stat()):
        pass


def test_disk_use_separates_the_logs_from_the_data_and_omits_saved_trees(tmp_path: Path) -> None:
    (tmp_path / "store").mkdir()
    for quarters, name in enumerate(["LOG", "LOG.old.1", "000001.log", "000002.sst", "MANIFEST-000003", "SUMMARY"], 1):
        (tmp_path / "store" / name).write_bytes(bytes(quarters * 2**18))

    assert disk_use(tmp_path) == pytest.approx({INFO_LOG: 0.75, WAL: 0.75, DISK: 2.25}, abs=0.02)


def test_memory_use_excludes_mapped_files() -> None:
    process = psutil.Process()

    assert 0 < memory_use(process) < process.memory_info().rss / 2**20 - 1  # The interpreter's code exceeds 1 MiB.


def test_restarted_node_is_judged_only_by_its_disk_use() -> None:
    assert broken(*soak(MEMORY, 1, pid=0)) == set()
    assert broken(*soak(DISK, 1, pid=0)) == {"levels-off"}


def test_spared_processes_must_be_sampled_and_run_throughout_the_soak() -> None:
    assert broken(*soak(MEMORY, 0), ResourceSample("a", 1_800_001, {MEMORY: 50}, pid=3)) == {"no-crash"}
    assert broken(*soak(MEMORY, 0), ResourceSample("a", 3_600_000, {DISK: 1})) == {"levels-off"}
    assert broken(*soak(MEMORY, 0, pid=0)[1:]) == {"levels-off"}


def test_short_soak_is_reported_as_not_judged(capsys: pytest.CaptureFixture[str]) -> None:
    verdict = judge(soak(MEMORY, 0, minutes=9))
    show(verdict)

    assert "levels-off" not in verdict.promises
    assert "levels-off was NOT JUDGED" in capsys.readouterr().err
