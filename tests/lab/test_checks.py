"""The lab's checks reject unsolved steps and typical mistakes, and accept other designs."""

import re
import tomllib
from pathlib import Path

import pytest
from generate.learn.chapters import FOLDER, LAB_CODE, with_lab_code
from lab import EXERCISE, run_check, starter
from steps import STEPS

HERE = Path(__file__).parent
LAB = FOLDER.parent / "lab"
SOLUTION = (LAB / "solution.py").read_text()
MISTAKES = tomllib.loads((HERE / "mistakes.toml").read_text())


@pytest.fixture
def first_failure(tmp_path):
    def check_source(source, skipped=()):
        path = tmp_path / "mine.py"
        path.write_text(source)
        for number, checks in enumerate(STEPS.values(), start=1):
            if number in skipped:
                continue
            for check in checks:
                if report := run_check(str(path), check):
                    return number, report
        return None, ""

    return check_source


@pytest.mark.slow
@pytest.mark.parametrize("solved", range(8))
def test_a_step_fails_until_it_is_solved(solved, first_failure):
    step, report = first_failure(starter(solved))

    assert step == (solved + 1 if solved < 7 else None), report
    assert "Still waiting" not in report


@pytest.mark.slow
@pytest.mark.parametrize("mistake", MISTAKES.values(), ids=MISTAKES)
def test_a_mistake_fails_at_the_step_that_teaches_it(mistake, first_failure):
    source = starter(solved=mistake["step"])
    assert source.count(mistake["right"]) == 1
    skipped = [step for step in (1, 4) if step < mistake["step"]]  # Later mistakes affect neither gossip nor the ring.

    step, report = first_failure(source.replace(mistake["right"], mistake["wrong"]), skipped)

    assert step == mistake["step"], report
    assert re.search(r"Expected: .+\nGot: ", report)
    if step not in (3, 4):  # The ring's functions send no messages.
        assert re.search(r"Actions.+ n=.+ ask .+Last messages.+ -[>x] ", report, re.DOTALL)


@pytest.mark.slow
@pytest.mark.parametrize("design", ["broadcast", "counting", "push_only"])
def test_another_correct_design_passes(design, first_failure):
    overrides = (HERE / "designs" / f"{design}.py").read_text()
    overrides = re.sub(r"(from|import) solution.*|solution\.", "", overrides)  # Both become one module.

    step, report = first_failure(SOLUTION + overrides)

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
