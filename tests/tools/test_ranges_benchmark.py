"""The benchmark of range reads."""

from shutil import which

import pytest
from benchmarks.ranges import ranges


@pytest.mark.release
@pytest.mark.skipif(not which("etcd"), reason="etcd is not installed")
def test_every_system_returns_the_latest_keys_of_both_groups():
    table = ranges.tabulate(ranges.run(ranges.Options(rounds=1, seconds=0.01, small=5, large=30)))

    assert {"zdynamo", "etcd"} < table.keys()
    assert all(row["Of 5: latency, ms"][0] > 0 < row["Of 30: latency, ms"][0] for row in table.values())
