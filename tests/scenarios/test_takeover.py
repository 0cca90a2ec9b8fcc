"""A busy owner keeps its linearizable partitions, and a faulty one loses them promptly under the same load."""

import pytest
from support.scenarios import request_id, send_request

from zdynamo.protocol.client import Mutate, Mutated
from zdynamo.protocol.cluster import Bucket, ClusterBucket
from zdynamo.protocol.keyspace import partition_of
from zdynamo.simulation.checks.register_invariants import all_vote
from zdynamo.simulation.network import between
from zdynamo.simulation.simulator import Simulation

PARTITIONS = 4
KEYS = [b"%d" % number for number in range(400)]


class Cluster:
    """Nodes that hold their terms. `first`, `second` and `third` are the owners of `keys`, in order."""

    def __init__(self, names="abc"):
        simulation = self.simulation = Simulation(0, n=3, partitions=PARTITIONS, min_members=len(names))
        simulation.buckets = (ClusterBucket(Bucket("exact"), "linearizable", state="creating"),)
        simulation.start("a")
        for name in names[1:]:
            simulation.start(name, "a")
        nodes = simulation.nodes.values()
        simulation.run_until(lambda: all(node.view and node.view.layout.has_linearizable("active") for node in nodes))
        simulation.run_until(lambda: not any(all_vote(simulation)))
        self.first, self.second, self.third = self._owners(KEYS[0])
        self.keys = [key for key in KEYS if self._owners(key) == self._owners(KEYS[0])]
        for key in KEYS[:16]:
            self.call("a", key)

    @property
    def claims(self):
        return sum(node.node.counters["linearizable.claims"] for node in self.simulation.nodes.values())

    def call(self, name, key, **fields):
        """Complete a write, and return its latency."""
        began_ms = self.simulation.time_ms
        assert type(send_request(self.simulation, name, self._write(key, **fields))) is Mutated
        return self.simulation.time_ms - began_ms

    def hedge(self, **fields):
        return self.call(self.second, self.keys[0], **fields)

    def delay_commits(self, names, delay_ms):
        """Keep these nodes from reading their input after each write, as a long turn does."""
        for name, disk in self.simulation.disks.items():
            disk.slow_ms = (delay_ms, delay_ms) if name in names else (0, 0)

    def load_all_owners(self, via="", count=80):
        """Send a batch of writes to each owner, or all of them through one node."""
        for name in self.simulation.nodes:
            writes = [self._write(key) for key in KEYS if self._owners(key)[0] == name][2:][:count]
            self.simulation.request_all(via or name, writes, lambda _: None)
        self.simulation.run(30)

    def load_through_third_owner(self):
        self.load_all_owners(via=self.third)

    def run_long_turns(self):
        """Give the second owner a turn of 60 ms, and then a shorter one."""
        for turn_ms in (60, 20):
            self.delay_commits([self.second], turn_ms)
            self.call(self.first, self.keys[2])
            self.simulation.run(turn_ms + 5)

    def store_large_value(self, mib=3):
        self.call(self.first, self.keys[0], value=bytes(mib * 2**20))
        self.simulation.run(3_000)

    def stall_first_owner(self, for_ms):
        self.delay_commits([self.first], for_ms)
        self.simulation.request(self.first, self._write(self.keys[1]), lambda _: None)
        self.simulation.run(4)
        self.delay_commits([], 0)

    def throttle_first_owner(self):
        """Pause the first owner briefly, and send requests during and after the pause."""
        node = self.simulation.nodes[self.first]
        for change, requests in (node.pause, 5), (node.resume, 2):
            change()
            for _ in range(requests):
                self.simulation.run(15)
                self.hedge()

    def _write(self, key, value=b"v", deadline_ms=5_000, client=b"job....."):
        issued_ms = self.simulation.now("a").wall_ms
        return Mutate(client + request_id()[8:], "", deadline_ms, "exact", key, "put", issued_ms, value=value)

    def _owners(self, key):
        node = self.simulation.nodes["a"]
        partition = partition_of(b"exact", key, PARTITIONS, grouped=())
        return [node.members[owner] for owner in node.node.placement.readers[partition]]


def claims_after_a_long_turn(cluster):
    before = cluster.claims
    cluster.stall_first_owner(65)
    cluster.hedge()
    return cluster.claims - before


def idle_failover_ms():
    cluster = Cluster()
    cluster.simulation.nodes[cluster.first].pause()
    return cluster.hedge()


@pytest.mark.parametrize(
    "work",
    [Cluster.load_all_owners, Cluster.load_through_third_owner, Cluster.store_large_value, Cluster.run_long_turns],
)
def test_a_delay_that_the_work_explains_causes_no_claim(work):
    cluster = Cluster()
    work(cluster)

    assert claims_after_a_long_turn(cluster) == 0


