"""Chaos plans, verdicts, and each kind of fault on a small cluster."""

import json
import os
import signal
import subprocess
import sys
import threading
import tomllib
from pathlib import Path
from random import Random

import pytest
from fault_tests.experiment import plan as plans
from fault_tests.experiment.convergence import converge
from fault_tests.experiment.history import (
    SLOPPY,
    STRICT,
    BackupSpan,
    Call,
    Convergence,
    FaultRecord,
    FinalValues,
    Header,
    HistoryDamaged,
    Line,
    LoadSpan,
    NodeExit,
    QuietSpan,
    RebalanceSpan,
    Recorder,
    RestoredValues,
    UnownedData,
    UpgradeSpan,
    check_complete,
    read,
    written_keys,
)
from fault_tests.experiment.plan import KINDS, LoadPlan, Plan, PlanError
from fault_tests.experiment.run import Experiment, cluster_of, is_exit_expected, run_plan
from fault_tests.experiment.verdict import judge
from fault_tests.faults.cluster import ChaosCluster, as_toml
from fault_tests.workloads.clients import clients_of
from fault_tests.workloads.workers import PacedWorker, running, working
from harness.cluster import wait_until
from harness.releases import PREVIOUS
from msgspec.structs import replace
from support.hosts import needs_hosts

from zdynamo import Client
from zdynamo.cli.devtools.local_cluster import ClusterFailed

CHAOS = Path(__file__).parent.parent.parent / "tools" / "chaos.py"
SMALL = LoadPlan(workers=4, clients=2, rate=200, keys=20, sets=5)


def put(value: str, at_ms: float, **fields: object) -> Call:
    return call("put", at_ms, value=value, **fields)


def call(kind: str, at_ms: float, *, bucket: str = STRICT, key: str = "k", **fields: object) -> Call:
    return Call(
        worker=1, client="client-0", kind=kind, bucket=bucket, key=key, begin_ms=at_ms, took_ms=2.0, deadline_ms=500,
        **fields,
    )  # type: ignore[arg-type]  # fmt: skip


def violations(*lines: Line) -> dict[str, int]:
    """Count the violations by guarantee."""
    return {promise: count for promise, count in judge(lines).promises.items() if count}


def test_a_retried_put_may_return_only_after_a_fallback_or_a_lost_disk() -> None:
    three_nodes = Header("kills", 1, 3, owners_only=True)
    lines = (
        put("one", 10, bucket=SLOPPY, doubled=True),
        call("delete", 20, bucket=SLOPPY, context_values=("one",)),
        FinalValues(SLOPPY, "k", ("one",)),
    )

    assert violations(three_nodes, *lines) == {"no-resurrection": 1}
    assert violations(Header("links", 1, 5), *lines) == {}
    assert violations(three_nodes, FaultRecord(kind="lost-disk", what="a", at_ms=0, ended_ms=5), *lines) == {}
    assert violations(three_nodes, UpgradeSpan(PREVIOUS, 0, 15), *lines) == {"no-resurrection": 1}


def test_with_default_quorums_a_stale_read_is_excused_only_in_the_sloppy_bucket() -> None:
    header = Header("links", 1, 5, is_strict_by_default=True)

    def stale_read(bucket: str) -> tuple[Line, ...]:
        puts = put("one", 0, bucket=bucket), put("two", 2_000, bucket=bucket, context_values=("one",))
        return *puts, call("get", 4_000, bucket=bucket, siblings=("one",)), FinalValues(bucket, "k", ("two",))

    assert "regular-reads" in violations(header, *stale_read("default"))
    assert violations(header, *stale_read(SLOPPY)) == {}
    assert "regular-reads" in violations(header, UpgradeSpan(PREVIOUS, 0, 3_000), *stale_read("default"))
    assert violations(replace(header, is_strict_by_default=False), *stale_read("default")) == {}


SPLIT = FaultRecord(kind="split", what="split", at_ms=0, ended_ms=30_000)
RETRIED = put("one", 10, bucket=SLOPPY, doubled=True)


def violations_after_replacing(first: Call, *conditions: Line, final: tuple[str, ...] = ("one", "two")) -> set[str]:
    """Return the violated guarantees if a put is replaced long after its deadline."""
    second = put("two", 20_000, bucket=first.bucket, context_values=("one",))
    return set(violations(*conditions, first, second, LoadSpan(0, 60_000), FinalValues(first.bucket, "k", final)))


