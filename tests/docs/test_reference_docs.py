"""The generated Python and command-line references match the code."""

import re
from pathlib import Path

import pytest
from generate import cli_reference, python_reference

import zdynamo
from zdynamo import errors, merge, testkit
from zdynamo.cli.main import COMMANDS

OPERATIONS = Path(__file__).parents[2] / "docs" / "reference" / "operations.md"


@pytest.mark.slow
def test_the_python_reference_is_current():
    assert python_reference.PAGE.read_text() == python_reference.markdown(), "run `make reference`"


@pytest.mark.slow
def test_the_command_reference_is_current():
    assert cli_reference.PAGE.read_text() == cli_reference.markdown(), "run `make reference`"


def test_the_python_reference_has_every_public_name():
    exported = [getattr(package, name) for package in (zdynamo, testkit) for name in package.__all__]
    members = {name for each in exported if isinstance(each, type) for name in vars(each)}
    public = {*zdynamo.__all__, *merge.__all__, *testkit.__all__, *dir(errors), *members}
    words = set(re.findall(r"\w+", python_reference.PAGE.read_text()))

    assert {name for name in public if not name.startswith("_")} - words == set()


def test_the_table_of_operations_names_methods_and_commands_that_exist():
    rows = [line.split(" | ") for line in OPERATIONS.read_text().splitlines() if line.count(" | ") == 4][1:]
    methods, commands = ({name for row in rows for name in re.findall(r"(?:^|, )`(\w+)", row[at])} for at in (1, 2))

    assert "counter_add" in methods and methods <= set(dir(zdynamo.Client))
    assert "counter" in commands and commands <= set(COMMANDS)
