"""Loads the student's file, with a counter in each loop that stops the program if the loop never ends."""

import ast
import os
import sys
import traceback
from collections.abc import Callable
from functools import cache
from pathlib import Path
from types import CodeType, ModuleType
from typing import Any

ITERATIONS_MAX = 1_000_000  # While the virtual clock stands. Unlike a timeout, this is independent of the machine.
AWAIT_COST = 100  # An iteration with an `await` is slower, and counts this many times.


def lines_in(file: str, frames: traceback.StackSummary) -> str:
    return "".join(traceback.format_list([frame for frame in frames if frame.filename == file][-3:]))


def abort(file: str, reason: str) -> None:
    print(f"FAILED\n\n{lines_in(file, traceback.extract_stack())}{reason}", flush=True)
    os._exit(1)  # The student's code might catch an exception.


def add_counters(tree: ast.AST) -> None:
    """Call `_count` in each loop and comprehension, and in each function, which a library could call endlessly."""

    def counter(cost: int, location: ast.AST) -> ast.expr:
        return ast.copy_location(ast.Call(ast.Name("_count", ast.Load()), [ast.Constant(cost)], []), location)

    for node in ast.walk(tree):
        if isinstance(node, ast.comprehension):
            node.ifs.insert(0, counter(1, node.iter))
        elif isinstance(node, ast.Lambda):
            node.body = ast.BoolOp(ast.And(), [counter(1, node), node.body])
        elif isinstance(node, ast.While | ast.For | ast.FunctionDef | ast.AsyncFunctionDef):
            awaits = any(isinstance(each, ast.Await) for each in ast.walk(node))
            node.body.insert(0, ast.Expr(counter(AWAIT_COST if awaits else 1, node)))
    ast.fix_missing_locations(tree)


@cache
def compile_with_counters(file: str, source: bytes) -> CodeType:
    tree = ast.parse(source, file)
    add_counters(tree)
    return compile(tree, file, "exec")


def load(file: str, clock: Callable[[], float], **names: object) -> dict[str, Any]:
    """Run the file with these additional globals, and return its globals."""
    iterations = 0
    last_instant = -1.0

    def count(cost: int) -> bool:
        nonlocal iterations, last_instant
        iterations += cost
        if iterations > ITERATIONS_MAX:
            if clock() == last_instant:
                abort(file, "Endless loop: this code keeps running without waiting for a response or for time to pass.")
            iterations = 0
            last_instant = clock()
        return True

    sys.modules["mine"] = ModuleType("mine")  # Dataclasses and pickle look up the module of a class.
    code = vars(sys.modules["mine"])
    code.update(names, __file__=file, _count=count)
    exec(compile_with_counters(file, Path(file).read_bytes()), code)
    return code
