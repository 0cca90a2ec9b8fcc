"""Every mutation applies to the current code. `tools/mutate.py` checks that the quick tests catch them."""

from pathlib import Path

import mutate
import pytest
from mutate import Mutation

ROOT = Path(__file__).parents[1]
MUTATIONS = mutate.load()
PROMISES = (ROOT / "docs" / "design" / "verification.md").read_text()


@pytest.mark.parametrize("mutation", MUTATIONS, ids=lambda mutation: mutation.name)
def test_mutation_applies_and_names_existing_tests_and_a_guarantee(mutation: Mutation) -> None:
    mutated = mutation.applied(ROOT)

    assert mutated is not None, f"not exactly once in {mutation.file}: the list has to follow the code"
    if mutation.file.endswith(".py"):
        compile(mutated, mutation.file, "exec")
    assert mutated != (ROOT / mutation.file).read_text()
    assert [test for test in mutation.tests if not (ROOT / test).is_file()] == []
    assert mutation.promise in PROMISES


def test_mutation_names_are_unique() -> None:
    assert len({mutation.name for mutation in MUTATIONS}) == len(MUTATIONS) >= 15