def test_a_replaced_put_may_return_late_only_after_a_retry_with_fallbacks_during_a_fault() -> None:
    rejected = {"no-resurrection", "no-needless-siblings"}

    assert violations_after_replacing(RETRIED, SPLIT) == set()
    assert violations_after_replacing(replace(RETRIED, doubled=False), SPLIT) == rejected
    assert violations_after_replacing(replace(RETRIED, bucket=STRICT), SPLIT) == rejected
    assert violations_after_replacing(RETRIED, SPLIT, Header("kills", 1, 3, owners_only=True)) == rejected
    assert violations_after_replacing(RETRIED, replace(SPLIT, at_ms=10_000)) == rejected
    assert violations_after_replacing(RETRIED, replace(SPLIT, ended_ms=5)) == rejected


@pytest.mark.parametrize(
    ("final", "broken"),
    [
        (("one",), "no-lost-write"),
        (("two", "never put"), "one-answer"),
        (("one", "one", "two"), "no-needless-siblings"),
    ],
)
def test_a_retry_during_a_fault_excuses_no_lost_phantom_or_repeated_value(final: tuple[str, ...], broken: str) -> None:
    assert violations_after_replacing(RETRIED, SPLIT, final=final) == {broken}


@pytest.mark.parametrize(("late_ms", "broken"), [(1_010, {}), (1_201, {"answer-in-time": 1})])
def test_a_call_must_give_up_one_second_after_its_deadline(late_ms: int, broken: dict[str, int]) -> None:
    failed = call("get", 0, outcome="nothing")

    assert violations(replace(failed, took_ms=failed.deadline_ms + late_ms)) == broken


def test_a_call_that_never_returns_fails_the_run() -> None:
    called = threading.Event()
    released = threading.Event()

    class StuckWorker(PacedWorker):
        def step(self) -> None:
            called.set()
            released.wait()

    worker = StuckWorker("stuck", Random(0), interval_s=0, deadline_ms=1)
    worker.timeout_s = 0

    with pytest.raises(ClusterFailed, match="a call of stuck did not return"), running([worker]):
        called.wait()
    released.set()
    worker.join()


@pytest.mark.parametrize(
    ("setting", "expected_line"),
    [("must_converge_s = 0.001", Convergence), ("[node.storage]\nunknown = 1", Header)],
    ids=["violation", "no verdict"],
)
def test_a_failed_run_keeps_its_history_and_logs(tmp_path: Path, setting: str, expected_line: type) -> None:
    plan = tmp_path / "plan.toml"
    plan.write_text(
        "steps = 1\ncalm_s = [0.3, 0.3]\nfault_s = [0.2, 0.2]\ndetect_s = 0\nquiet_s = 0\nconverge_s = 0\n"
        f"{setting}\n[load]\nrate = 50\n[faults.pause]\n"
    )
    environment = os.environ | {"TMPDIR": str(tmp_path)}

    command = [sys.executable, CHAOS, "--plan", plan]
    done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)

    (kept,) = tmp_path.glob("zdynamo-chaos-*")
    assert done.returncode == 1
    assert f"logs are in {kept}\n" in done.stderr
    assert expected_line in map(type, read(kept / "history.jsonl"))
    assert sorted(log.name for log in kept.glob("*.log")) == ["a.log", "b.log", "c.log"]


def test_valid_history_has_no_violations() -> None:
    lines = (
        put("one", 0),
        put("two", 10, context_values=("one",)),
        call("get", 20, siblings=("two",)),
        LoadSpan(0, 100),
        FinalValues(STRICT, "k", ("two",)),
        Convergence(keys=1, by_itself_s=1.0),
    )

    assert judge(lines).holds
    assert violations(*lines) == {}