@pytest.mark.slow
def test_a_batch_that_a_non_owner_forwards_explains_a_delay():
    cluster = Cluster("abcd")
    (non_owner,) = set("abcd") - {cluster.first, cluster.second, cluster.third}
    cluster.load_all_owners(via=non_owner)

    assert claims_after_a_long_turn(cluster) == 0


def test_jitter_on_all_links_causes_no_claim():
    cluster = Cluster()
    cluster.simulation.network.delay_ms = (1, 60)
    for _ in range(5):  # The pings measure the jitter.
        cluster.hedge()
    before = cluster.claims

    for _ in range(20):
        cluster.hedge()

    assert cluster.claims == before


def test_a_small_batch_explains_no_long_delay():
    cluster = Cluster()
    cluster.load_all_owners(count=17)

    assert claims_after_a_long_turn(cluster) > 0


def test_work_that_has_ended_explains_no_delay():
    cluster = Cluster()
    cluster.load_all_owners()
    cluster.simulation.run(3_000)

    assert claims_after_a_long_turn(cluster) > 0


def test_a_request_with_a_short_deadline_leaves_a_frozen_owner_in_time():
    cluster = Cluster()
    cluster.store_large_value()
    cluster.simulation.nodes[cluster.first].pause()

    assert cluster.hedge(deadline_ms=100) < 100


@pytest.mark.parametrize(("client", "hedge_after_ms"), [(b"job.....", 80), (b"worker..", 0)])
def test_a_queue_does_not_delay_the_takeover_from_a_frozen_owner(client, hedge_after_ms):
    cluster = Cluster()
    cluster.load_all_owners()
    cluster.simulation.nodes[cluster.first].pause()
    cluster.simulation.run(hedge_after_ms)  # A client waits at least for its usual latency before it hedges.

    assert cluster.hedge(client=client) <= 1.2 * idle_failover_ms()


def test_long_turns_do_not_delay_the_takeover_from_a_frozen_owner():
    cluster = Cluster()
    cluster.run_long_turns()
    cluster.delay_commits([], 0)
    cluster.simulation.nodes[cluster.first].pause()
    cluster.simulation.run(240)  # A client's usual latency is about four turns.

    assert cluster.hedge() <= 1.2 * idle_failover_ms()


def test_the_batches_of_another_client_do_not_keep_a_request_at_a_slow_owner():
    cluster = Cluster()
    cluster.load_all_owners()
    before = cluster.claims
    cluster.stall_first_owner(65)

    assert cluster.hedge(client=b"worker..") < 65
    assert cluster.claims > before


def test_a_node_forgets_a_client_whose_queue_has_ended():
    cluster = Cluster()
    cluster.simulation.run(3_000)

    cluster.call(cluster.first, cluster.keys[0], client=b"worker..")

    requests = cluster.simulation.nodes[cluster.first].node._dispatcher._begin_linearizable.__self__
    assert list(requests._takeover._busy_until_ms) == [b"worker.."]


def test_no_request_waits_for_an_owner_that_another_request_has_found_faulty():
    cluster = Cluster()
    cluster.store_large_value()
    cluster.simulation.nodes[cluster.first].pause()

    failover_ms = cluster.call(cluster.second, cluster.keys[1])

    assert cluster.hedge() < failover_ms


def test_a_term_returns_soon_after_one_short_lag():
    cluster = Cluster()
    assert claims_after_a_long_turn(cluster) > 0
    after_takeover = cluster.claims
    cluster.simulation.run(100)
    cluster.hedge()
    cluster.simulation.run(200)
    cluster.hedge()
    before = cluster.claims

    cluster.simulation.run(2_000)
    cluster.hedge()

    assert cluster.claims == before > after_takeover


@pytest.mark.slow
def test_the_time_between_short_lags_does_not_count_as_a_fault():
    cluster = Cluster()
    for _ in range(3):
        cluster.simulation.run(600)
        cluster.throttle_first_owner()
    counters = cluster.simulation.nodes[cluster.second].node.counters
    before = counters["requests.forwarded"]

    cluster.simulation.run(300)
    cluster.hedge()

    assert counters["requests.forwarded"] == before + 1


@pytest.mark.parametrize(("prompt_ms", "claims"), [(200, 0), (1_000, 1)])
def test_a_term_returns_to_a_throttled_owner_only_if_it_stays_prompt(prompt_ms, claims):
    cluster = Cluster()
    for _ in range(5):
        cluster.throttle_first_owner()
    before = cluster.claims

    cluster.simulation.run(prompt_ms)
    cluster.hedge()

    assert cluster.claims - before == claims


def test_a_large_value_does_not_keep_requests_at_an_owner_that_is_always_slow():
    cluster = Cluster()
    cluster.store_large_value(mib=6)
    links = between([cluster.first], [cluster.second, cluster.third])
    cluster.simulation.network.slow.update(dict.fromkeys(links, (80, 80)))
    cluster.simulation.run(3_000)

    assert cluster.hedge() < 2 * 80
