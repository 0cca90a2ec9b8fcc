"""`tools/bench.py throttle`: its targets, its section of the benchmarks page, and a small run."""

from functools import partial

from benchmarks import page
from benchmarks.rebalance import throttle
from benchmarks.rebalance.throttle import Options, Result, Row, missed_targets
from benchmarks.report import Report
from benchmarks.volume.steady_load import on_new_cluster
from msgspec.structs import replace

ROW = Row("refill", 1_000, 5_000, 10.0, 40.0, 2.0, 4.0, 10.0, 30.0)


def test_a_quarter_of_the_idle_speed_and_three_times_the_latency_are_the_limits():
    assert list(missed_targets(ROW)) == []
    assert list(missed_targets(replace(ROW, loaded_s=50.0, p99_ms=31.0))) == [
        "refill: the p99 rose to 3.1 times the undisturbed one",
        "refill: the speed fell to 20% of the idle speed",
    ]


def test_a_repeated_run_does_not_replace_a_failed_one(tmp_path):
    failed = Result(1_000, [replace(ROW, p99_ms=900)], problems=["refill: 5 requests failed with Overloaded"])
    report = Report()
    for result in (failed, Result(1_000, [ROW]), Result(1_000, [ROW])):
        report.add("throttle", page.Section("", 1, 1.0, throttle=result, source="same"))

    text = page.write_page(report.sections, tmp_path).read_text()

    assert "| p99, undisturbed | 10 (10 to 10) |\n| p99 | 30 (30 to 900) |" in text
    assert "| Slowdown | 3 (3 to 90) |\n| Runs with failed requests | 1 of 3 |" in text
    assert "| Failed requests | 5 |" in text


def test_failed_requests_are_summed_by_work_and_error(tmp_path):
    rows = [ROW, replace(ROW, work="expiry", control_p99_ms=20.0)]
    problems = [
        ["expiry: 1,001 requests failed with Overloaded", "expiry: 2 requests failed with OutcomeUnknown"],
        ["expiry: 30 requests failed with Overloaded", "control: 7 requests failed with Overloaded"],
        ["refill: the speed fell to 20% of the idle speed"],
    ]
    report = Report()
    for each in problems:
        report.add("throttle", page.Section("", 1, 1.0, throttle=Result(1_000, rows, problems=each), source="same"))

    text = page.write_page(report.sections, tmp_path).read_text()

    assert [line for line in text.splitlines() if line.startswith(("| Runs", "| Failed"))] == [
        "| Runs with failed requests | 0 of 3 | 2 of 3 |",
        "| Failed requests | 0 | 1,033 |",
        "| Failed with `Overloaded` | 0 | 1,031 |",
        "| Failed with `OutcomeUnknown` | 0 | 2 |",
        "| Failed in the control with `Overloaded` | - | 7 |",
    ]


def test_a_small_refill_completes_under_load():
    result = throttle.run(Options(["refill"], keys=5_000, load=0.05, seconds=0.6))

    assert result.results[0].p50_ms > 0
    assert [problem for problem in result.problems if "failed" in problem] == []


def test_a_wave_is_compared_with_its_control():
    wave = replace(ROW, work="expiry", idle_s=None, p99_ms=400.0)

    assert list(missed_targets(replace(wave, control_p99_ms=200.0))) == []
    assert list(missed_targets(replace(wave, control_p99_ms=100.0))) == [
        "expiry: the p99 rose to 4.0 times that of the control"
    ]


def test_a_small_control_runs():
    measure = partial(throttle.measure_control, replace(ROW, ops_s=100, loaded_s=0.5), Options(seconds=0.1))

    p99_ms, errors = on_new_cluster(1_000, measure)

    assert p99_ms > 0 and not errors
