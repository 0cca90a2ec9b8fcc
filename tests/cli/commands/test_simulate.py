"""The `simulate` command: seeds, output and failure reports."""

import json
import re
from datetime import date
from pathlib import Path

import pytest

from zdynamo.cli.commands.simulate import FAULTS, _command, _document, _report_failures, first_seed
from zdynamo.cli.main import main
from zdynamo.simulation.checks.client_invariants import Violation
from zdynamo.simulation.checks.linearizability import check, read_history
from zdynamo.simulation.run_base import ALL_KINDS
from zdynamo.simulation.runs import RunPlan, run


def test_the_first_seed_is_a_number_or_changes_weekly() -> None:
    monday, sunday, next_monday = date(2026, 11, 23), date(2026, 11, 29), date(2026, 11, 30)

    assert first_seed("17", monday) == 17
    assert first_seed("from-date", monday) == first_seed("from-date", sunday) == 202648000000
    assert first_seed("from-date", next_monday) == 202649000000


@pytest.mark.slow
def test_a_summary_is_printed(capsys: pytest.CaptureFixture[str]) -> None:
    code = main(["simulate", "--seeds", "2", "--nodes", "3", "--seconds", "3", "--jobs", "2"])

    shown = capsys.readouterr()
    assert code == 0
    assert "2 runs" in shown.out and "times real time" in shown.out
    assert shown.out.splitlines()[-1] == "no invariant was violated"
    assert shown.err == "zdynamo: seeds 1 to 2\n"


@pytest.mark.slow
def test_json_output_is_a_document(capsys: pytest.CaptureFixture[str]) -> None:
    code = main(
        ["simulate", "--seed", "7", "--seeds", "1", "--nodes", "3", "--seconds", "3", "--faults", "kill", "--json"]
    )

    document = json.loads(capsys.readouterr().out)
    assert code == 0
    assert (document["first_seed"], document["seeds"], document["failed"]) == (7, 1, [])
    assert document["virtual_s"] > 3
    assert set(document["faults"]) <= {"kill"}


@pytest.mark.slow
def test_the_digest_of_a_seed_is_the_same_in_the_table_and_in_json(capsys: pytest.CaptureFixture[str]) -> None:
    command = "simulate --seed 7 --seeds 1 --nodes 3 --seconds 1 --faults none --digest"

    main([*command.split(), "--json"])
    digests = json.loads(capsys.readouterr().out)["digests"]
    main(command.split())
    rows = re.findall(r"^(\d+) +([0-9a-f]{16})\b", capsys.readouterr().out, re.MULTILINE)

    assert rows == [("7", digests["7"])]


@pytest.mark.slow
def test_every_fifth_seed_is_linearizable_and_exports_its_history(
    capsys: pytest.CaptureFixture[str], tmp_path: Path
) -> None:
    arguments = ["--seed", "4", "--seeds", "2", "--nodes", "3", "--seconds", "3", "--faults", "none"]

    code = main(["simulate", *arguments, "--histories", str(tmp_path / "new"), "--json"])

    document, history = json.loads(capsys.readouterr().out), read_history(tmp_path / "new" / "5.jsonl")
    counts = [number for name, number in document["operations"].items() if name.startswith("linearizable")]
    assert (code, document["linearizable"]["runs"], check(history)) == (0, 1, [])
    assert [path.name for path in (tmp_path / "new").iterdir()] == ["5.jsonl"]
    assert sum(counts) == len(history) > 0


@pytest.mark.slow
def test_the_default_mix_includes_convergent_runs(capsys: pytest.CaptureFixture[str]) -> None:
    code = main(["simulate", "--seed", "3", "--seeds", "1", "--nodes", "3", "--seconds", "3", "--json"])

    document = json.loads(capsys.readouterr().out)
    assert (code, document["convergent"]["runs"], document["linearizable"]) == (0, 1, {})