@pytest.mark.parametrize(
    ("lines", "broken"),
    [
        ((put("one", 0), FinalValues(STRICT, "k", ())), "no-lost-write"),
        (
            (put("one", 0), call("delete", 2_000, context_values=("one",)), FinalValues(STRICT, "k", ("one",))),
            "no-resurrection",
        ),
        ((put("one", 0), call("get", 100)), "regular-reads"),
        (
            (
                put("one", 0, bucket=SLOPPY),
                put("two", 2_000, bucket=SLOPPY, context_values=("one",)),
                call("get", 2_010, bucket=SLOPPY, siblings=("one", "two")),
            ),
            "no-needless-siblings",
        ),
        ((put("one", 0, outcome="nothing"), call("get", 10, siblings=("one",))), "one-answer"),
        ((call("get", 0, siblings=("never put",)),), "one-answer"),
        ((Convergence(keys=5, by_itself_s=None, differed=2, left=1),), "convergence"),
        ((Convergence(keys=5, hints=7, hints_left=2, by_itself_s=1.0),), "hints-drain"),
        ((NodeExit("a exited with status 1: AssertionError", 9),), "no-crash"),
        ((Convergence(keys=5, hints=None, hints_left=None, by_itself_s=1.0),), "hints-drain"),
        ((UnownedData(partitions=None, records=0),), "nothing-left-over"),
        ((UnownedData(partitions=1, records=0),), "nothing-left-over"),
        ((UnownedData(partitions=0, records=1),), "nothing-left-over"),
    ],
)
def test_violation_is_reported_under_its_guarantee(lines: tuple[Line, ...], broken: str) -> None:
    assert violations(*lines) == {broken: 1}


@pytest.mark.parametrize(
    ("convergence", "broken"),
    [
        (Convergence(keys=5, trees_s=2.0, by_itself_s=9.0), 0),
        (Convergence(keys=5, trees_s=2.0, by_itself_s=9.0, differed_until_s=6.0), 1),
        (Convergence(keys=5, trees_s=6.0, by_itself_s=9.0), 1),
        (Convergence(keys=5, trees_s=None, by_itself_s=None), 2),
        (Convergence(keys=5, began_ms=3_000, trees_s=3.0, by_itself_s=9.0), 0),
        (Convergence(keys=5, began_ms=3_000, trees_s=3.1, by_itself_s=9.0), 1),
    ],
)
def test_convergence_deadline_applies_to_trees_and_records(convergence: Convergence, broken: int) -> None:
    healed = FaultRecord(kind="halves", what="halves", at_ms=0, ended_ms=min(1_000, int(convergence.began_ms)))
    verdict = judge([Header("plan", 1, 3, 5.0), healed, convergence])

    assert len(verdict.violations) == broken


def test_slow_or_failed_calls_around_a_fault_violate_service() -> None:
    run, kill = (
        Header("one-kill", 1, 3, must_p999_ms=250),
        FaultRecord(kind="kill", what="kill -9 a", at_ms=100, ended_ms=200),
    )
    slow, failed = replace(put("one", 50), took_ms=251.0), call("get", 60, outcome="nothing", answer="QuorumNotMet")
    late = replace(put("two", 700), took_ms=300.0)

    assert violations(run, kill, put("one", 50), late) == {}
    assert violations(run, kill, slow) == {"service": 1}
    assert violations(run, kill, failed) == {"service": 1}
    assert violations(Header("kills", 1, 3), kill, slow, failed) == {}


def test_a_late_rejoin_violates_resume_only_after_link_faults() -> None:
    cut = FaultRecord(kind="cut", what="a and b cut", at_ms=0, ended_ms=1, rejoined_s=10.1, must_rejoin_s=10)

    assert violations(cut) == {"resume": 1}
    assert violations(replace(cut, rejoined_s=9.9)) == violations(replace(cut, must_rejoin_s=0)) == {}


def test_without_nftables_the_command_says_so_and_uses_the_relay(tmp_path: Path) -> None:
    plan = tmp_path / "cut.toml"
    plan.write_text("steps = 1\nmemory = true\ncalm_s = [0.2, 0.2]\nfault_s = [0.5, 0.5]\n[faults.cut]\n")
    command = [sys.executable, CHAOS, f"--plan={plan}", "--rate=100"]

    relayed, refused = (
        subprocess.run([*command, *flags], env=os.environ | {"PATH": ""}, capture_output=True, text=True, check=False)
        for flags in ([], ["--network=namespaces"])
    )

    assert relayed.returncode == 0
    assert "failed run" not in relayed.stderr
    assert "nftables, util-linux, so link faults use a TCP relay" in relayed.stderr.splitlines()[0]
    assert (refused.returncode, refused.stderr.count("\n")) == (2, 1)


