"""Three sites with round trips of 40 ms (A to B), 80 ms (A to C) and 150 ms (B to C). A is the home site."""

from collections import Counter
from functools import partial

import pytest

from zdynamo.testkit import simulate

ROUND_TRIPS_MS = {("A", "B"): 40, ("A", "C"): 80, ("B", "C"): 150}
NEAREST_MS = {"A": 40, "B": 40, "C": 80}
HOME_MS = {"A": 0, "B": 40, "C": 80}
LOCAL_MS = 8  # Every round trip takes 2 ms more, and an operation makes at most four.
BUCKETS = {"exact": {"consistency": "linearizable"}, "counters": {"conflict": "counter"}}


class Sites:
    """A cluster whose nodes a, d and g are in site A, with one client in each site."""

    def __init__(self, nodes=6, *, route="beside", deadline_ms=5_000, **settings):
        self.zones = {name: "ABC"[index % 3] for index, name in enumerate("abcdefghi"[:nodes])}
        priorities = {name: int(zone == "A") for name, zone in self.zones.items()}
        self.sim = sim = simulate(
            nodes=nodes,
            zones=self.zones,
            priorities=priorities,
            round_trips_ms=ROUND_TRIPS_MS,
            partitions=8,
            **settings,
        )
        sim.disturb(delay_ms=(1, 1))
        sim.simulation.tick_ms = 1
        self.clients = {site: sim.client(**{route: site.lower()}, deadline_ms=deadline_ms) for site in "ABC"}
        for client in self.clients.values():
            client.topology()
        sim.run(300)

    def names(self, site):
        return [name for name, zone in self.zones.items() if zone == site]

    def check_latency(self, expected_ms, call, keys=8):
        """Check that `call(client, key)` takes the time expected of each site, for each of the site's own keys."""
        for site, client in self.clients.items():
            for key in range(keys):
                began_ms = self.sim.time_ms
                call(client, f"{site}{key}")
                assert 0 <= self.sim.time_ms - began_ms - expected_ms(site) <= LOCAL_MS, (site, key)

    def load(self, sites, submit, for_ms, every_ms=50):
        """Schedule `submit(client, key)` with new keys. Return a list that collects site, key, latency and error."""
        results, simulation = [], self.sim.simulation

        def call(site, key):
            began_ms = simulation.time_ms
            submit(self.clients[site], key).add_done_callback(
                lambda future: results.append((site, key, simulation.time_ms - began_ms, future.exception()))
            )

        for at_ms in range(simulation.time_ms, simulation.time_ms + for_ms, every_ms):
            for site in sites:
                simulation.at(at_ms, call, site, f"{site}{at_ms}")
        return results

    def counter(self, name):
        return sum(node.node.counters.get(name, 0) for node in self.sim.simulation.nodes.values())

    def zones_of(self, key, bucket="default"):
        return {self.zones[name] for name in self.sim.replicas(key, bucket=bucket)}

    def lose(self, site):
        for name in self.names(site):
            self.sim.cut_power(name)

    def return_empty(self, site):
        for name in self.names(site):
            self.sim.start(name, empty=True)
        self.sim.wait_until_ready()


def local(site):
    return 0


def twice(site):
    return 2 * NEAREST_MS[site]


def put(client, key, **options):
    return client.put(key, 1, **options)


def get(client, key, **options):
    assert client.get(key, **options).value == 1


def submit_put(client, key, **options):
    return client.submit_put(key, 1, **options)


def test_a_new_client_prefers_its_own_site_before_the_other_sites_have_answered_its_probes():
    sites = Sites(3)
    sites.check_latency(NEAREST_MS.get, put, keys=1)
    client = sites.sim.client(beside="c")
    client.topology()
    sites.sim.run(10)

    sites.clients = {"C": client}

    sites.check_latency(local, partial(put, w=1))