@pytest.mark.slow
def test_a_failure_reports_the_seed_invariant_trace_and_rerun_command(capsys: pytest.CaptureFixture[str]) -> None:
    result = run(RunPlan(seed=7, nodes=3, faults=(), seconds=2.0))
    result.violations = [Violation("no-lost-write", "it is gone", ("default", b"register/0"))]

    _report_failures([result], ["none"])

    first, heading, *trace, again, verdict = capsys.readouterr().out.splitlines()
    assert first == "seed 7 violates no-lost-write: it is gone"
    assert heading == "event trace of register/0 in bucket default (times in ms):"
    assert any("starts put" in line for line in trace) and any("stores" in line for line in trace)
    assert again == "to reproduce: zdynamo simulate --seed 7 --seeds 1 --seconds 2 --nodes 3 --faults none"
    assert verdict == "1 seed violated an invariant"
    assert _document([result], [result], 1.0, ["none"])["failed"] == [
        {
            "seed": 7,
            "broken": [{"promise": "no-lost-write", "what": "it is gone", "key": ["default", "register/0"]}],
            "again": again.removeprefix("to reproduce: "),
        }
    ]


def test_the_help_names_every_fault(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["simulate", "--help"]) == 0

    shown = "".join(capsys.readouterr().out.split())  # Lines also wrap after hyphens.
    assert FAULTS.split(", ") == list(ALL_KINDS)
    assert [kind for kind in ALL_KINDS if kind not in shown] == []


def test_every_fault_is_documented() -> None:
    text = (Path(__file__).parents[3] / "zdynamo" / "simulation" / "README.md").read_text()
    tables = "".join(block + "\n" for block in text.split("\n\n") if block.startswith("| Fault |"))
    cells = re.findall(r"^\| ((?:`[a-z-]+` ?)+)\| [^|]+ \|$", tables, re.MULTILINE)

    assert set(re.findall(r"`([a-z-]+)`", " ".join(cells))) == set(ALL_KINDS)


@pytest.mark.parametrize(
    ("arguments", "complaint"),
    [
        (["--faults", "kil"], "unknown fault 'kil': use none, or any of kill, "),
        (["--faults", "none,kill"], "unknown fault 'none': use none, or any of kill, "),
        (["--faults", "blackout", "--consistency", "eventual"], "use --consistency linearizable"),
        (["--faults", "lost-majority", "--consistency", "convergent"], "use --consistency linearizable"),
        pytest.param(
            ["--seed", "5", "--seeds", "1", "--seconds", "1", "--json", "--histories", __file__],
            "cannot write to",
            marks=pytest.mark.slow,
        ),
        (["--faults", "loss", "--consistency", "sequential"], "use pause, delay, skew"),
        (["--seconds", "inf"], "expected a duration"),
        (["--seconds", "1e30"], "use at most 86400s"),
        (["--nodes", "2"], "use 3 to 12, or 0"),
        (["--seed", "x"], "expected an integer or from-date"),
    ],
)
def test_invalid_arguments_are_a_one_line_error(
    capsys: pytest.CaptureFixture[str], arguments: list[str], complaint: str
) -> None:
    code = main(["simulate", *arguments])

    stderr = capsys.readouterr().err
    assert (code, stderr.count("\n")) == (2, 1)
    assert complaint in stderr


@pytest.mark.slow
@pytest.mark.parametrize(("option", "kind"), [("--sloppy", "sloppy"), ("--no-sloppy", "strict")])
def test_an_option_selects_the_quorums_of_every_run(option: str, kind: str, capsys: pytest.CaptureFixture[str]) -> None:
    code = main(["simulate", "--seeds=6", "--consistency=sequential", "--nodes=3", "--seconds=1", option, "--json"])

    assert (code, json.loads(capsys.readouterr().out)["sequential"][f"runs with {kind} quorums"]) == (0, 6)


def test_the_rerun_command_runs_exactly_the_failed_seed() -> None:
    plan = RunPlan(seed=7, nodes=5, faults=("kill", "pause"), seconds=20.0)

    assert _command(plan, ["kill,pause"]) == (
        "zdynamo simulate --seed 7 --seeds 1 --seconds 20 --nodes 5 --faults kill,pause"
    )
    assert _command(RunPlan(seed=7), None) == "zdynamo simulate --seed 7 --seeds 1 --seconds 20"
    assert _command(RunPlan(seed=7, kind="linearizable"), None).endswith(" --consistency linearizable")
    assert _command(RunPlan(seed=7, kind="convergent"), None).endswith(" --consistency convergent")
    assert _command(RunPlan(seed=7, sloppy=True), None).endswith(" --sloppy")
    assert _command(RunPlan(seed=7, sloppy=False), None).endswith(" --no-sloppy")
    assert _command(RunPlan(seed=8), None).endswith(" --consistency eventual")
    assert _command(RunPlan(seed=5), None).endswith(" --consistency eventual")
