"""Marking merge functions and loading them by name."""

import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from zdynamo.errors import MergeFunctionError
from zdynamo.merge.marking import is_merge_function, load_function, load_merge_function, merge_function

MODULE = """
from zdynamo.merge.marking import merge_function

@merge_function
def larger(one, other):
    return max(one, other)

def unmarked(one, other):
    return one

class Carts:
    @staticmethod
    @merge_function
    def union(one, other):
        return sorted({*one, *other})

number = 1
"""


@pytest.fixture
def modules(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """Yield a directory on the import path, and unload its modules afterwards."""
    before = set(sys.modules)
    monkeypatch.syspath_prepend(str(tmp_path))
    yield tmp_path
    for name in set(sys.modules) - before:
        del sys.modules[name]


def test_a_marked_function_is_found_by_its_name(modules: Path) -> None:
    (modules / "carts_to_load.py").write_text(MODULE)

    assert load_merge_function("carts_to_load:larger")(1, 2) == 2
    assert load_merge_function("carts_to_load:Carts.union")([1], [2]) == [1, 2]


def test_an_unmarked_function_is_rejected(modules: Path) -> None:
    (modules / "carts_to_load.py").write_text(MODULE)

    for reference in ("carts_to_load:unmarked", "os:system", "builtins:exec"):
        with pytest.raises(MergeFunctionError, match=r"is not marked with @zdynamo\.merge_function"):
            load_merge_function(reference)
    assert load_function("carts_to_load:unmarked")(1, 2) == 1


@pytest.mark.parametrize(
    ("reference", "line"),
    [
        ("union", "'union' is not a function reference: use MODULE:FUNCTION, such as zdynamo.merge:union"),
        (":union", "':union' is not a function reference: use MODULE:FUNCTION, such as zdynamo.merge:union"),
        ("carts:", "'carts:' is not a function reference: use MODULE:FUNCTION, such as zdynamo.merge:union"),
        ("a b:c", "'a b:c' is not a function reference: use MODULE:FUNCTION, such as zdynamo.merge:union"),
        ("a..b:c", "'a..b:c' is not a function reference: use MODULE:FUNCTION, such as zdynamo.merge:union"),
        (
            "no_such_module:f",
            "no_such_module:f: the module no_such_module cannot be imported "
            "(ModuleNotFoundError: No module named 'no_such_module')",
        ),
        ("carts_to_load:nothing", "carts_to_load:nothing: carts_to_load has no function nothing"),
        ("carts_to_load:number", "carts_to_load:number: carts_to_load has no function number"),
        ("carts_to_load:larger.more", "carts_to_load:larger.more: carts_to_load has no function larger.more"),
        ("fails_to_load:f", "fails_to_load:f: the module fails_to_load cannot be imported (KeyError: 'x')"),
        ("leaves:f", "leaves:f: the module leaves cannot be imported (SystemExit: 3)"),
    ],
)
def test_a_load_failure_is_a_one_line_error_with_the_cause(modules: Path, reference: str, line: str) -> None:
    (modules / "carts_to_load.py").write_text(MODULE)
    (modules / "fails_to_load.py").write_text("{}['x']")
    (modules / "leaves.py").write_text("raise SystemExit(3)")

    with pytest.raises(MergeFunctionError) as caught:
        load_function(reference)

    assert str(caught.value) == line


def test_a_mark_applies_only_to_the_marked_object() -> None:
    @merge_function
    def marked(one: object, other: object) -> object:
        return one

    assert is_merge_function(marked)
    assert not is_merge_function(max)
    assert not is_merge_function("marked")


def test_an_object_that_cannot_be_marked_is_rejected_with_a_remedy() -> None:
    with pytest.raises(TypeError, match="wrap it in a Python function"):
        merge_function(max)


def test_a_built_in_function_loads_under_the_module_name_that_old_layouts_store() -> None:
    assert load_function("zdynamo.merges:union") is load_function("zdynamo.merge:union")
