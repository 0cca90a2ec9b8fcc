"""The benchmarks page is rendered from sections that are measured and saved separately."""

import shutil

import msgspec
import peers
import pytest
from benchmarks import report
from benchmarks.tables import TABLES, data_size, everyday, gets, summary, throughput
from benchmarks.volume import expiry
from harness.output import format_figure
from msgspec.structs import replace

from zdynamo import __version__
from zdynamo.console import WrongUsage


@pytest.fixture
def peers_json(tmp_path):
    rows = [
        peers.Row("put-async", 64, "etcd, fsync", 2000, 1.0, 0, 7.0, {}, nodes_us=90),
        peers.Row("put-async", 64, "zdynamo, fsync", 1000, 1.0, 3, 9.5, {"etcd, fsync": 0.5}, nodes_us=120),
    ]
    path = tmp_path / "peers.json"
    path.write_bytes(msgspec.json.encode(peers.Comparison(rows, {"etcd, fsync": "3.4"}, rounds=5, seconds=2.0)))
    return path


def test_page_is_rendered_from_saved_results_including_their_errors(tmp_path, peers_json):
    page = tmp_path / "benchmarks.md"
    report.run(report.Options(render=True, peers_json=peers_json, folder=tmp_path))
    page.unlink()

    result = report.run(report.Options(render=True, folder=tmp_path))

    assert "| Workload | zdynamo | etcd 3.4 | Ratio |" in page.read_text()
    assert (
        "| Puts, `AsyncClient`, 64 in flight | 1,000, 3 errors | 2,000 | 0.5 | 9.5 | 7 | 120 + 1 | 90 + 1 |"
        in page.read_text()
    )
    assert not result.holds


@pytest.mark.parametrize(("figure", "holds"), [(0.0, False), (1.0, True)])
def test_zero_figure_fails_the_report(figure, holds):
    assert report.Report({"engines": report.Section("", 1, 1.0, {"put": {"64": figure}})}).holds is holds


@pytest.mark.parametrize(
    ("figure", "text"),
    [(9_941, "9,900"), (0.0436, "0.044"), ([12.4], "12"), ([15_780, 7_049, 9_941], "9,900 (7,000 to 16,000)")],
)
def test_a_figure_is_a_median_with_its_range_and_two_significant_digits(figure, text):
    assert format_figure(figure) == text


def _copy_published(folder):
    shutil.copytree(report.Options().folder / "generated", folder / "generated")
    return folder


def test_the_published_page_is_rendered_from_the_saved_results(tmp_path):
    published = report.Options().folder

    report.run(report.Options(render=True, folder=_copy_published(tmp_path)))

    assert (tmp_path / "benchmarks.md").read_text() == (published / "benchmarks.md").read_text()


def test_failed_requests_are_an_exact_sum_of_the_rounds(tmp_path):
    figures = {"6,000": {"p99, ms": [1.0, 2.0, 3.0], "Failed": [0.0, 0.0, 1_234.0]}}

    page = report.write_page({"sessions": report.Section("", 3, 0.0, figures)}, tmp_path)

    assert "| 6,000 | 2 (1 to 3) | 1,234 |" in page.read_text()


def test_the_machine_is_stated_once_and_each_section_has_its_version_name_and_exceptions(tmp_path):
    environments = {
        "detection": "zdynamo 0.5.0, 2 cores, Python 3.11, May 2027",
        "counters": "zdynamo 0.6.0, 2 cores, Python 3.11, May 2027",
        "expiry": "zdynamo 0.5.0, 1 core, June 2027",
    }
    sections = {name: report.Section(each, 1, 0.0, {"a": {"b": 1.0}}) for name, each in environments.items()}

    text = " ".join(report.write_page(sections, tmp_path).read_text().split())

    assert text.count("2 cores, Python 3.11, May 2027") == text.count("make bench") == 1
    assert "*zdynamo 0.5.0: one run* (`--only detection`)" in text
    assert "*zdynamo 0.6.0: one run* (`--only counters`)" in text
    assert "*zdynamo 0.5.0, 1 core, June 2027, Python version not recorded: one run* (`--only expiry`)" in text


