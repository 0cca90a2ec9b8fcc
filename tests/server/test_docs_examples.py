"""Run the Python examples in the docs, and check each `expression  # value` comment."""

import ast
import re
from pathlib import Path

import pytest

from zdynamo.testkit.cluster import InProcessCluster

ROOT = Path(__file__).parent.parent.parent
BLOCK = re.compile(r"```python\n(.*?)```", re.DOTALL)
CLIENT = re.compile(r'(Async)?Client\("127\.0\.0\.1:7400"[^)]*\)')


@pytest.mark.slow
@pytest.mark.parametrize(
    "page",
    [
        "README.md",
        "docs/consistency.md",
        "docs/guide/python.md",
        "docs/guide/typed.md",
        "docs/guide/modelling.md",
        "docs/guide/recipes.md",
        "docs/guide/transactions.md",
        "docs/guide/buckets.md",
        "docs/guide/expiry.md",
        "docs/guide/ranges.md",
        "docs/guide/watch.md",
        "docs/guide/types.md",
        "docs/guide/linearizable.md",
        "docs/guide/locks.md",
        "docs/reference/python-client.md",
        "zdynamo/simulation/README.md",
    ],
)
def test_the_examples_produce_the_documented_output(page: str, zdynamo_cluster: InProcessCluster) -> None:
    blocks = BLOCK.findall((ROOT / page).read_text())
    names: dict[str, object] = {"zdynamo_cluster": zdynamo_cluster}

    for block in blocks:
        run(CLIENT.sub(_of_the_cluster, block), names)

    assert blocks


def run(block: str, names: dict[str, object]) -> None:
    """Run each statement, and compare an expression with the literal in its trailing comment."""
    lines = block.splitlines()
    for statement in ast.parse(block).body:
        comment = lines[(statement.end_lineno or 1) - 1].partition("  # ")[2]
        if not isinstance(statement, ast.Expr) or not _is_literal(comment):
            exec(compile(ast.Module([statement], []), "<docs>", "exec"), names)
            continue
        found = eval(compile(ast.Expression(statement.value), "<docs>", "eval"), names)
        assert found == ast.literal_eval(comment), f"{lines[statement.lineno - 1]}: it is {found!r}"


def _of_the_cluster(made: re.Match[str]) -> str:
    return f'zdynamo_cluster.{"async_client" if made[1] else "client"}("a")'


def _is_literal(text: str) -> bool:
    try:
        ast.literal_eval(text)
    except (SyntaxError, ValueError):
        return False
    return True
