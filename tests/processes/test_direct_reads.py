"""Direct reads over TCP, from every kind of client."""

import asyncio
import time
from functools import partial
from urllib.request import urlopen

import pytest
from harness.cluster import running_cluster, wait_until

from zdynamo import AsyncClient, Client
from zdynamo.devtools.load import LoadGenerator


@pytest.mark.slow
def test_both_clients_http_and_the_load_generator_read_directly() -> None:
    with (
        running_cluster("direct-reads", http=True) as cluster,
        Client(cluster.addresses) as client,
        LoadGenerator(client.topology(), keys=1, value_bytes=1) as load,
    ):
        async_client = AsyncClient(cluster.addresses)
        client.put("k", b"v", w=3)
        assert cluster.children[0].serves_http(time.monotonic() + 30)

        def votes() -> int:
            return sum(client.node_status(address).counters.get("reads.direct", 0) for address in cluster.addresses)

        def is_direct(read) -> bool:
            before = votes()
            assert read()
            return votes() > before

        def read_over_http() -> bool:
            with urlopen(f"{cluster.children[0].http}/v1/buckets/default/keys/k", timeout=10) as response:
                return response.read() == b"v"

        for read in (
            lambda: client.get("k").value == b"v",
            lambda: asyncio.run(async_client.get("k")).value == b"v",
            lambda: not load.measure("get", 1, requests=1).errors,
            read_over_http,
        ):
            wait_until(partial(is_direct, read))
        asyncio.run(async_client.close())
