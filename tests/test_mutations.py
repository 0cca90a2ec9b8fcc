"""Every mutation applies to the current code. `tools/mutate.py` checks that the quick tests catch them."""

from pathlib import Path

import mutate
import pytest

ROOT = Path(__file__).parents[1]
MUTATIONS = mutate.load()
PROMISES = (ROOT / "docs" / "design" / "verification.md").read_text()


def test_every_mutation_changes_a_text_that_occurs_exactly_once() -> None:
    assert [each.name for each in MUTATIONS if each.old == each.new or each.applied(ROOT) is None] == []


def test_every_mutation_names_existing_tests_and_a_guarantee() -> None:
    assert [(each.name, test) for each in MUTATIONS for test in each.tests if not (ROOT / test).is_file()] == []
    assert [each.name for each in MUTATIONS if each.promise not in PROMISES] == []


@pytest.mark.slow
def test_every_mutated_module_compiles() -> None:
    for mutation in MUTATIONS:
        if mutation.file.endswith(".py"):
            compile(mutation.applied(ROOT), mutation.name, "exec")


def test_mutation_names_are_unique() -> None:
    assert len({mutation.name for mutation in MUTATIONS}) == len(MUTATIONS) >= 15
