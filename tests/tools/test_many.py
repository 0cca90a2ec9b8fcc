"""The tool that measures many keys a call, in a small size: it runs, and no key fails."""

from argparse import Namespace

import pytest
from benchmarks import batch
from harness.cluster import running_cluster

from zdynamo.client import Client

pytestmark = pytest.mark.slow


def test_many_keys_a_call_are_measured_beside_single_ones() -> None:
    with running_cluster("many") as cluster, Client(*cluster.addresses) as client:
        bench = batch.Bench(client, keys=100, value_bytes=10)
        bench.fill()

        given = Namespace(seconds=0.2, rounds=1, value_bytes=10)
        rows = [batch.measure(bench, op, 2, given) for op in ("get", "put")]

    assert [(row.op, row.in_flight, row.errors) for row in rows] == [("get", 2, 0), ("put", 2, 0)]
    assert all(row.single_keys_s > 0 and row.many_keys_s > 0 and row.of_bare > 0 for row in rows)