@pytest.mark.slow
@pytest.mark.parametrize("route", ["beside", "via"])
def test_ordinary_operations_take_the_fewest_round_trips(route):
    sites = Sites(route=route, buckets=BUCKETS)

    sites.check_latency(NEAREST_MS.get, put)
    sites.check_latency(NEAREST_MS.get, get)
    sites.check_latency(NEAREST_MS.get, put)  # A blind overwrite.
    sites.check_latency(NEAREST_MS.get, lambda client, key: client.put_many({f"{key}-{at}": 1 for at in range(9)}))
    for latency_ms in (twice, NEAREST_MS.get):  # The increment that creates a counter reads first.
        sites.check_latency(latency_ms, lambda client, key: client.counter_add(key, 1, bucket="counters"))
    sites.check_latency(local, partial(put, w=1))
    sites.check_latency(local, partial(get, r=1))
    relay_ms = 2  # A near owner passes the delete to the first one.
    sites.check_latency(lambda site: relay_ms + HOME_MS[site] + twice("A"), lambda client, key: client.delete(key))


@pytest.mark.slow
@pytest.mark.parametrize("submit", [submit_put, lambda client, key: client.submit_get(key)])
def test_overlapping_calls_take_one_round_trip(submit):
    sites = Sites(3)

    results = sites.load("ABC", submit, for_ms=1_000, every_ms=2)
    sites.sim.run(1_200)

    assert len(results) == 1_500
    assert [each for each in results if each[3] or each[2] > NEAREST_MS[each[0]] + LOCAL_MS] == []


@pytest.mark.slow
@pytest.mark.parametrize("route", ["beside", "via"])
def test_linearizable_operations_go_to_the_home_site(route):
    sites = Sites(route=route, buckets=BUCKETS)
    sites.clients["A"].put_many({f"first-{at}": 1 for at in range(64)}, bucket="exact")  # Every partition has a term.

    def lock(client, key):
        client.lock(f"lock-{key}", bucket="exact", ttl_ms=60_000, auto_renew=False).acquire()

    create = overwrite = partial(put, bucket="exact")
    for call in (create, overwrite, partial(get, bucket="exact"), lock):
        sites.check_latency(lambda site: HOME_MS[site] + NEAREST_MS["A"], call)


@pytest.mark.slow
@pytest.mark.parametrize("deadline_ms", [1_000, 5_000])
@pytest.mark.parametrize("route", ["beside", "via"])
def test_no_term_changes_owner_in_a_healthy_cluster(route, deadline_ms):
    sites = Sites(route=route, deadline_ms=deadline_ms, buckets=BUCKETS)
    sites.sim.disturb()  # Adds jitter.
    sites.clients["A"].put_many({f"first-{at}": 1 for at in range(64)}, bucket="exact")
    claims = sites.counter("linearizable.claims")

    results = sites.load("ABC", partial(submit_put, bucket="exact"), for_ms=6_000, every_ms=20)
    hot = sites.load("ABC", lambda client, _: client.submit_increment("hot", bucket="exact"), for_ms=6_000)
    sites.sim.run(7_000)

    assert Counter(error for *_, error in results + hot) == {None: 1_260}
    assert (sites.counter("linearizable.claims"), sites.counter("linearizable.outbid")) == (claims, 0)
    assert claims >= 8


@pytest.mark.slow
@pytest.mark.parametrize(
    ("n", "r", "w", "read_ms", "write_ms", "reads_all_sites", "survives"),
    [
        (3, 2, 2, NEAREST_MS.get, NEAREST_MS.get, True, True),
        (3, 1, 1, local, local, False, False),
        (6, 2, 2, local, local, False, False),
        (6, 2, 3, local, NEAREST_MS.get, False, True),
    ],
)
def test_each_recipe_has_its_latency_freshness_and_durability(n, r, w, read_ms, write_ms, reads_all_sites, survives):
    sites = Sites(9, n=n, r=r, w=w)
    sites.check_latency(write_ms, put)
    sites.check_latency(read_ms, get)

    for writer, reader in ("AA", "CC", "BC"):
        sites.clients[writer].put(writer + reader, 1)
        assert sites.clients[reader].get(writer + reader).exists == (writer == reader or reads_all_sites)

    sites.clients["C"].put("last", 1)
    assert (len(sites.zones_of("last")) > 1) == survives


