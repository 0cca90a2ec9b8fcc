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
@pytest.mark.parametrize(("puts", "pause_ms"), [(6, 2_000), (0, 60_000)], ids=["sparse", "idle"])
def test_an_old_stall_of_all_disks_does_not_delay_failover(puts, pause_ms):
    worker = Worker()
    for fsync_ms in (500, 0):
        for disk in worker.sim.simulation.disks.values():
            disk.background_sync_ms = fsync_ms
        worker.client.put_many(dict.fromkeys("abcdefgh", 0), bucket="exact")
    worker.sim.run(pause_ms)
    for _ in range(puts):
        worker.put_ms()
        worker.sim.run(pause_ms)

    worker.sim.pause(worker.owners[0])

    assert worker.put_ms() <= 100