def test_only_a_disk_fault_explains_a_node_exit() -> None:
    full = FaultRecord(kind="full-disk", what="disk of a limited to 0 MiB free", at_ms=1)
    stuck = FaultRecord(kind="stuck", what="files of b cannot grow", at_ms=1)
    killed = FaultRecord(kind="kill", what="kill -9 c", at_ms=1)

    assert [is_exit_expected(name, [full, stuck, killed]) for name in "abc"] == [True, True, False]


def test_expected_exit_is_listed_but_is_no_violation() -> None:
    ended = NodeExit("a exited with status 1: the disk is full", 9, expected=True)

    verdict = judge([ended])

    assert (verdict.holds, verdict.ended) == (True, ["a exited with status 1: the disk is full"])


def test_read_in_the_same_millisecond_as_a_write_may_miss_it() -> None:
    written = put("one", 0.9)  # ends at 2.9

    assert violations(written, call("get", 2.5)) == {}
    assert violations(written, call("get", 4.1)) == {"regular-reads": 1}


def test_statistics_cover_fault_windows_and_outages() -> None:
    calls = [call("get", at_ms, outcome="ok" if at_ms != 5_000 else "nothing") for at_ms in range(0, 10_000, 1_000)]
    fault = FaultRecord(kind="kill", what="kill -9 a", at_ms=4_600, detected_s=1.5, waited=True)

    verdict = judge([*calls, fault, LoadSpan(0, 10_000)])

    assert verdict.latency.count == 10
    assert (verdict.around["kill"].count, verdict.around["kill"].failed) == (1, 1)
    assert verdict.longest_without_service_s == 2.0
    assert verdict.longest_without_service_of_one_worker_s == 1.002
    assert verdict.detected is not None and verdict.detected.median_s == 1.5


@pytest.mark.parametrize(
    ("took_ms", "outcome", "broken"), [(30.0, "ok", 0), (31.0, "ok", 1), (1.0, "nothing", 1), (31.0, "nothing", 2)]
)
def test_rebalancing_latency_is_limited_relative_to_steady_state(took_ms: float, outcome: str, broken: int) -> None:
    span = RebalanceSpan(what="d joins", at_ms=0, ended_ms=1_000), QuietSpan(2_000, 3_000)
    meanwhile = replace(call("get", 500, outcome=outcome), took_ms=took_ms)
    between = replace(call("get", 2_500), took_ms=10.0)

    verdict = judge([Header("resize", 1, 3, must_p99_times=3), meanwhile, between, *span])

    assert verdict.changing is not None and verdict.changing.p99_ms == took_ms
    assert verdict.promises["service"] == broken


@pytest.mark.parametrize(("at_ms", "outcome", "broken"), [(250, "ok", 0), (250, "nothing", 1), (600, "ok", 1)])
def test_a_fault_during_a_rebalance_may_delay_calls_but_not_fail_them(at_ms: int, outcome: str, broken: int) -> None:
    spans = RebalanceSpan(what="d joins", at_ms=0, ended_ms=1_000), QuietSpan(2_000, 3_000)
    kill = FaultRecord(kind="kill", what="a", at_ms=100, ended_ms=200, rejoined_s=0.3)
    slow = replace(call("get", at_ms, outcome=outcome), took_ms=100.0)
    usual = [replace(call("get", begin_ms), took_ms=10.0) for begin_ms in (900, 2_500)]

    verdict = judge([Header("resize", 1, 3, must_p99_times=3), kill, slow, *usual, *spans])

    assert verdict.promises["service"] == broken


@pytest.mark.parametrize(
    ("held", "broken"),
    [
        (("before", "during"), {}),
        (("before",), {}),
        ((), {"no-lost-write": 1}),
        (("before", "after"), {"one-answer": 1}),
    ],
)
def test_restored_cluster_must_contain_earlier_writes_and_no_later_ones(
    held: tuple[str, ...], broken: dict[str, int]
) -> None:
    there = FinalValues(STRICT, "k", ("before", "during", "after"))
    puts = [put(value, at_ms, context_values=()) for value, at_ms in {"before": 0, "during": 15, "after": 40}.items()]

    verdict = judge([*puts, BackupSpan(10, 30), there, RestoredValues(STRICT, "k", held)])

    assert {promise: count for promise, count in verdict.promises.items() if count} == broken


