"""`tools/mutate.py` reports whether a mutation is caught."""

import subprocess
import sys
from pathlib import Path

import mutate
import pytest
from msgspec.structs import replace
from mutate import Mutation, Result

ROOT = Path(__file__).parents[2]
MUTATIONS = mutate.load()


@pytest.mark.parametrize("jobs", ["0", "-1", "two", "1.5"])
def test_invalid_job_count_is_a_usage_error(jobs: str) -> None:
    command = [sys.executable, ROOT / "tools" / "mutate.py", "--jobs", jobs]

    done = subprocess.run(command, capture_output=True, text=True, check=False)

    assert (done.returncode, done.stdout) == (2, "")
    assert done.stderr.endswith(f"expected a positive integer, got {jobs!r}\n")


def test_mutation_is_caught_without_changing_the_source() -> None:
    named = next(mutation for mutation in MUTATIONS if mutation.name == "duplicate-counted")
    (result,) = mutate.run_all([named], 1)

    test = "tests/core/coordinator/test_put.py::test_one_replica_that_answers_twice_is_one_copy"
    assert result == Result("duplicate-counted", named.promise, "caught", test, result.seconds)
    assert named.applied(ROOT) is not None


STRAGGLERS = "zdynamo/core/replica/partitions.py"


@pytest.mark.parametrize(
    ("change", "outcome", "by"),
    [
        (
            {"new": "return round + 1 < self.round  # as before"},
            "SURVIVED",
            "passed: tests/core/replica/test_partitions.py",
        ),
        ({"old": "no such text"}, "does not apply", f"not exactly once in {STRAGGLERS}"),
        ({"old": "self.round"}, "does not apply", f"not exactly once in {STRAGGLERS}"),
        ({"new": "if )"}, "could not be run", ""),
        ({"new": "return renamed"}, "could not be run", "name 'renamed' is not defined"),
        ({"tests": ("tests/core/no_such.py",)}, "could not be run", ""),
    ],
)
def test_uncaught_mutation_reports_the_reason(change: dict[str, object], outcome: str, by: str) -> None:
    old, new, tests = "return round + 1 < self.round", "return False", ("tests/core/replica/test_partitions.py",)
    mutation = Mutation("name", "rule", "promise", STRAGGLERS, old, new, tests)
    mutation = replace(mutation, **change)

    (result,) = mutate.run_all([mutation], 1)

    assert result.outcome == outcome
    assert by in result.by


def test_a_hung_test_counts_as_a_catch_although_its_cleanup_hangs_too(tmp_path, monkeypatch) -> None:
    source = "import signal\ndef test_it():\n    try:\n        signal.pause()\n    finally:\n        signal.pause()\n"
    (tmp_path / "test_hang.py").write_text(source)
    (tmp_path / "pytest.ini").write_text("[pytest]\naddopts = --disable-plugin-autoload -p timeout\n")
    monkeypatch.setattr(mutate, "TEST_S", 0.1)

    assert mutate.run_tests(["test_hang.py"], tmp_path) == ("caught", "a test hung for 0.1 s")
