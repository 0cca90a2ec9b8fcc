"""`tools/bench.py service-level`: its figures, the section of the page, and a small run."""

import pytest
from benchmarks.open_loop import service_level, targets
from benchmarks.open_loop.clients import Usage, summarize
from benchmarks.open_loop.worker import AttemptCounter, Call, Trace
from benchmarks.sections.service_level import render
from harness.runner import parse_options, to_document
from msgspec.structs import asdict, replace

from zdynamo.cli.console import WrongUsage
from zdynamo.protocol.admin import SlowEntry
from zdynamo.protocol.client import DescribeNode, Put

FIGURES = asdict(summarize(Trace([Call(0, 0.03)], [(0, 1)]), Usage(0), Usage(1, nodes_s={1: 0.3})))
JOIN = service_level.Row(
    **FIGURES, system="zdynamo", work="join", keys=9, ops_s=500, state="done", undisturbed_p50_ms=1,
    undisturbed_p99_ms=2, gets=service_level.Percentiles(1, 2, 3), puts=service_level.Percentiles(4, 5, 6), slow_log=[],
)  # fmt: skip


@pytest.fixture
def small_nodes(monkeypatch):
    monkeypatch.setenv("ZDYNAMO_CLUSTER_PARTITIONS", "16")
    monkeypatch.setenv("ZDYNAMO_STORAGE_REAP_INTERVAL_MS", "100")


def test_a_call_that_ends_after_the_interval_counts_for_the_latency_but_not_the_goodput():
    trace = Trace([Call(9, 9.5), Call(10, 10.5), Call(11, 14)], attempts=[(9, 5), (10, 1), (11, 2)])

    interval = summarize(trace, Usage(10), Usage(12))

    assert (interval.requests, interval.served_s, interval.p99_ms, interval.attempts) == (2, 0.5, 3_000, 1.5)


def test_a_quick_refusal_counts_as_taking_the_deadline():
    interval = summarize(Trace([Call(0, 0.001, "Overloaded")]), Usage(0), Usage(1))

    assert (interval.served_s, interval.p50_ms, interval.errors) == (0, 5_000, {"Overloaded": 1})


def test_every_repetition_of_a_put_is_an_attempt_but_a_probe_is_not():
    put = Put(b"put", "", 1, "bucket", b"key", b"", "")
    counter = AttemptCounter()

    counter.add([put, DescribeNode(b"probe", "")], now_s=1)
    counter.add([replace(put, attempt=2), replace(put, attempt=3)], now_s=2)

    assert counter.by_call() == [(1, 3)]


def test_a_stall_of_the_puts_does_not_appear_in_the_percentiles_of_the_gets():
    trace = Trace([Call(0, 0.002), Call(0, 0.6, is_put=True)])

    gets, puts = (service_level.percentiles_of(trace, Usage(0), Usage(1), is_put=each) for each in (False, True))

    assert (gets.p999_ms, puts.p999_ms) == (2, 600)


def test_the_section_names_the_longest_stall_of_the_measurement_and_not_one_of_the_warm_up():
    warm_up = SlowEntry(9_000, 900, "a", ("node",), "stall")
    short = SlowEntry(11_000, 120, "b", ("peer a",), "stall")
    long = SlowEntry(9_900, 640, "a", ("disk", "node"), "put")

    row = replace(JOIN, slow_log=service_level.longest_since(10, [warm_up, short, long]))

    assert row.slow_log == [long, short]
    assert "| 640, disk |" in "\n".join(render(service_level.Result(9, [JOIN, row])))


def test_only_this_checkout_must_meet_the_service_level_but_all_must_begin_the_work():
    bad = replace(JOIN, state="waiting", p999_ms=300, errors={"Overloaded": 2})

    assert list(service_level.find_problems(JOIN)) == []
    assert len(list(service_level.find_problems(bad))) == 3
    assert list(service_level.find_problems(replace(bad, system="zdynamo 0.7"))) == [
        "join: zdynamo 0.7 did not begin the work within 1 s"
    ]


def test_good_rounds_do_not_hide_a_bad_one():
    rows = [replace(JOIN, p999_ms=900, state="running"), JOIN, JOIN]

    text = "\n".join(render(service_level.Result(9, rows)))

    assert "| Join, unfinished | Missed |" in text
    assert "Unfinished work was still running" in text
    assert "| 30 (30 to 900) | 3 (3 to 3) | 6 (6 to 6) | 0 |" in text


def test_the_section_omits_a_baseline_and_names_an_aborted_situation():
    rows = [JOIN, replace(JOIN, system="zdynamo 0.7", failed=5)]

    text = "\n".join(render(service_level.Result(9, rows, aborted=["kill"])))

    assert "| Join | Met | 1 | 30 | 30 | 30 | 3 | 6 | 0 | 0 + 0.3 | - |" in text
    assert 'The situation "kill" ended with an error' in text


def test_an_unknown_baseline_is_a_usage_error():
    with pytest.raises(WrongUsage, match=r"pass a release \(.*\), a git commit, or a checkout"):
        targets.find_interpreters(["no-such-commit"])


@pytest.mark.release
def test_a_small_compaction_and_a_small_wave_complete_under_load(small_nodes):
    flags = "--work compaction expiry --keys 200 --expiring 1 --rate 50 --seconds 2"
    options, _ = parse_options(service_level.Options, flags.split())

    rows = to_document(service_level.run(options))["results"]

    assert [(row["state"], row["failed"]) for row in rows] == [("done", 0)] * 2
    assert all(row["requests"] and row["seconds"] for row in rows)
