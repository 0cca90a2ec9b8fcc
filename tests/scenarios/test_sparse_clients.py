"""What a fault costs a client that makes few linearizable calls."""

import pytest

from zdynamo.testkit import simulate


class Worker:
    """A client of one key, whose messages take 1 ms."""

    def __init__(self):
        self.sim = simulate(nodes=3, partitions=4, buckets={"exact": {"consistency": "linearizable"}})
        self.sim.disturb(delay_ms=(1, 1))
        self.client = self.sim.client()
        self.owners = self.sim.owners("k", bucket="exact")
        self.put_ms()

    def put_ms(self):
        self.value = self.sim.time_ms
        return self._wait_ms(self.client.submit_put("k", self.value, bucket="exact"))

    def set_fsync_time(self, fsync_ms):
        for disk in self.sim.simulation.disks.values():
            disk.background_sync_ms = fsync_ms

    def write_to_all_nodes(self, fsync_ms, keys="abcdefgh"):
        self.set_fsync_time(fsync_ms)
        self.client.put_many(dict.fromkeys(keys, 0), bucket="exact")

    def gets_ms(self, count, pause_ms=100):
        """Return the latencies of gets, which must return the last value. One round trip takes 2 ms."""
        latencies_ms = []
        for _ in range(count):
            self.sim.run(pause_ms)
            get = self.client.submit_get("k", bucket="exact")
            latencies_ms.append(self._wait_ms(get))
            assert get.result().value == self.value
        return latencies_ms

    def _wait_ms(self, call):
        began_ms = self.sim.time_ms
        ended_ms = []
        call.add_done_callback(lambda _: ended_ms.append(self.sim.time_ms))
        call.result()
        return ended_ms[0] - began_ms


@pytest.mark.parametrize("position", [0, 2])
def test_a_get_takes_one_round_trip_while_an_owner_is_down(position):
    worker = Worker()
    worker.sim.kill(worker.owners[position])
    worker.sim.wait_until_down(worker.owners[position])
    worker.put_ms()

    assert worker.gets_ms(3) == [2] * 3


def test_a_put_causes_no_ping_while_the_first_owner_is_down():
    worker = Worker()
    worker.sim.kill(worker.owners[0])
    worker.sim.wait_until_down(worker.owners[0])
    worker.put_ms()

    with worker.sim.trace() as messages:
        for _ in range(10):
            worker.sim.run(20)
            worker.put_ms()

    assert sum(each.kind == "Ping" for each in messages) < 5  # The periodic ones remain.


@pytest.mark.slow
@pytest.mark.parametrize("end", ["restart", "empty restart", "replace", "remove"])
def test_gets_stay_current_and_become_direct_again_however_the_outage_of_the_first_owner_ends(end):
    worker = Worker()
    first = worker.owners[0]
    worker.sim.kill(first)
    worker.put_ms()

    if end == "replace":
        worker.sim.replace(first, by="d")
    elif end == "remove":
        worker.sim.remove(first)
    else:
        worker.sim.start(first, empty=end == "empty restart")
    for _ in range(50):
        worker.gets_ms(4)
        worker.put_ms()

    assert worker.gets_ms(3) == [2] * 3


@pytest.mark.slow
def test_a_frozen_witness_delays_one_get():
    worker = Worker()
    worker.sim.pause(worker.owners[2])

    latencies_ms = worker.gets_ms(8, pause_ms=1_100)

    assert sum(each > 2 for each in latencies_ms) <= 1


@pytest.mark.slow
@pytest.mark.parametrize(("puts", "pause_ms"), [(5, 10_000), (0, 60_000)], ids=["sparse", "idle"])
def test_an_old_stall_of_all_disks_does_not_delay_failover(puts, pause_ms):
    worker = Worker()
    worker.write_to_all_nodes(fsync_ms=500)
    worker.write_to_all_nodes(fsync_ms=0)
    worker.sim.run(pause_ms)
    for _ in range(puts):
        worker.put_ms()
        worker.sim.run(pause_ms)

    worker.sim.pause(worker.owners[0])

    assert worker.put_ms() <= 100


@pytest.mark.slow
def test_a_stall_expires_although_it_delayed_a_whole_batch_and_no_call_followed():
    worker = Worker()
    worker.write_to_all_nodes(fsync_ms=0)
    worker.write_to_all_nodes(fsync_ms=400, keys=map(str, range(32)))
    worker.set_fsync_time(0)
    worker.sim.run(61_000)

    worker.sim.pause(worker.owners[0])

    assert worker.put_ms() <= 100


@pytest.mark.slow
def test_the_jitter_of_slow_disks_causes_no_hedge_after_a_pause():
    worker = Worker()
    for _ in range(3):
        worker.write_to_all_nodes(fsync_ms=150)

    for fsync_ms in (100, 150):
        worker.sim.run(61_000)
        worker.set_fsync_time(fsync_ms)
        with worker.sim.trace("requests") as messages:
            worker.put_ms()

        assert sum(each.sender == "client" and each.kind == "Put" for each in messages) == 1