def test_saved_history_yields_the_same_verdict(tmp_path: Path) -> None:
    file = tmp_path / "history.jsonl"
    with file.open("wb") as opened:
        recorder = Recorder(opened)
        end = (LoadSpan(0, 10), FinalValues(STRICT, "k", ()), Convergence(keys=1, by_itself_s=0.5))
        for line in (Header("kills", 1, 3), put("one", 0), *end):
            recorder.add(line)

    done = subprocess.run([sys.executable, CHAOS, "--check", file, "--json"], capture_output=True, check=False)

    assert judge(read(file)) == judge(recorder.lines)
    assert done.returncode == 1
    assert json.loads(done.stdout)["promises"]["no-lost-write"] == 1


def test_incomplete_history_is_rejected(tmp_path: Path) -> None:
    end = (LoadSpan(0, 10), Convergence(keys=1, by_itself_s=0.5), FinalValues(STRICT, "k", ("one",)))
    whole = (Header("kills", 1, 3), put("one", 0), *end)
    check_complete(whole)
    for left_out in (0, 2, 3, 4):
        with pytest.raises(HistoryDamaged, match=r"is incomplete: it lacks the"):
            check_complete(whole[:left_out] + whole[left_out + 1 :])
    with pytest.raises(HistoryDamaged, match="lacks the count of unowned data"):
        check_complete([*whole, RebalanceSpan(what="d joins", at_ms=0, ended_ms=1)])
    empty = tmp_path / "history.jsonl"
    empty.touch()

    done = subprocess.run([sys.executable, CHAOS, "--check", empty], capture_output=True, text=True, check=False)

    assert (done.returncode, done.stdout, done.stderr.count("\n")) == (2, "", 1)


def test_damaged_history_error_names_the_line(tmp_path: Path) -> None:
    file = tmp_path / "history.jsonl"
    file.write_text('{"type":"load","from_ms":0,"until_ms":1}\n{"type":"nonsense"}\n')

    with pytest.raises(HistoryDamaged, match="line 2"):
        read(file)


@pytest.mark.parametrize("path", plans.all_files(), ids=lambda path: path.stem)
def test_bundled_plan_is_valid_and_has_a_description(path: Path) -> None:
    plan = plans.load(path)

    assert plan.about
    assert plan.kinds()


@pytest.mark.parametrize("flag", ["--steps", "--seconds", "--nodes", "--workers", "--rate"])
def test_zero_sized_run_is_rejected(flag: str) -> None:
    done = subprocess.run([sys.executable, str(CHAOS), flag, "0"], capture_output=True, text=True, check=False)

    assert (done.returncode, done.stdout) == (2, "")
    assert "expected a positive" in done.stderr and done.stderr.count("\n") == 1


@pytest.mark.parametrize(
    ("text", "complaint"),
    [
        ("nodse = 3", "nodse is unknown; use one of: about, at_once, backs_up"),
        ("[load]\nrtae = 3", "load.rtae is unknown; use one of: archive, clients"),
        ("[load.mix]\nnwe = 3", "load.mix.nwe is unknown; use one of: blind, delete"),
        ("[faults.kil]", "faults.kil is unknown; use one of: blink, bridge"),
        ("[faults.kill]\nwieght = 3", "faults.kill.wieght is unknown; use one of: weight"),
        ("[faults.kill]\nweight = 0", "faults.kill.weight: expected `float` > 0"),
        ("nodes = 'three'", "nodes: expected `int`, got `str`"),
        ("nodes = 2\n[faults.bridge]", "faults.bridge needs 3 nodes, but the plan has 2"),
        ("calm_s = [2, 1]\n[faults.kill]", "calm_s is [2, 1]: put the lower bound first"),
        ("nodes = 3", "the plan has no faults"),
        ("[faults.kill]\nweight = inf", "faults.kill.weight: expected `float` <= 1000000.0"),
        ("calm_s = [0, inf]\n[faults.kill]", "calm_s[1]: expected `float` <= 86400.0"),
        ("[faults.full-disk]\nleft_mib = []", "faults.full-disk.left_mib: expected `array` of length >= 1"),
        ("[faults.clock]\noffset_ms = [inf, inf]", "faults.clock.offset_ms[0]: expected `float` <= 100000000000.0"),
        ("[node.storage]\nsync = 2026-11-26\n[faults.kill]", "node"),
        ("nodes =", "is not valid TOML"),
        ("joining = 20\n[faults.kill]", "joining = 20 for 10 steps exceeds the limit of 100 nodes"),
    ],
)
def test_invalid_plan_error_names_the_problem(tmp_path: Path, text: str, complaint: str) -> None:
    file = tmp_path / "plan.toml"
    file.write_text(text)

    with pytest.raises(PlanError) as refused:
        plans.check(plans.load(file))

    assert complaint in str(refused.value)
    assert "\n" not in str(refused.value)


