"""The Python examples of the manual pass a strict type check. Their own functions need no annotations.

A short program also passes pyright, whose rules differ from those of mypy.
"""

import json
import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
PAGES = [ROOT / "README.md", *sorted(ROOT.glob("docs/*.md")), *sorted(ROOT.glob("docs/guide/*.md"))]
PAGES.append(ROOT / "docs" / "reference" / "python-client.md")
SEPARATE_EXAMPLES = {"applications", "redis", "simulation", "testing"}  # Each of their blocks is a separate module.
EXAMPLES = ROOT / "docs" / "examples"  # `make lint` omits these, because the lab also has a module named shop.
RECIPES = ("migration", "outbox", "purchases", "rate_limit", "shop", "transfers", "unique_key")
PROGRAMS = [EXAMPLES / f"{name}.py" for name in RECIPES]
INFERENCE = ROOT / "tests" / "client" / "typed_program.py"
USER_PROGRAM = ROOT / "tests" / "client" / "user_program.py"
PYRIGHT = Path(sys.prefix) / "pyright" / "node_modules" / ".bin" / "pyright"
BLOCK = re.compile(r"^```python\n(.*?)^```$", re.DOTALL | re.MULTILINE)
FILE_NAME = re.compile(r"# (\w+\.py)\n")
PRELUDE = "from zdynamo import Client; db = Client()"  # Some pages continue with the client of another page.
FLAGS = ["--strict", "--allow-untyped-defs", "--allow-untyped-calls", "--follow-imports=silent"]
FLAGS += ["--disable-error-code=import-untyped"]  # Some examples use third-party packages without annotations.


def as_module(page: str, blocks) -> str:
    """Return the code of some blocks of a page, with each line at its position in the page."""
    lines = [PRELUDE]
    for block in blocks:
        lines += [""] * (page.count("\n", 0, block.start(1)) - len(lines)) + block[1].splitlines()
    return "\n".join(lines)


@pytest.mark.slow
def test_the_examples_pass_a_strict_type_check_that_infers_the_values_of_typed_handles(tmp_path):
    pages = [page for page in PAGES if BLOCK.search(page.read_text())]
    modules = []
    for page in pages:
        text = page.read_text()
        blocks = list(BLOCK.finditer(text))
        programs = [[block] for block in blocks] if page.stem in SEPARATE_EXAMPLES else [blocks]
        for number, program in enumerate(programs):
            named = FILE_NAME.match(program[0][1]) if page.stem == "testing" else None  # Its blocks import each other.
            modules.append(tmp_path / (named[1] if named else f"page_{page.stem.replace('-', '_')}_{number}.py"))
            modules[-1].write_text(as_module(text, program))

    checked = subprocess.run(
        [sys.executable, "-m", "mypy", *FLAGS, *modules, *PROGRAMS, INFERENCE, USER_PROGRAM],
        cwd=ROOT,
        env=os.environ | {"MYPYPATH": str(EXAMPLES)},
        capture_output=True,
        text=True,
        check=False,
    )

    assert len(pages) > 5
    assert checked.returncode == 0, checked.stdout + checked.stderr


@pytest.mark.slow
@pytest.mark.skipif(not PYRIGHT.exists() and not os.environ.get("CI"), reason="`make test-slow` installs pyright")
def test_a_user_program_passes_pyright():
    command = [PYRIGHT, "--outputjson", "--pythonpath", sys.executable, USER_PROGRAM]

    report = json.loads(subprocess.run(command, cwd=ROOT, stdout=subprocess.PIPE, check=False).stdout)

    assert report["generalDiagnostics"] == []
    assert report["summary"]["filesAnalyzed"] == 1
