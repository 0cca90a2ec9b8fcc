"""Requests delayed past their deadline by a cut link are not executed when the link heals."""

import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from fault_tests.faults.cluster import ChaosCluster
from fault_tests.relay.links import ImpairedLink, Impairment
from fault_tests.workloads.clients import LoadClient, clients_of
from harness.cluster import wait_until
from support.deadlines import REAPED_SECONDS

from zdynamo.admin.rpc import ask
from zdynamo.protocol.client import Done, Put

pytestmark = pytest.mark.slow

DEADLINE_MS = 2_000
KEYS = 60
SOME = 7  # Few enough to complete before the unresponsive node is marked down.
HANDED_SECONDS = 0.1  # A slower put was also forwarded to a second owner.


@pytest.fixture
def cluster(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[ChaosCluster]:
    """Yield a cluster with `request.param` nodes."""
    soon = {"storage": {"reap_interval_ms": 100}}  # Reap tombstones, and their request IDs, quickly.
    with ChaosCluster(
        nodes=request.param, clients=2, folder=tmp_path, seed=1, settings=soon, memory=True, needs={"relay"}
    ) as started:
        started.start_and_open()
        yield started


def is_remembered(client: LoadClient, key: str) -> bool:
    """Return True if any owner still has a record of the key."""
    return any(replica.digest for replica in client.client.explain(key).replicas)


@pytest.mark.parametrize("cluster", [3], indirect=True)
def test_a_delayed_delete_that_was_retried_elsewhere_erases_no_later_write(cluster: ChaosCluster) -> None:
    cut_off, other = clients_of(cluster, DEADLINE_MS)
    for number in range(KEYS):  # Open connections to all nodes.
        cut_off.client.put(f"key-{number}", b"old")
    cluster.impair([ImpairedLink(cut_off.name, "a", Impairment(cut="silent"))])
    for number in range(KEYS):
        cut_off.client.delete(f"key-{number}")
    repeated = [key for key in (f"key-{number}" for number in range(KEYS)) if cut_off.retried(key)]

    wait_until(lambda: not any(is_remembered(other, key) for key in repeated), REAPED_SECONDS)
    for key in repeated:
        other.client.put(key, b"new")
    cluster.impair([])
    healed = time.monotonic()
    wait_until(lambda: time.monotonic() - healed > 1)  # The delayed requests have now arrived.
    found = [other.client.get(key, r=3).siblings for key in repeated]
    cut_off.close()
    other.close()

    assert repeated
    assert found == [[b"new"]] * len(repeated)


@pytest.mark.parametrize("cluster", [5], indirect=True)
def test_a_delayed_forwarded_put_does_not_resurrect_a_key(cluster: ChaosCluster) -> None:
    one, other = clients_of(cluster, DEADLINE_MS)
    owners = {f"key-{number}": owners_of(one, f"key-{number}") for number in range(5 * KEYS)}
    first_owners = {key: names[0] for key, names in owners.items() if "a" not in names}
    for first in sorted(set(first_owners.values())):  # A node avoids an owner that a busy machine has made slow.
        cluster.impair([])
        wait_until(cluster.all_alive)
        cluster.impair([ImpairedLink("a", first, Impairment(cut="silent"))])
        foreign = [key for key, name in first_owners.items() if name == first]
        if slow := [key for key in foreign[:SOME] if put_at(cluster.child("a").address, key) > HANDED_SECONDS]:
            break

    for key in slow:
        one.client.delete(key, context=one.client.get(key).context)
    wait_until(lambda: not any(is_remembered(other, key) for key in slow), REAPED_SECONDS)
    cluster.impair([])
    healed = time.monotonic()
    wait_until(lambda: time.monotonic() - healed > 3 and cluster.all_alive())
    found = [one.client.get(key, r=3).siblings for key in slow]
    one.close()
    other.close()

    assert slow
    assert found == [[]] * len(slow)


def owners_of(client: LoadClient, key: str) -> list[str]:
    """Return the names of the key's owners."""
    names = {member.record.id: member.record.name for member in client.client.members()}
    return [names[owner] for owner in client.client.explain(key).owners]


def put_at(address: str, key: str) -> float:
    """Put through a specific node, and return the latency in seconds."""
    began = time.monotonic()
    ask(address, lambda request: Put(request, "", DEADLINE_MS, "default", key.encode(), b"late", ""), Done, DEADLINE_MS)
    return time.monotonic() - began