def test_expiry_shows_its_failed_puts(tmp_path):
    result = expiry.Result([expiry.Row(until_s=1, puts_s=600, backlog=70)] * expiry.ROWS, failed_puts=1_234)
    section = report.Section("", 1, 1.0, {"Ordinary": data_size.tabulate_expiry(result)})

    page = report.write_page({"expiry": section}, tmp_path)

    assert "| Ordinary | 600 | 1,234 | 70 | 70 |" in page.read_text()


def test_the_comparison_omits_a_baseline_but_not_the_errors_of_a_system_without_a_ratio(tmp_path):
    ours = peers.Row("put", 64, peers.FSYNC, ops_s=9, client_us=1, errors=0, p99_ms=1, ratios={peers.BASELINE: 1})
    others = [replace(ours, system=name, errors=5, ratios={}) for name in (peers.BASELINE, "etcd, fsync")]
    comparison = peers.Comparison([ours, *others], {peers.BASELINE: "0.7.0"}, rounds=1, seconds=1.0)

    text = report.write_page({"peers": report.Section("", 1, 1.0, comparison=comparison)}, tmp_path).read_text()

    assert "Puts, 64 in flight: 5 requests failed (etcd, fsync)." in text
    assert "0.7.0" not in text and "baseline" not in text


def test_the_summary_quotes_the_tables_including_their_errors(tmp_path, peers_json):
    report.run(report.Options(render=True, peers_json=peers_json, folder=tmp_path))

    opening = (tmp_path / "benchmarks.md").read_text().split("\n## ")[0]
    assert [line for line in opening.splitlines() if line.startswith("| [")] == [
        "| [Puts per second, 64 in flight](#comparison-with-etcd-and-redis) | `AsyncClient` | 1,000, 3 errors | 2,000 |"
    ]
    assert f"three nodes of zdynamo {__version__}," in opening


def test_the_summary_names_releases_in_numeric_order():
    assert "0.9.0 or 0.10.0" in summary.describe({"peers": "0.10.0", "watch": "0.9.0"})


def test_the_published_summary_has_every_row():
    page = (report.Options().folder / "benchmarks.md").read_text()

    assert page.split("\n## ")[0].count("\n| [") == len(summary.ROWS)


def test_each_figure_of_a_saved_cell_has_its_own_table(tmp_path):
    section = report.Section("", 1, 0.0, {"Put": {"3 nodes": "200 (180 to 210); 0.37; 1.0"}})

    text = report.write_page({"capacity": section}, tmp_path).read_text()

    for title, cell in {"CPU µs per request": "200 (180 to 210)", "Relative capacity": "1.0"}.items():
        assert f"| {title} | 3 nodes |\n|---|--:|\n| Put | {cell} |" in text


def test_every_table_has_a_place_on_the_page():
    assert set(TABLES) <= set(report.SECTIONS)


@pytest.mark.parametrize("name", ["failover", "routing", "compaction", "throttle"])
def test_the_released_name_of_a_section_selects_its_successor(name):
    assert report.RENAMED[name] in report.SECTIONS


@pytest.mark.release
def test_measuring_one_table_keeps_the_release_of_the_others_and_ignores_their_errors(tmp_path):
    saved = report.Report({"reclaim": report.Section("zdynamo 0.3.0", 1, 0, {"Seconds": {"Result": 0}})})
    (tmp_path / "generated").mkdir()
    (tmp_path / "generated" / "benchmarks.json").write_bytes(msgspec.json.encode(saved))

    result = report.run(report.Options(only=["large-counters"], rounds=2, seconds=9, folder=tmp_path))

    _, old, new = (tmp_path / "benchmarks.md").read_text().replace("\n", " ").split(" ### ")
    assert "zdynamo 0.3.0: one run" in old and "--only reclaim" in old
    assert f"zdynamo {__version__}," in new and ": 2 rounds*" in new
    assert [section.source for section in result.sections.values()] == ["", report.hash_source(report.PRODUCT)]
    assert result.holds


