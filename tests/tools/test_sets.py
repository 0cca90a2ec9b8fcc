"""Concurrent read-merge-write updates while nodes crash."""

import pytest
from fault_tests import sets

pytestmark = pytest.mark.slow


def test_acknowledged_elements_survive_node_crashes() -> None:
    verdict = sets.run(sets.Options(clients=8, elements=5_000, sets=50, seed=7))

    assert verdict.missing == [] and verdict.unasked == []
    assert verdict.found == verdict.acknowledged
    assert verdict.acknowledged > 4_500
    assert verdict.kills > 1
