"""Direct reads of large values and small batches beside release 0.8, whose nodes vote only on records up to 4 KiB."""

import subprocess
import sys
from contextlib import ExitStack

import pytest
from compat.test_rolling_upgrade import NAMES, WAIT_S, MixedCluster
from harness.cluster import wait_until
from harness.releases import build_release

pytestmark = [pytest.mark.release, pytest.mark.timeout(400)]

PROGRAM = """
import os, sys
from zdynamo import Client

for bucket in ("latest", "exact") * 4:
    with Client(sys.argv[1:], deadline_ms=30_000) as db:  # A new client has not suspended direct reads.
        for size in 100, 5_000, 100_000:
            values = {os.urandom(1).hex(): os.urandom(size) for _ in range(4)}
            for key, value in values.items():
                db.put(key, b"outdated", bucket=bucket)
                db.put(key, value, bucket=bucket, context=db.get(key, bucket=bucket).context)
                assert db.get(key, bucket=bucket).value == value
            assert {key: each.value for key, each in db.get_many(values, bucket=bucket).items()} == values
"""


@pytest.mark.parametrize("upgraded", [1, 2])
def test_clients_of_both_releases_read_the_latest_value_from_a_mixed_cluster(tmp_path, upgraded):
    old = build_release("0.8").python
    with ExitStack() as stack:
        cluster = MixedCluster(tmp_path, stack, old, with_key=False)
        for index, name in enumerate(NAMES[:3]):
            cluster.start(name, sys.executable if index < upgraded else old)
        wait_until(lambda: cluster.members("error") == [None] * 3, WAIT_S)
        wait_until(cluster.is_balanced, WAIT_S)
        cluster.db.create_bucket("exact", consistency="linearizable", deadline_ms=30_000)

        def count(counter):
            return sum(cluster.db.node_status(seed).counters.get(counter, 0) for seed in cluster.seeds)

        for python in (old, sys.executable):
            votes = count("reads.direct")
            fallbacks = count("reads.direct_fallbacks")

            subprocess.run([python, "-c", PROGRAM, *cluster.seeds], cwd=tmp_path, check=True)

            assert count("reads.direct") - votes > count("reads.direct_fallbacks") - fallbacks > 0
