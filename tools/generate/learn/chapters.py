"""Runs the scripts of a chapter, and returns its page and diagram.

A script prints a title before each run, and an indented line after each step. The chapter's drawing function sees the
script's variables at each step, so the scripts contain no drawing code.
"""

import ast
import io
import re
import textwrap
from collections.abc import Callable
from pathlib import Path
from typing import Any

from generate.learn.diagrams import DIAGRAMS, Variables
from generate.learn.svg import Drawing, document

FOLDER = Path(__file__).parents[3] / "docs" / "learn"
CHAPTERS = sorted(path.stem for path in FOLDER.glob("[0-9]*.md"))
OUTPUT = re.compile(r"(\]\(((?:solutions/)?[\w-]+\.py)\).*?^```text\n).*?(?=^```$)", re.DOTALL | re.MULTILINE)
LAB_CODE = re.compile(
    r"(<summary>Lab solution: ([\w, ]+)</summary>\n\n```python\n).*?(?=^```$)", re.DOTALL | re.MULTILINE
)
ALT_TEXT = re.compile(r"^!\[(.+)\]\(diagrams/", re.MULTILINE)


def run(script: Path, on_line: Callable[[str, Variables], None] = lambda line, variables: None) -> str:
    """Run a script in this process and return its output. Call `on_line` whenever it prints."""
    lines: list[str] = []

    def record(*values: object, **options: Any) -> None:
        print(*values, **options, file=(line := io.StringIO()))
        lines.append(line.getvalue())
        on_line(line.getvalue(), variables)

    variables: Variables = {"__name__": "__main__", "print": record}
    exec(compile(script.read_text(encoding="utf-8"), script, "exec"), variables)
    return "".join(lines)


def lab_function(name: str) -> str:
    """Return the source of a function or method of the lab's solution."""
    source = (FOLDER.parent / "lab" / "solution.py").read_text(encoding="utf-8")
    (function,) = (
        node
        for node in ast.walk(ast.parse(source))
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef) and node.name == name
    )
    return textwrap.dedent("".join(source.splitlines(keepends=True)[function.lineno - 1 : function.end_lineno]))


def with_lab_code(page: str) -> str:
    """Fill each folded lab solution with the functions that its summary names."""
    return LAB_CODE.sub(lambda match: match[1] + "\n\n".join(map(lab_function, match[2].split(", "))), page)


def generate(chapter: str) -> dict[Path, str]:
    """Return the current content of a chapter's page and diagram, by path."""
    diagram, path = DIAGRAMS[chapter], FOLDER / f"{chapter}.md"
    runs: list[tuple[str, list[Drawing]]] = []

    def draw(line: str, variables: Variables) -> None:
        if not line.startswith(" "):
            runs.append((line.strip(), []))
            return
        steps, drawing = runs[-1][1], diagram.draw(variables)
        steps[:] = [*steps, drawing.with_caption(line.strip())] if diagram.shows_steps else [drawing]

    page = with_lab_code(path.read_text(encoding="utf-8"))
    outputs = {f"{chapter}.py": run(FOLDER / f"{chapter}.py", draw)}
    page = OUTPUT.sub(lambda match: match[1] + (outputs.get(match[2]) or run(FOLDER / match[2])), page)
    (description,) = ALT_TEXT.findall(page)
    return {path: page, FOLDER / "diagrams" / f"{chapter}.svg": document(runs, diagram.legend, description)}
