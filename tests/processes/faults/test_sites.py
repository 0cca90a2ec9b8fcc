"""A cluster that spans three sites, on real nodes with delayed links."""

import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from itertools import count
from threading import Event

import pytest
from benchmarks.wide_area import deployment
from benchmarks.wide_area.deployment import HOME, SITES
from harness.cluster import wait_until
from support.cli import zdynamo
from support.hosts import needs_hosts

from zdynamo import Client
from zdynamo.admin.rpc import ask
from zdynamo.protocol.client import Mutate, Mutated

pytestmark = needs_hosts

BUCKETS = ("default", "exact")
BATCH = 20
WITHIN_S = 90


@pytest.fixture
def hosts():
    with deployment.network(nodes_per_site=2) as hosts:
        yield hosts


@pytest.fixture
def cluster(hosts):
    with deployment.cluster_on(hosts, ZDYNAMO_CLUSTER_PARTITIONS="32") as cluster:
        with Client(*cluster.addresses, deadline_ms=30_000) as client:
            client.create_bucket("exact", consistency="linearizable")
            client.put_many(dict.fromkeys(map(str, range(300)), 0), bucket="exact")  # Claims every term.
        yield cluster


class Load:
    """A client in each site, which writes new keys to both buckets and reads them back until a request fails."""

    def __init__(self, cluster):
        self.acknowledged = {site: [] for site in SITES}
        self.errors = {site: [] for site in SITES}
        self.stop = Event()
        self._cluster = cluster

    def run(self, site):
        with Client(*(child.address for child in deployment.nodes_in(site, self._cluster))) as client:
            for number in count():
                if self.stop.is_set() or self.errors[site]:
                    return
                bucket, keys = BUCKETS[number % 2], [f"{site}-{number}-{each}" for each in range(BATCH)]
                written = client.put_many(dict(zip(keys, keys, strict=True)), bucket=bucket, return_exceptions=True)
                self.acknowledged[site] += [(bucket, key) for key in keys if not isinstance(written[key], Exception)]
                outcomes = [*written.values(), *client.get_many(keys, bucket=bucket, return_exceptions=True).values()]
                self.errors[site] += [each for each in outcomes if isinstance(each, Exception)]

    def wait_for_batches(self, batches, at):
        goals = {site: len(self.acknowledged[site]) + batches * BATCH for site in at}
        wait_until(
            lambda: all(self.errors[site] or len(self.acknowledged[site]) >= goals[site] for site in at), WITHIN_S
        )


def missing(writes, address):
    """Return the writes, given as (bucket, key), whose value the cluster does not return."""
    with Client(address, deadline_ms=30_000) as client:
        found = {
            bucket: client.get_many([key for of, key in writes if of == bucket], bucket=bucket) for bucket in BUCKETS
        }
    return [(bucket, key) for bucket, key in writes if key not in getattr(found[bucket][key], "siblings", ())]


def test_destroying_the_home_site_loses_no_write_and_fails_no_request_elsewhere(hosts, cluster):
    load, survivor = Load(cluster), deployment.nodes_in("b", cluster)[0].address
    with ThreadPoolExecutor(1) as pool:
        running = pool.submit(deployment.at_sites, hosts, load.run)
        try:
            load.wait_for_batches(4, at=SITES)
            hosts.impair(deployment.links(hosts, cut=HOME))  # The survivors must not even learn of closed connections.
            deployment.destroy(HOME, cluster)
            load.wait_for_batches(12, at="bc")
        finally:
            load.stop.set()
        running.result()
    writes = [write for site in SITES for write in load.acknowledged[site]]

    assert (load.errors["b"], load.errors["c"]) == ([], [])
    assert missing(writes, survivor) == []

    hosts.impair(deployment.links(hosts))
    deployment.replace(HOME, cluster)
    wait_until(lambda: zdynamo("safe", "stop", "--zone=c", ZDYNAMO_NODES=survivor).returncode == 0, WITHIN_S)
    deployment.destroy("c", cluster)

    assert missing(writes, survivor) == []


def test_a_write_waits_for_the_distant_site_while_the_near_one_is_down(hosts, cluster):
    deployment.destroy("b", cluster)
    for child in deployment.nodes_in("b", cluster):
        cluster.wait_down(child)

    def put(client, key):
        started = time.monotonic()
        client.put(key, b"")
        return 1000 * (time.monotonic() - started)

    def put_all(site):
        with Client(deployment.nodes_in(site, cluster)[0].address) as client, ThreadPoolExecutor(4) as pool:
            return list(pool.map(partial(put, client), map(str, range(100))))

    assert min(deployment.at_sites(hosts, put_all, "a")["a"]) >= deployment.round_trip_ms("a", "c")


def test_increments_succeed_if_every_client_uses_a_fixed_node(hosts, cluster):
    def increment(address, number):
        key, now_ms = b"count-%d" % (number % 8), time.time_ns() // 10**6
        return ask(address, lambda id: Mutate(id, "", 5_000, "exact", key, "increment", now_ms, by=1), Mutated, 5_000)

    def send(site):
        with ThreadPoolExecutor(8) as pool:
            return list(pool.map(partial(increment, deployment.nodes_in(site, cluster)[0].address), range(80)))

    responses = deployment.at_sites(hosts, send)

    assert max(each.result for site in SITES for each in responses[site]) == 30
