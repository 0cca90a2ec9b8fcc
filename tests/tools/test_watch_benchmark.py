"""The check of `tools/bench.py watch`."""

import pytest
from benchmarks import watch


@pytest.mark.parametrize(("last_mib", "holds"), [(60, True), (65, False)])
def test_only_memory_that_grows_in_the_second_half_fails_the_run(last_mib: float, holds: bool) -> None:
    result = watch.Result(seconds=20, puts=1000, memory=[watch.Memory("Node", [40, 50, 60, 60, last_mib])])

    assert result.holds == holds


@pytest.mark.release
def test_the_node_and_both_consumers_are_measured() -> None:
    result = watch.run(watch.Options(keys=20, seconds=0.4))

    assert result.puts > 0
    assert [each.process for each in result.memory] == ["Node", "Python client", "HTTP sidecar"]
