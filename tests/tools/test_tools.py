"""Small runs of the benchmarks and fault tests."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from benchmarks import balance, batch, bookkeeping, memory, scale, throughput
from benchmarks.rebalance import drain, grow, refill
from benchmarks.work import calls
from fault_tests import detection
from fault_tests.floods.garbage import GarbageFlood
from fault_tests.floods.overload import OverloadPlan, overload
from harness.cluster import KillableCluster

from zdynamo.admin.rpc import topology_of
from zdynamo.devtools.load import LoadGenerator, Measurement
from zdynamo.devtools.local_cluster import Child


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[KillableCluster]:
    with KillableCluster(nodes=3, folder=tmp_path_factory.mktemp("cluster"), memory=True) as started:
        started.start_and_open()
        yield started


@pytest.mark.slow
def test_garbage_on_every_port_is_counted_and_harmless(cluster: KillableCluster) -> None:
    verdict = GarbageFlood(cluster, frames=3_000, seed=1).run()

    assert verdict.problems == []
    assert set(verdict.sent) == {"client", "peer", "gossip", "tcp"}
    assert verdict.malformed_counted >= verdict.malformed_sent > 1_000


@pytest.mark.slow
def test_overloaded_cluster_sheds_load_and_recovers(cluster: KillableCluster) -> None:
    verdict = overload(cluster, OverloadPlan(seconds=3.0, capacity_s=1.0))

    assert verdict.recovered_s < float("inf")  # The time depends on the machine, so only the tool limits it.
    assert [problem for problem in verdict.problems if not problem.startswith("latency recovered after")] == []
    assert verdict.answers["Overloaded"] > 0 and verdict.answers["Done"] > 0


@pytest.mark.release
def test_throughput_is_compared_with_bare_pyzmq(cluster: KillableCluster) -> None:
    with LoadGenerator(topology_of(cluster.addresses[0], 5_000), keys=100, value_bytes=100) as load:
        row = throughput.compare(load, "put", 4, throughput.Options(rounds=2, seconds=0.2, keys=100, value_bytes=10))

    assert (row.errors, row.ratio) == (0, round(row.ops_s / row.ceiling_ops_s, 4))


@pytest.mark.release
def test_batch_benchmark_compares_batched_and_single_calls() -> None:
    rows = batch.run(batch.Options(in_flight=[2], seconds=0.2, rounds=1, value_bytes=10)).results

    assert [(row.op, row.in_flight, row.errors) for row in rows] == [("get", 2, 0), ("put", 2, 0)]
    assert all(row.single_keys_s > 0 and row.many_keys_s > 0 and row.of_bare > 0 for row in rows)


@pytest.mark.slow
def test_kills_are_detected_in_time() -> None:
    verdict = detection.run(detection.Options(kills=3, nodes=4))

    assert len(verdict.detected_s) == 3
    assert verdict.accusations == []
    assert verdict.holds


@pytest.mark.slow
def test_short_pause_causes_no_false_positive() -> None:
    verdict = detection.run(detection.Options(minutes=0.084, nodes=3, pauses=True, pause_every_s=3.0, load=200))

    assert (verdict.pauses, verdict.accusations) == (1, [])
    assert verdict.answers > 0


def test_marking_a_live_node_down_counts_as_a_false_positive(tmp_path: Path) -> None:
    events = [("10", "member.suspected", "b"), ("11", "member.down", "b"), ("12", "member.down", "c"),
            ("13", "node.paused", ""), ("14", "member.unreachable", "b"), ("59", "member.down", "c")]  # fmt: skip
    lines = [f'{{"timestamp": "2026-01-01T00:00:{at}Z", "event": "{event}", "member": "{member}"}}\n'
             for at, event, member in events]  # fmt: skip
    node, outages = Child("a", 1, tmp_path), detection.Outages()
    node.log.write_text("no JSON\n" + "".join(lines))
    second = detection.seconds_of("2026-01-01T00:00:00Z")
    outages.spans.append(("b", second + 10, second + 13))
    verdict = detection.Verdict(seed=1, nodes=3, busy=False)

    detection.read_log(node, second, second + 30, outages, verdict)

    assert verdict.accusations == [
        "2026-01-01T00:00:12Z a: member.down c", "2026-01-01T00:00:14Z a: member.unreachable b",
    ]  # fmt: skip
    assert (verdict.stalls, verdict.suspicions) == (1, 0)


@pytest.mark.release
def test_drain_delivers_all_hints_under_load() -> None:
    verdict = drain.run(drain.Options(keys=1_000, seconds=0.5))

    assert (verdict.errors, verdict.missing) == ({}, 0)
    assert verdict.held_most >= 1_000


@pytest.mark.release
def test_refill_restores_identical_records_under_load() -> None:
    verdict = refill.run(refill.Options(keys=1_000, seconds=0.6, round_s=0.3))

    assert [problem for problem in verdict.problems if "throughput" not in problem] == []
    assert set(verdict.records.values()) == {1_000}


@pytest.mark.release
def test_grow_measures_joins_with_and_without_load() -> None:
    verdict = grow.run(grow.Options(keys=1_000, seconds=0.6, round_s=0.3))

    assert [problem for problem in verdict.problems if "throughput" not in problem] == []  # what depends on the machine
    assert 650 < verdict.records < 850


def test_drain_accumulates_request_errors() -> None:
    verdict = drain.Result(3, 1)

    for _ in range(2):
        drain.record_errors(Measurement("put", 1, 0.0, 0.0, 0.0, 1, {"no answer": 3}), verdict)

    assert verdict.errors == {"no answer": 6}


@pytest.mark.release
def test_bookkeeping_measures_every_operation() -> None:
    assert all(us > 0 for us in bookkeeping.run(bookkeeping.Options(rounds=1)).values())


def test_calls_are_counted_on_every_thread_of_a_put() -> None:
    by_thread = calls.run(calls.Options(operations=10))["thread"]

    threads = "client: caller", "client: I/O", "coordinator: process", "replica 1: process", "replica 2: process"
    assert all(by_thread[thread]["put"] > 0 for thread in threads)
    assert by_thread["all nodes: router"] == {"put": 0, "get": 0}


def test_token_ring_assigns_the_next_distinct_present_nodes() -> None:
    owners = balance.next_distinct("abbcad", present="abd")

    assert ["".join(group) for group in owners] == ["abd", "bad", "bad", "adb", "adb", "dab"]


@pytest.mark.release
def test_scale_measures_and_extrapolates_membership_cost() -> None:
    rows, timing = [scale.Row(4), scale.Row(6)], scale.timing_of(rarer=1)
    for row in rows:
        scale.simulate(row, timing)
    scale.run_real(rows[1], timing, seconds=1.0)

    far = scale.extrapolate(rows, 8)

    small, large = rows
    assert 0 < small.pings_bytes_s < large.pings_bytes_s < far.pings_bytes_s
    assert 0 < large.join_known_ms < large.loss_known_ms
    assert large.descriptors > 6 * 5


@pytest.mark.release
def test_memory_benchmark_measures_both_engines() -> None:
    options = memory.Options(keys=2_000, value_bytes=100, minutes=0.02)

    in_memory, on_disk = (memory.measure(engine, options) for engine in ("memory", "rocksdb"))

    assert in_memory.disk_a_key is None and on_disk.disk_a_key is not None and on_disk.disk_a_key > 100
    assert in_memory.full_mib > in_memory.idle_mib
    assert in_memory.growth_percent is not None
