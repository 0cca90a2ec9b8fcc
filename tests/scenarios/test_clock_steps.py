"""Steps of the clocks: locks stay exclusive, old attempts are refused, and other writes succeed."""

import pytest

from zdynamo import errors
from zdynamo.protocol.request_types import WRITE_REQUESTS
from zdynamo.testkit import simulate

HOUR_MS = 3_600_000
WRITES = {  # The type of bucket, and a write to the key "k".
    "put": ("siblings", lambda db: db.put("k", 1)),
    "lww put": ("lww", lambda db: db.put("k", 1)),
    "increment": ("counter", lambda db: db.counter_add("k", 1, id="once")),
    "set addition": ("set", lambda db: db.set_update("k", add=[1])),
    "map update": ("map", lambda db: db.map_update("k", {"field": 1})),
}


def step(cluster, offset_ms, names=""):
    for name in names or cluster.names:
        cluster.skew_clock(name, offset_ms)


def hold_first_attempt(cluster, write):
    """Complete a write by its retry, and return a function that delivers its first attempt."""
    simulation, held = cluster.simulation, []
    send = simulation.request_all

    def hold(node, requests, then):
        if held or type(requests[0]) not in WRITE_REQUESTS:
            send(node, requests, then)
        else:
            held.append((node, requests, then))

    simulation.request_all = hold
    write()
    simulation.request_all = send
    assert held
    return lambda: send(*held[0])


@pytest.mark.slow
@pytest.mark.parametrize(("nodes", "stepped"), [(1, "a"), (3, "abc"), (3, "ab")])
@pytest.mark.parametrize("restarts", [False, True])
def test_a_long_lease_stays_exclusive_after_a_step_forward(nodes, stepped, restarts):
    cluster = simulate(nodes=nodes, partitions=1, buckets={"locks": {"consistency": "linearizable"}})
    first, second = (cluster.client().lock("job", bucket="locks", ttl_ms=300_000, wait_ms=0) for _ in range(2))
    first.acquire()

    step(cluster, HOUR_MS, stepped)
    for name in stepped if restarts else "":
        cluster.stop(name)
        cluster.start(name)
    cluster.run(80_000)  # Reaping has seen the step too.

    with pytest.raises(errors.LockTimeout):
        second.acquire()
    first.renew()
    first.release()
    second.acquire()


@pytest.mark.parametrize(
    "name", [each if each == "put" else pytest.param(each, marks=pytest.mark.slow) for each in WRITES]
)
def test_a_very_late_attempt_does_not_restore_a_reaped_key(name):
    conflict, write = WRITES[name]
    cluster = simulate(partitions=1, buckets={"b": {"conflict": conflict}})
    db = cluster.client().bucket("b")
    db.get("k")
    deliver = hold_first_attempt(cluster, lambda: write(db))
    db.delete("k")
    cluster.run(100_000)
    assert not any(each.siblings for each in cluster.replicas("k", bucket="b").values())

    deliver()
    cluster.run(1_000)

    assert not db.get("k").exists


@pytest.mark.slow
def test_a_very_late_delete_spares_a_new_value():
    cluster = simulate(partitions=1)
    db = cluster.client()
    db.put("k", 1)
    deliver = hold_first_attempt(cluster, lambda: db.delete("k"))
    cluster.run(100_000)
    cluster.client().put("k", 2)

    deliver()
    cluster.run(1_000)

    assert db.get("k").value == 2


@pytest.mark.parametrize("offset_ms", [-HOUR_MS, HOUR_MS])
def test_puts_succeed_although_the_clients_time_predates_a_step(offset_ms):
    cluster = simulate(nodes=1, partitions=1)
    db = cluster.client()
    db.put("k", 0)
    step(cluster, offset_ms)
    db.put("k", 1)
    cluster.run(61_000)

    db.put_many({f"k{number}": number for number in range(5)})
    db.put("k", 2)

    assert db.get("k").value == 2
    assert (cluster.simulation.nodes["a"].node.counters["requests.late"] > 0) == (offset_ms > 0)
