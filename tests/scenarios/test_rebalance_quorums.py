"""A rebalance keeps the strict reads of a bucket fresh while an old owner is cut off."""

from contextlib import suppress

import pytest

from zdynamo.errors import RequestError

KEYS = [f"k{index}" for index in range(12)]


@pytest.mark.slow
@pytest.mark.zdynamo(nodes=4, partitions=8, buckets={"strict": {"r": 1, "pr": 1, "pw": 3}})
def test_an_isolated_old_owner_has_every_write_that_its_bucket_acknowledged(zdynamo_simulation):
    cluster = zdynamo_simulation
    writer, isolated_reader = cluster.client(beside="a"), cluster.client(beside="c")
    acknowledged = {key: "old" for key in KEYS if "c" in cluster.owners(key, bucket="strict")}
    for key in acknowledged:
        writer.put(key, "old", bucket="strict")
    cluster.isolate("c")
    cluster.run(3_000)
    cluster.join("e")
    cluster.split(["c"], ["a", "b", "d", "e"])
    cluster.run(60_000)

    for key in acknowledged:
        with suppress(RequestError):
            writer.put(key, "new", bucket="strict")
            acknowledged[key] = "new"

    assert acknowledged
    assert {key: isolated_reader.get(key, bucket="strict").value for key in acknowledged} == acknowledged