@pytest.mark.parametrize(
    ("saved_source", "source", "environment", "runs"),
    [
        ("a", "a", "zdynamo 0.6.0, 2 cores, May 2027", 3),
        ("a", "a", "zdynamo 0.6.0, 2 cores, June 2027", 3),
        ("a", "a", "zdynamo 0.6.0, 8 cores, May 2027", 1),
        ("a", "b", "zdynamo 0.6.0, 2 cores, May 2027", 1),
        ("", "a", "zdynamo 0.6.0, 2 cores, May 2027", 1),
        ("", "", "zdynamo 0.6.0, 2 cores, May 2027", 1),
    ],
)
def test_only_runs_of_the_same_source_and_machine_are_pooled(saved_source, source, environment, runs):
    first = report.Section("zdynamo 0.6.0, 2 cores, May 2027", 1, 1.0, source=saved_source)
    result = report.Report({"service-level": replace(first, earlier=[first])})

    result.add("service-level", report.Section(environment, 1, 1.0, source=source))

    assert len(result.sections["service-level"].runs) == runs


@pytest.mark.parametrize(("source", "method"), [("a", "2 runs"), ("", "2 runs, possibly of different commits")])
def test_a_pool_without_a_hash_is_labelled(source, method):
    first = report.Section("", 1, 1.0, source=source)

    assert replace(first, earlier=[first]).method == method


def test_the_hash_covers_names_and_contents_but_no_bytecode(tmp_path):
    (tmp_path / "__pycache__").mkdir()
    (tmp_path / "node.py").write_text("one")
    original = report.hash_source(tmp_path)

    (tmp_path / "__pycache__" / "node.pyc").write_text("bytecode")
    (tmp_path / ".node.py.swp").write_text("editor")
    cached = report.hash_source(tmp_path)
    (tmp_path / "node.py").write_text("two")
    edited = report.hash_source(tmp_path)
    (tmp_path / "node.py").rename(tmp_path / "ring.py")

    assert cached == original
    assert len({original, edited, report.hash_source(tmp_path)}) == 3


def test_rendering_without_saved_results_writes_no_page(tmp_path):
    with pytest.raises(WrongUsage, match="cannot read saved results"):
        report.run(report.Options(render=True, folder=tmp_path))

    assert list(tmp_path.iterdir()) == []


@pytest.mark.release
def test_separate_runs_keep_their_methods_and_the_comparison_comes_first(tmp_path, peers_json):
    report.run(report.Options(only=["workloads"], seconds=0.1, rounds=2, folder=tmp_path))
    report.run(report.Options(render=True, peers_json=peers_json, folder=tmp_path))

    _, comparison, workloads = " ".join((tmp_path / "benchmarks.md").read_text().split()).split(" ### ")
    assert "2 rounds of 0.1 s" in workloads
    assert "5 rounds of 2 s" in comparison
    assert "| Workload | A | B | C |" in workloads


@pytest.mark.release
def test_increments_are_compared_with_puts_on_many_keys_and_on_one(tmp_path):
    figures = throughput.counters(rounds=1, seconds=0.1, many_keys=50)

    page = report.write_page({"counters": report.Section("", 1, 0.1, figures)}, tmp_path)

    assert list(figures) == ["put", "increment", "increment / put"]
    assert "| Keys | 50 | 1 |" in page.read_text()


@pytest.mark.release
@pytest.mark.skipif(not (shutil.which("etcd") and shutil.which("cc")), reason="needs etcd and a C compiler")
def test_an_emulated_fsync_limits_the_rate_of_sequential_puts_on_both_systems(monkeypatch):
    monkeypatch.setattr(everyday, "FSYNCS_MS", (50,))

    (rate,), (ratio,) = everyday.beside_etcd(rounds=1, seconds=0.1, rows=["put:1"])["put:1"].values()

    assert 0 < rate <= 20
    assert rate / ratio <= 20


def test_the_page_omits_the_gets_of_an_earlier_release(tmp_path):
    figures = {"Hot key": {"Gets per second": 900.0, f"Ratio to {gets.BASELINE} 0.6.0": 1.5, "Terms": "0"}}

    page = report.write_page({"gets": report.Section("", 1, 1.0, figures)}, tmp_path)

    assert "| Hot key | 900 | 0 |" in page.read_text()


def test_the_page_shows_the_remark_of_a_saved_run(tmp_path):
    section = report.Section("", 1, 1.0, {"Hot key": {"Gets per second": 900.0}}, remark="The machine was busy.")

    page = report.write_page({"gets": section}, tmp_path)

    assert "\n\nThe machine was busy.\n\n" in page.read_text()
