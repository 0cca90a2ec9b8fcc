"""A node reports a lock's release to its longest waiter. Clients and nodes run in the simulator."""

from collections import Counter
from random import Random

import pytest

from zdynamo.client.api.locking.fairness import POLL_MAX_MS
from zdynamo.client.api.locking.leases import LockRequests
from zdynamo.client.api.locking.turns import Turns
from zdynamo.client.api.steps import Pause
from zdynamo.simulation.scripts import Scripts
from zdynamo.testkit import simulate

HANDOVER_MS = 12  # Three round trips of 4 ms: the release, the reservation's read and the put.


class Contenders:
    def __init__(self):
        self.cluster = simulate(partitions=1, buckets={"locks": {"consistency": "linearizable"}})
        self.cluster.disturb(delay_ms=(1, 1))
        self.scripts = Scripts(self.cluster.simulation)
        self.requests = Counter()
        self.polled = []  # The node of each poll.
        self.turns = []  # The name and the time of each acquisition.
        self.released_at_ms = []

    def start(self, name, hold_ms, *, after_ms=0, count=1, ttl_ms=10_000):
        """Start a new client that takes `count` turns, `after_ms` apart."""
        client = self.cluster.client()
        client.get("connect", bucket="locks")
        driver = client._virtual_driver
        driver.on_send = self._on_send
        self.scripts.start(self._turns(name, hold_ms, after_ms, count, ttl_ms), driver)
        return driver

    def finish(self):
        self.cluster.run_until(lambda: not any(self.scripts.finished(self.cluster.simulation)))

    @property
    def handovers_ms(self):
        return [
            at_ms - released_ms for (_, at_ms), released_ms in zip(self.turns[1:], self.released_at_ms, strict=False)
        ]

    def _on_send(self, _, node, request):
        self.requests[getattr(request, "operation", type(request).__name__)] += 1
        self.polled += [node] * hasattr(request, "holder")

    def _turns(self, name, hold_ms, after_ms, count, ttl_ms):
        turns, jitter = Turns(), Random(name).random
        for _ in range(count):
            yield Pause(after_ms)
            lock = LockRequests("job", "locks", ttl_ms, None, "", 5_000, lambda: self.cluster.time_ms, jitter, turns)
            lease = yield from lock.acquire(lock.begin())
            self.turns.append((name, self.cluster.time_ms))
            yield Pause(hold_ms)
            if lease.remaining_ms:
                self.released_at_ms.append(self.cluster.time_ms)
                yield from lock.release(lease)


@pytest.fixture
def contenders():
    return Contenders()


@pytest.mark.parametrize("hold_ms", [40, 700])
def test_a_waiter_has_the_lock_within_three_round_trips_of_its_release(contenders, hold_ms):
    contenders.start("holder", hold_ms)
    contenders.start("waiter", 0)

    contenders.finish()

    assert contenders.handovers_ms[0] <= HANDOVER_MS


def test_clients_that_keep_contending_take_turns_in_order_with_one_put_each(contenders):
    for name in "abcd":
        contenders.start(name, 50, after_ms=20, count=4)

    contenders.finish()

    assert "".join(name for name, _ in contenders.turns) == "abcd" * 4
    assert max(contenders.handovers_ms) <= HANDOVER_MS
    assert contenders.requests["put"] == 16 + 4  # Each client has one failed put, and then reads first.


def test_an_uncontended_lock_sends_no_poll_and_no_read(contenders):
    contenders.start("holder", 5, count=5)

    contenders.finish()

    assert contenders.requests == {"put": 5, "delete": 5}


def test_a_waiter_that_dies_delays_the_next_by_at_most_one_interval(contenders):
    contenders.start("holder", 100)
    dead = contenders.start("dead", 0)
    contenders.start("waiter", 0)
    contenders.cluster.run(20)

    dead.unreachable |= set("abc")
    contenders.cluster.run(100 + POLL_MAX_MS)

    assert [name for name, _ in contenders.turns] == ["holder", "waiter"]
    assert contenders.handovers_ms[0] > HANDOVER_MS


def test_a_waiter_notices_an_expiry_within_one_interval(contenders):
    contenders.start("holder", 400, ttl_ms=100)
    contenders.start("waiter", 0)

    contenders.finish()

    lease_ms = 100 + contenders.cluster.simulation.limits.clock_skew_ms
    assert 0 <= contenders.turns[1][1] - contenders.turns[0][1] - lease_ms <= POLL_MAX_MS


@pytest.mark.parametrize("fault", ["kill", "pause"])
def test_a_waiter_moves_to_another_node_if_the_polled_one_fails(contenders, fault):
    contenders.start("holder", 3_000)
    contenders.start("waiter", 0)
    contenders.cluster.run(50)

    getattr(contenders.cluster, fault)(contenders.polled[0])
    contenders.finish()

    assert contenders.polled[-1] != contenders.polled[0]
    assert contenders.handovers_ms[0] <= POLL_MAX_MS / 2


def test_a_waiter_that_no_node_accepts_reads_at_growing_intervals(contenders, monkeypatch):
    monkeypatch.setattr("zdynamo.core.subscriptions.WAITERS_SHARE", 0)
    contenders.start("holder", 60)
    contenders.start("waiter", 0)

    contenders.finish()

    assert HANDOVER_MS < contenders.handovers_ms[0] <= 80
    assert contenders.requests["PollChanges"] <= 4
