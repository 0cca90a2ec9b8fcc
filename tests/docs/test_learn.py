"""The tutorial's pages and diagrams match its scripts, which use only the public interface."""

import ast
import inspect
import os
import pkgutil
import re
import runpy
import subprocess
import sys
import textwrap
from pathlib import Path

import pytest
from generate.learn.chapters import CHAPTERS, FOLDER, LAB_CODE, OUTPUT, generate

import zdynamo
from zdynamo import errors, testkit
from zdynamo.cli.playground.presets import presets
from zdynamo.core.coordinator.get import Reads

SCRIPTS = sorted(FOLDER.rglob("*.py"))
PUBLIC = {"zdynamo": zdynamo.__all__, "zdynamo.testkit": testkit.__all__, "zdynamo.errors": dir(errors)}
CHAPTER_WORDS_MAX = 780  # Without the folded code of the lab.
SCRIPT_LINES_MAX = 35
REMEDY = "run `make learn`, and check that the chapter's text still describes the result"


@pytest.mark.slow
@pytest.mark.parametrize("chapter", CHAPTERS)
def test_a_chapter_shows_the_output_and_diagram_of_its_scripts(chapter: str) -> None:
    for path, text in generate(chapter).items():
        assert path.read_text() == text, f"{path.name} is out of date: {REMEDY}"


def test_each_chapter_is_short_and_shows_its_script_and_solutions() -> None:
    pages = [(FOLDER / f"{chapter}.md").read_text() for chapter in CHAPTERS]

    shown = [FOLDER / match[2] for page in pages for match in OUTPUT.finditer(page)]

    assert len(CHAPTERS) == 16
    assert sorted(shown) == SCRIPTS
    assert max(len(LAB_CODE.sub("", page).split()) for page in pages) <= CHAPTER_WORDS_MAX


@pytest.mark.parametrize("chapter", CHAPTERS)
def test_a_chapter_links_to_its_playground_preset(chapter: str) -> None:
    name = chapter.partition("-")[2]

    assert name in presets()
    assert f"](http://127.0.0.1:7390/#preset={name})" in (FOLDER / f"{chapter}.md").read_text()


@pytest.mark.parametrize("script", SCRIPTS, ids=lambda path: str(path.relative_to(FOLDER)))
def test_a_script_is_short_and_uses_only_public_names(script: Path) -> None:
    nodes = list(ast.walk(ast.parse(script.read_text())))

    imports = [node for node in nodes if isinstance(node, ast.ImportFrom) and node.module != "collections"]
    attributes = {node.attr for node in nodes if isinstance(node, ast.Attribute)}

    assert not any(isinstance(node, ast.Import) for node in nodes)
    assert all(name.name in PUBLIC.get(node.module or "", ()) for node in imports for name in node.names)
    assert {name for name in attributes if name.startswith("_") or name == "simulation"} == set()
    assert script.read_text().count("\n") <= SCRIPT_LINES_MAX


@pytest.mark.slow
@pytest.mark.parametrize("hash_seed", ["1", "2"])
def test_a_script_prints_the_same_output_in_another_process_and_directory(hash_seed: str, tmp_path: Path) -> None:
    script = FOLDER / "06-sloppy-quorums.py"  # Its output depends on the choice of owners and fallbacks.
    environment = {**os.environ, "PYTHONHASHSEED": hash_seed}

    output = subprocess.check_output([sys.executable, script], cwd=tmp_path, env=environment, text=True)

    assert f"```text\n{output}```" in script.with_suffix(".md").read_text(), REMEDY


def test_each_section_of_the_paper_names_functions_that_their_modules_define() -> None:
    page = (FOLDER / "paper.md").read_text()
    rows = re.findall(r"^\| \d.*? \| (.*?) \|", page, re.MULTILINE)

    assert rows
    assert [chapter for chapter in CHAPTERS if f"]({chapter}.md)" not in page] == []
    assert [link for link in ", ".join(rows).split(", ") if not is_link_to_function(link)] == []


@pytest.mark.parametrize("chapter", CHAPTERS[:7])
def test_a_chapter_leads_from_the_lab_to_a_production_function(chapter: str) -> None:
    section = (FOLDER / f"{chapter}.md").read_text().partition("## Build it")[2].partition("\n## ")[0]

    links = re.findall(r"\[`[\w.]+`\]\(\S+\.py\)", section)

    assert links
    assert [link for link in links if not is_link_to_function(link)] == []


def is_link_to_function(link: str) -> bool:
    name, path = link.removeprefix("[`").removesuffix(".py)").split("`](../../")
    module = path.removesuffix("/__init__").replace("/", ".")
    function = pkgutil.resolve_name(f"{module}:{name}")
    return inspect.isfunction(function) and function.__module__ == module


def test_the_site_shows_linked_scripts_and_modules() -> None:
    site = runpy.run_path(str(FOLDER.parents[1] / "tools" / "generate" / "site.py"))
    script = (FOLDER / "01-gossip.py").read_text()

    page = site["with_sources"]("[It](01-gossip.py) runs\nnodes.\n\nSee [keys](../../zdynamo/errors.py).\n")

    assert page == (
        f"[It](01-gossip.py) runs\nnodes.\n\n````python\n{script}````\n\nSee [keys](../../zdynamo/errors.py.md).\n"
    )


def test_the_chapter_on_quorums_quotes_the_current_core():
    [excerpt] = re.findall(r"```python\n(match .*?)```", (FOLDER / "04-quorums.md").read_text(), re.DOTALL)

    assert textwrap.indent(excerpt, 8 * " ") in inspect.getsource(Reads._advance)
