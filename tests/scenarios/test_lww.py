"""In last-write-wins buckets, a delete outranks the puts that it missed, and reaping removes hidden siblings."""

import pytest
from msgspec.structs import replace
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

from zdynamo.client.api import operations
from zdynamo.core.settings import NodeLimits
from zdynamo.core.store import OWN_KEYS
from zdynamo.protocol.client import Absent, ChangeBucket, Delete, Explain, Explained
from zdynamo.protocol.cluster import Bucket
from zdynamo.simulation.simulator import Simulation
from zdynamo.testkit import simulate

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


def lww_cluster(nodes=3):
    return simulate(nodes=nodes, partitions=4, buckets={BUCKET: {"conflict": "lww", "sloppy": True}})


@pytest.mark.parametrize("has_tombstone", [False, pytest.param(True, marks=pytest.mark.slow)])
def test_a_delete_outranks_an_earlier_put_on_the_other_side_of_a_partition(has_tombstone):
    cluster = lww_cluster(nodes=4)
    majority = cluster.owners("k", bucket=BUCKET)[1:]
    minority = [name for name in cluster.names if name not in majority]
    login, logout = (cluster.client(beside=side[0]).bucket(BUCKET) for side in (minority, majority))
    cluster.split(minority, majority)
    if has_tombstone:
        logout.put("k", "earlier")
        logout.delete("k")

    login.put("k", "session")
    was_found = logout.delete("k")
    cluster.heal()
    cluster.wait_until_ready()

    assert not was_found
    assert not login.get("k", pr=3).exists


@pytest.mark.slow
def test_deleting_an_absent_key_returns_false_causes_no_event_and_leaves_nothing():
    cluster = lww_cluster()
    db = cluster.client().bucket(BUCKET)
    watches = [db.watch("k"), db.watch(prefix="")]
    first_events = [watch.next(300).type for watch in watches]

    results = [db.delete("k"), db.delete("k")]
    events = [watch.next(300) for watch in watches]
    assert not all_is_gone(cluster.simulation)
    cluster.run_until(lambda: all_is_gone(cluster.simulation))
    events += [watch.next(300) for watch in watches]

    assert first_events == ["synced"] * 2
    assert results == [False, False]
    assert events == [None] * 4


class SlowDelete:
    """A delete whose coordinator, b, hears nothing from a, and waits for the response of c to its read."""

    def __init__(self):
        self.cluster = lww_cluster()
        self.writer, self._deleter = (self.cluster.client(via=name).bucket(BUCKET) for name in "ab")
        self.writer.get("k")
        self._deleter.get("k")
        self.connections = self.cluster.simulation.order_connections()
        self.connections.stall(("a", "b"))
        self.connections.stall(("a", "c"))
        self._results = []

    def begin(self):
        def delete():
            self._results.append((yield operations.delete(self._deleter, "k", bucket=BUCKET)))

        self.connections.stall(("c", "b"))
        self._deleter._run_in_background(delete())
        self.cluster.run(20)

    def finish(self):
        """Return the result of the delete, and whether the key then exists."""
        self.cluster.run(10)
        self.connections.resume(("c", "b"))
        self.cluster.run_until(lambda: self._results)
        self.connections.resume(("a", "b"))
        return self._results[0].changed, self._deleter.get("k", r=3).exists


def test_a_delete_that_finds_nothing_spares_a_put_that_is_written_during_its_read():
    delete = SlowDelete()
    delete.begin()

    delete.writer.put("k", "session", w=1)

    assert delete.finish() == (False, True)


def test_a_delete_returns_true_if_a_replica_reports_an_earlier_put_that_its_read_missed():
    delete = SlowDelete()
    delete.writer.put("k", "session", w=1)
    delete.begin()

    delete.connections.resume(("a", "c"))

    assert delete.finish() == (True, False)


@pytest.mark.parametrize("exists", [True, False])
@pytest.mark.parametrize("next_call", ["put", pytest.param("delete", marks=pytest.mark.slow)])
def test_a_retried_delete_returns_whether_it_has_removed_a_value_although_its_tombstone_was_replaced(exists, next_call):
    cluster = lww_cluster()
    db = cluster.client().bucket(BUCKET)
    if exists:
        db.put("k", "old")
    delete = Delete(request_id(), "", DEADLINE_MS, BUCKET, b"k")
    send_request(cluster.simulation, "a", delete)
    if next_call == "put":
        db.put("k", "new")
    else:
        db.delete("k")

    done = send_request(cluster.simulation, "b", replace(delete, attempt=2))

    assert done.changed == (exists or next_call == "put")
    assert db.get("k").exists == (exists and next_call == "put")


def test_a_nearly_full_disk_stores_no_tombstone_for_an_absent_key():
    cluster = lww_cluster()
    db = cluster.client().bucket(BUCKET)
    for disk in cluster.simulation.disks.values():
        disk.store.disk_space = "little"

    assert db.delete("k") is False
    assert all_is_gone(cluster.simulation)


@pytest.mark.slow
@pytest.mark.parametrize("precedes_receipt", [True, False])
def test_a_late_attempt_undoes_a_delete_only_if_it_crosses_a_partition_before_its_receipt(precedes_receipt):
    cluster = lww_cluster(nodes=4)
    simulation = cluster.simulation
    connections = simulation.order_connections()
    majority = cluster.owners("k", bucket=BUCKET)[:2]
    minority = [name for name in cluster.names if name not in majority]
    login, logout = (cluster.client(beside=side[0]).bucket(BUCKET) for side in (minority, majority))
    login.get("k")
    cluster.run(100)
    delayed = login._virtual_driver.host, majority[0]
    connections.stall(delayed)
    simulation.at(cluster.time_ms + 2, cluster.split, minority, majority)

    login.put("k", "session")  # The first attempt stays in flight, and the minority stores the retry.
    logout.delete("k")
    cluster.heal()
    cluster.run(0 if precedes_receipt else 10_000)
    connections.resume(delayed)
    cluster.run(1_000)

    assert logout.get("k", pr=3).exists == precedes_receipt