def test_command_rejects_an_invalid_plan_in_one_line(tmp_path: Path) -> None:
    file = tmp_path / "plan.toml"
    file.write_text("nodse = 3")

    done = subprocess.run([sys.executable, CHAOS, "--plan", file], capture_output=True, text=True, check=False)

    assert (done.returncode, done.stderr.count("\n")) == (2, 1)
    assert "nodse is unknown" in done.stderr


@pytest.mark.slow
@pytest.mark.parametrize("network", ["relay", pytest.param("namespaces", marks=needs_hosts)])
def test_each_kind_of_fault_is_injected_without_violations(tmp_path: Path, network: str) -> None:
    kinds = sorted(set(KINDS) - {"kill", "full-disk", "lost-disk", "stuck", "power-cut", "damaged-block"})
    kinds = [kind for kind in kinds if network == "relay" or KINDS[kind].needs == "relay"]
    plan = Plan(
        steps=1, calm_s=(0.2, 0.2), fault_s=(0.6, 0.6), detect_s=1.0, load=SMALL, faults={kind: {} for kind in kinds},
        network=network,
    )  # fmt: skip
    recorder = Recorder()

    with cluster_of(plan, 1, tmp_path) as cluster:
        cluster.start_and_open()
        clients = clients_of(cluster, 5_000)
        with working(SMALL, clients, recorder, 1):
            for kind in kinds:
                Experiment(replace(plan, faults={kind: {}}), 1, tmp_path, cluster, recorder, lambda **_: None).steps()
        converge(clients[0].client, written_keys(recorder.lines), recorder, 0.0, cluster)
        for each in clients:
            each.close()

    verdict = judge(recorder.lines)
    assert verdict.violations == []
    assert verdict.faults == dict.fromkeys(kinds, 1)
    assert verdict.acknowledged > 500


@pytest.mark.slow
def test_backup_under_load_is_restored(tmp_path: Path) -> None:
    plan = Plan(
        steps=1, backs_up=True, calm_s=(0.2, 0.2), fault_s=(0.2, 0.2), detect_s=0, load=SMALL, faults={"kill": {}}
    )
    recorder = Recorder()

    run_plan(plan, "backups", 1, tmp_path, recorder, lambda **_: None)

    assert judge(recorder.lines).violations == []
    assert sum(isinstance(line, RestoredValues) and bool(line.values) for line in recorder.lines) > 50


@pytest.mark.slow
def test_joins_and_leaves_with_faults_lose_no_data(tmp_path: Path) -> None:
    plan = Plan(
        nodes=3, joining=1, steps=1, calm_s=(0.2, 0.2), middle_s=(0, 0), fault_s=(0.2, 0.2), detect_s=0, load=SMALL,
        faults={"kill": {}},
    )  # fmt: skip
    recorder = Recorder()

    run_plan(plan, "resize", 1, tmp_path, recorder, lambda **_: None)

    check_complete(recorder.lines)
    verdict = judge(recorder.lines)
    assert verdict.violations == []
    assert [change.what.split()[1] for change in verdict.changes] == ["join", "leave"]
    assert verdict.faults == {"kill": 2}


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["kill", "restart"])
def test_crash_is_reported_even_if_the_node_is_the_next_victim(tmp_path: Path, kind: str) -> None:
    plan = Plan(steps=1, calm_s=(0, 0), fault_s=(0, 0), detect_s=0, load=SMALL, faults={kind: {}})
    recorder = Recorder()

    with cluster_of(plan, 1, tmp_path) as cluster:
        cluster.start_and_open()
        runner = Experiment(plan, 1, tmp_path, cluster, recorder, lambda **_: None)
        for name in cluster.names:  # whichever is struck
            crash(cluster, name)
            cluster.kill_node(name) if kind == "kill" else cluster.terminate(name)
            cluster.restart_node(name)
            wait_until(cluster.all_alive)
        runner.steps()
        crash(cluster, "b")
        runner.finish()

    verdict = judge(recorder.lines)
    assert [message[:22] for message in verdict.ended] == [f"{name} exited with status -" for name in "abcb"]
    assert verdict.promises["no-crash"] == 4


