"""The lab's checks reject unsolved steps and typical mistakes, and accept other designs."""

import re
import tomllib
from pathlib import Path

import pytest
from generate.learn.chapters import FOLDER, LAB_CODE, with_lab_code
from generate.learn.lab_figures import design_source
from lab import EXERCISE, starter
from runner import run_check
from steps import STEPS

HERE = Path(__file__).parent
LAB = FOLDER.parent / "lab"
SOLUTION = (LAB / "solution.py").read_text()
MISTAKES = tomllib.loads((HERE / "mistakes.toml").read_text())
AFFECTED_STEPS = {
    "always_available": [2, 5, 6, 7],
    "anti_entropy": [6, 7],
    "broadcast": [1],
    "counting": [1, 2, 6, 7],
    "failover": [1, 5],
    "push_only": [1, 2, 4, 5, 6, 7],
    "remedies": [2, 5, 6, 7],
    "rendezvous": [4, 5, 6, 7],
}


@pytest.fixture
def first_failure(tmp_path):
    def check_source(source, steps):
        path = tmp_path / "mine.py"
        path.write_text(source)
        for number, checks in enumerate(STEPS.values(), start=1):
            if number not in steps:
                continue
            for check in checks:
                if report := run_check(str(path), check):
                    return number, report
        return None, ""

    return check_source


@pytest.mark.release
@pytest.mark.parametrize("solved", range(8))
def test_a_step_fails_until_it_is_solved(solved, first_failure):
    step, report = first_failure(starter(solved), steps=[solved, solved + 1])

    assert step == (solved + 1 if solved < 7 else None), report
    assert "Still waiting" not in report


@pytest.mark.release
@pytest.mark.parametrize("mistake", MISTAKES.values(), ids=MISTAKES)
def test_a_mistake_fails_at_the_step_that_teaches_it(mistake, first_failure):
    source = starter(solved=mistake["step"])
    assert source.count(mistake["right"]) == 1
    written_in = next(step for step in range(8) if mistake["right"] in starter(step))
    steps = {*range(written_in, mistake["step"])} - {1, 4}  # Later mistakes affect neither gossip nor the ring.

    step, report = first_failure(source.replace(mistake["right"], mistake["wrong"]), {*steps, mistake["step"]})

    assert step == mistake["step"], report
    assert re.search(r"Expected: .+\nGot: ", report)
    calls_a_function = step in (3, 4) or report.startswith(("`quorum`", "`context_of`", "`next_dot`"))
    if not calls_a_function:
        assert re.search(r"Actions.+ (ask|cut off) .+Last messages.+ -[>x] ", report, re.DOTALL)
    assert re.search(mistake.get("shows", ""), report, re.DOTALL), report


@pytest.mark.release
@pytest.mark.parametrize("design", AFFECTED_STEPS)
def test_another_correct_design_passes(design, first_failure):
    step, report = first_failure(design_source(design), AFFECTED_STEPS[design])

    assert step is None, report


def test_the_page_and_the_chapters_cover_every_function_that_the_student_writes():
    sections = (LAB / "index.md").read_text().split("\n## Step ")
    chapters = "".join(path.read_text() for path in FOLDER.glob("0*.md"))
    steps = {match["name"]: int(match["step"]) for match in EXERCISE.finditer(SOLUTION)}

    assert len(steps) == SOLUTION.count('"""Step ')
    assert [name for name, step in steps.items() if f"`{name}`" not in sections[step]] == []
    assert {name for match in LAB_CODE.finditer(chapters) for name in match[2].split(", ")} == set(steps)
    assert with_lab_code(chapters) == chapters, "run `make learn`"


def test_the_lab_does_not_use_the_package():
    assert [path.name for path in LAB.glob("*.py") if "zdynamo" in path.read_text()] == []