@pytest.mark.slow
@pytest.mark.parametrize("down", ["", "c", "cf", "bcf", "bc"])
@pytest.mark.parametrize(
    ("bucket", "submit"),
    [
        ("default", submit_put),
        ("counters", lambda client, key: client.submit_counter_add(key, 1, bucket="counters")),
    ],
)
def test_no_sloppy_write_is_acknowledged_in_one_zone_while_another_responds(down, bucket, submit):
    sites = Sites(buckets=BUCKETS, sloppy=True)
    spreads = Counter()

    def observed(client, key):
        future = submit(client, key)
        future.add_done_callback(
            lambda done: spreads.update([done.exception() or len(sites.zones_of(key, bucket)) > 1])
        )
        return future

    sites.load("A", observed, for_ms=6_000, every_ms=25)  # Before, while and after the others notice the failures.
    sites.sim.run(500)
    for name in down:
        sites.sim.isolate(name)
    sites.sim.run(7_000)

    assert (spreads, sites.counter("writes.single_zone")) == ({True: 240}, 0)


@pytest.mark.slow
def test_deletes_and_batches_wait_for_another_zone_too():
    sites = Sites()
    contexts = {f"A{key}": put(sites.clients["A"], f"A{key}") for key in range(8)}
    sites.lose("C")
    for name in sites.names("C"):
        sites.sim.wait_until_down(name)
    sites.clients = {"A": sites.clients["A"]}
    sites.clients["A"].put_many({f"notice-{at}": 1 for at in range(32)})

    sites.check_latency(NEAREST_MS.get, lambda client, key: client.delete(key, context=contexts[key]))
    sites.check_latency(NEAREST_MS.get, lambda client, key: client.put_many({f"{key}-{at}": 1 for at in range(9)}))


@pytest.mark.slow
def test_a_site_that_is_cut_off_accepts_sloppy_writes_and_counts_the_risk():
    sites = Sites(sloppy=True)
    results = sites.load("A", submit_put, for_ms=8_000)

    sites.sim.split(sites.names("A"), sites.names("B") + sites.names("C"))
    sites.sim.run(13_000)

    assert Counter(error for *_, error in results) == {None: 160}
    assert sites.counter("writes.single_zone") >= 160


@pytest.mark.slow
@pytest.mark.parametrize("nodes", [3, 6])
@pytest.mark.parametrize("site", "ABC")
def test_a_destroyed_site_loses_no_acknowledged_write_and_fails_no_request_elsewhere(site, nodes):
    sites = Sites(nodes, buckets=BUCKETS)
    others = "ABC".replace(site, "")
    put(sites.clients[site], "first")
    writes = {
        bucket: (sites.load(site, partial(submit_put, bucket=bucket), for_ms=1_000, every_ms=10),
                 sites.load(others, partial(submit_put, bucket=bucket), for_ms=14_000, every_ms=100))
        for bucket in ("default", "exact")
    }  # fmt: skip
    reads = sites.load(others, lambda client, _: client.submit_get("first"), for_ms=14_000, every_ms=100)

    sites.sim.run(1_000)
    sites.clients[site].close()
    sites.lose(site)
    sites.sim.run(8_000)
    sites.return_empty(site)
    sites.sim.run(10_000)

    assert Counter(error for *_, error in reads + writes["default"][1] + writes["exact"][1]) == {None: 840}
    for bucket, (lost_site, other_sites) in writes.items():
        acknowledged = [key for _, key, _, error in lost_site + other_sites if not error]
        assert len(acknowledged) > 350
        found = sites.sim.client(beside=site.lower()).get_many(acknowledged, bucket=bucket)
        assert [key for key in acknowledged if found[key].value != 1] == []


@pytest.mark.slow
def test_sloppy_puts_succeed_if_the_only_other_site_has_become_seconds_slower():
    sites = Sites(4, sloppy=True)
    sites.lose("C")
    for name in sites.names("A"):
        sites.sim.delay(name, "b", 1_400)

    results = sites.load("A", submit_put, for_ms=20_000, every_ms=1_000)
    sites.sim.run(25_000)

    assert [error for *_, error in results] == [None] * 20
