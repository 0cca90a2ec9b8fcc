"""`tools/bench.py throttle`: its targets, its section of the benchmarks page, and a small run."""

from benchmarks import page
from benchmarks.rebalance import throttle
from benchmarks.rebalance.throttle import Options, Result, Row, missed_targets
from msgspec.structs import replace

ROW = Row("refill", 1_000, 5_000, 10.0, 40.0, 2.0, 4.0, 10.0, 30.0)


def test_a_quarter_of_the_idle_speed_and_three_times_the_latency_are_the_limits():
    assert list(missed_targets(ROW)) == []
    assert list(missed_targets(replace(ROW, loaded_s=50.0, p99_ms=31.0))) == [
        "refill: the p99 rose to 3.1 times the undisturbed one",
        "refill: the speed fell to 20% of the idle speed",
    ]


def test_the_page_shows_each_latency_next_to_the_undisturbed_one(tmp_path):
    sections = {"throttle": page.Section("", 1, 1.0, throttle=Result(1_000, [ROW]))}

    text = page.write_page(sections, tmp_path).read_text()

    assert "| Refill of a lost disk | 1,000 | 5,000 | 10 | 40 | 4 (2) | 30 (10) |" in text


def test_a_small_refill_completes_under_load():
    result = throttle.run(Options(["refill"], keys=5_000, load=0.05, seconds=0.6))

    assert result.results[0].p50_ms > 0
    assert [problem for problem in result.problems if "failed" in problem] == []
