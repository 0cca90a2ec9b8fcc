"""In last-write-wins buckets, reaping a deleted key also removes its hidden siblings."""

import pytest
from support.scenarios import (
    BUCKET,
    DEADLINE_MS,
    NAMES,
    delete,
    get,
    put,
    request_id,
    send_request,
    stored_values,
    values,
)

from zdynamo.core.settings import NodeLimits
from zdynamo.core.store import OWN_KEYS
from zdynamo.protocol.client import Absent, ChangeBucket, Explain, Explained
from zdynamo.protocol.cluster import Bucket
from zdynamo.simulation.simulator import Simulation

LWW = (Bucket(BUCKET, conflict="lww"),)
KEYS = [b"key-%d" % number for number in range(8)]


def started(**tables: tuple[Bucket, ...]) -> Simulation:
    """Return a cluster with a last-write-wins bucket, which some nodes may configure differently."""
    simulation = Simulation(1, min_members=3, limits=NodeLimits(reap_interval_ms=500))
    simulation.buckets, simulation.other_buckets = LWW, tables
    for name in NAMES:
        simulation.start(name, *() if name == "a" else ("a",))
    simulation.run_until(lambda: simulation.all_see(NAMES), 10_000)
    return simulation


def delete_beside_a_write(simulation: Simulation, ttl_ms: int = 0) -> None:
    """During a network partition, write on a, and delete or write with a TTL on c, whose clock is ahead."""
    simulation.clock_skew_ms["c"] = 300
    seen = [put(simulation, "a", key, b"before", w=3).context for key in KEYS]
    simulation.network.isolate("c", NAMES)
    for key, context in zip(KEYS, seen, strict=True):
        put(simulation, "a", key, b"hidden", context, w=1)
        if ttl_ms:
            put(simulation, "c", key, b"last", context, w=1, ttl_ms=ttl_ms)
        else:
            delete(simulation, "c", key, context=context, w=1)
    simulation.network.heal()


def all_is_gone(simulation: Simulation) -> bool:
    return not any(next(disk.store.scan(b"", OWN_KEYS), None) for disk in simulation.disks.values())


@pytest.mark.parametrize("ttl_ms", [0, 5_000], ids=["deleted", "expired"])
def test_hidden_siblings_are_reaped_with_a_dead_last_write(ttl_ms: int) -> None:
    simulation = started()

    delete_beside_a_write(simulation, ttl_ms)
    simulation.run(ttl_ms and ttl_ms + simulation.clock_skew_ms["c"])
    absent = [get(simulation, name, key, r=3) for name in NAMES for key in KEYS]
    simulation.run_until(lambda: all_is_gone(simulation), 60_000)

    assert {type(answer) for answer in absent} == {Absent}
    assert {type(get(simulation, name, key, r=3)) for name in NAMES for key in KEYS} == {Absent}


@pytest.mark.slow
def test_hidden_siblings_are_not_reaped_until_all_nodes_have_the_same_bucket_settings() -> None:
    simulation = started(b=(Bucket(BUCKET),))

    delete_beside_a_write(simulation)
    simulation.run(60_000)
    shown = [values(get(simulation, "b", key)) for key in KEYS]
    kept = {frozenset(stored_values(simulation, name, key)) for name in NAMES for key in KEYS}
    response = send_request(simulation, "a", Explain(request_id(), "", DEADLINE_MS, BUCKET, KEYS[0]))
    simulation.kill("b")
    simulation.other_buckets.clear()
    simulation.start("b", "a")
    simulation.run_until(lambda: all_is_gone(simulation), 60_000)

    assert shown == [{b"hidden"}] * len(KEYS)
    assert kept == {frozenset({b"hidden"})}
    assert isinstance(response, Explained)
    assert sorted(bool(state.waits) for state in response.replicas) == [False, True, True]


def test_a_bucket_that_changes_to_lww_is_reaped_without_a_restart() -> None:
    simulation = started(a=(), b=(), c=())
    delete_beside_a_write(simulation)
    simulation.run_until(lambda: all(stored_values(simulation, "c", key) for key in KEYS))
    simulation.run(5_000)

    send_request(simulation, "a", ChangeBucket(request_id(), "", DEADLINE_MS, BUCKET, "set", conflict="lww"))

    simulation.run_until(lambda: all_is_gone(simulation), 20_000)