@pytest.mark.slow
def test_node_that_ignores_sigterm_is_reported(tmp_path: Path) -> None:
    with cluster_of(Plan(load=SMALL), 1, tmp_path) as cluster:
        cluster.start_and_open()
        cluster.pause("b")
        cluster.terminate("a", "b")

        assert cluster.exits() == ["b did not stop within 10 s of SIGTERM"]


@pytest.mark.slow
def test_unresponsive_node_is_not_counted_as_empty(tmp_path: Path) -> None:
    recorder = Recorder()
    with cluster_of(Plan(nodes=2, memory=True), 1, tmp_path) as cluster, Client(cluster.addresses[0]) as client:
        cluster.start_and_open()
        wait_until(lambda: (cluster.count_hints(), cluster.count_unowned_partitions()) == (0, 0))
        cluster.kill_node("b")

        assert (cluster.count_hints(), cluster.count_unowned_partitions()) == (None, None)
        converge(client, [], recorder, cluster=cluster)

    assert violations(*recorder.lines) == {"hints-drain": 1}


def crash(cluster: ChaosCluster, name: str) -> None:
    process = cluster.child(name).process
    assert process
    process.send_signal(signal.SIGABRT)
    process.wait()


@pytest.mark.parametrize(
    ("flags", "complaint"),
    [
        (["--history", "{folder}/not/there.jsonl"], "there.jsonl cannot be written: No such file or directory"),
        (["--keep", "{folder}/file"], "file cannot be used: "),
        (["--keep", "{folder}"], "is not empty: choose another directory"),
        (["--nodes", "30"], "nodes: expected `int` <= 26"),
        (["--workers", "5000"], "load.workers: expected `int` <= 200"),
        (["--rate", "nan"], "--rate: expected a positive number, got 'nan'"),
    ],
)
def test_invalid_flags_are_rejected_in_one_line(tmp_path: Path, flags: list[str], complaint: str) -> None:
    (tmp_path / "file").touch()
    command = [sys.executable, str(CHAOS), "--steps", "1", *(flag.format(folder=tmp_path) for flag in flags)]

    done = subprocess.run(command, capture_output=True, text=True, check=False)

    assert done.returncode == 2
    assert complaint in done.stderr.splitlines()[-1]
    assert "Traceback" not in done.stderr


def test_node_settings_support_nested_tables() -> None:
    settings = {"node": {"zone": "r1"}, "buckets": {"carts": {"w": 3, "ends": "lww"}}}

    assert tomllib.loads(as_toml(settings)) == settings


@pytest.mark.slow
def test_command_runs_kills_and_disk_faults(tmp_path: Path) -> None:
    plan = tmp_path / "plan.toml"
    plan.write_text(
        "steps = 3\nat_once = 2\ncalm_s = [0.3, 0.3]\nfault_s = [0.5, 0.5]\nconverge_s = 1\n"
        "[load]\nrate = 200\n[faults.kill]\n[faults.full-disk]\n[faults.stuck]\n[faults.lost-disk]\n"
    )

    command = [sys.executable, CHAOS, "--plan", plan, "--seed", "3", "--json", "--history", tmp_path / "history.jsonl"]
    done = subprocess.run(command, capture_output=True, text=True, check=False)

    verdict = json.loads(done.stdout)
    assert done.returncode == 0, verdict["violations"]
    assert verdict["holds"] and sum(verdict["faults"].values()) + sum(verdict["skipped"].values()) == 6
    assert {line.bucket for line in read(tmp_path / "history.jsonl") if isinstance(line, Call)} == {STRICT, SLOPPY}
