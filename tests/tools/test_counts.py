"""The work per request is that of the committed table."""

import subprocess
import sys
from pathlib import Path

import pytest
from benchmarks.work import counts

BENCH = Path(__file__).resolve().parents[2] / "tools" / "bench.py"


@pytest.mark.skipif(sys.version_info[:2] != counts.PYTHON, reason="the table has the bytecodes of Python 3.11")
def test_the_work_per_request_is_within_one_percent_of_the_table():
    process = subprocess.run([sys.executable, BENCH, "counts"], capture_output=True, text=True, check=False)

    assert process.returncode == 0, process.stderr


@pytest.mark.parametrize(
    ("committed", "count", "problems"), [(1000, 990, 0), (1000, 1010, 0), (1000, 989, 1), (1000, 1011, 1), (0, 0.1, 1)]
)
def test_a_change_of_over_one_percent_fails_in_either_direction(committed, count, problems):
    assert len(list(counts.differences({"put": {"turns": count}}, {"put": {"turns": committed}}))) == problems
