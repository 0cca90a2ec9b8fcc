"""Changes of buckets neither delay linearizable requests for long, nor make their proposers claim new terms."""

from functools import partial
from random import Random

import pytest

from zdynamo.client.api.linearizable import make_increment
from zdynamo.client.api.validation import UNSENT, make_get
from zdynamo.core.records.terms import LEAP_TERMS, clock_term
from zdynamo.protocol.client import BucketChanged, ChangeBucket, Found, Mutated
from zdynamo.simulation.latency.run import HEDGED_MS_MAX
from zdynamo.simulation.network import between
from zdynamo.simulation.simulator import START_WALL_MS
from zdynamo.simulation.virtual_driver import VirtualDriver
from zdynamo.testkit import simulate

PARTITIONS = 4
KEYS = [f"key{number}" for number in range(12)]


def cluster(nodes=3, seed=0):
    """Return a cluster whose first owners hold their terms, and a client."""
    sim = simulate(nodes=nodes, seed=seed, partitions=PARTITIONS, membership={"heartbeat_ms": 500, "ping_ms": 1_000})
    db = sim.client()
    db.create_bucket("exact", consistency="linearizable")
    for key in KEYS:
        db.increment(key, bucket="exact")
    return sim, db


def count(sim, name):
    return sum(node.node.counters[f"linearizable.{name}"] for node in sim.simulation.nodes.values())


def rewrites_after(change, sim, db):
    """Return the number of keys that their next get rewrites after a change."""
    db.get_many(KEYS, bucket="exact")
    before = count(sim, "proposals")
    change()
    assert [db.get(key, bucket="exact").value for key in KEYS] == [1] * len(KEYS)
    return count(sim, "proposals") - before


@pytest.mark.parametrize("settings", [{}, {"conflict": "set"}, {"consistency": "linearizable", "grouped": True}])
def test_the_creation_of_a_bucket_makes_no_get_a_write(settings):
    sim, db = cluster()

    assert rewrites_after(partial(db.create_bucket, "other", **settings), sim, db) == 0


@pytest.mark.slow
def test_the_creation_of_a_linearizable_bucket_keeps_the_terms_after_every_node_has_restarted():
    sim, db = cluster()
    for name in "abc":
        sim.stop(name)
        sim.start(name)
        sim.wait_until_ready()
    sim.run(2_000)

    assert rewrites_after(partial(db.create_bucket, "other", consistency="linearizable"), sim, db) == 0


def test_only_the_first_linearizable_bucket_after_the_drop_of_one_ends_the_terms():
    sim, db = cluster(nodes=1)
    create = partial(db.create_bucket, consistency="linearizable")
    create("dropped")

    assert rewrites_after(partial(db.drop_bucket, "dropped", force=True), sim, db) == 0
    assert rewrites_after(partial(create, "first"), sim, db) == len(KEYS)
    assert rewrites_after(partial(create, "second"), sim, db) == 0
    terms = {each.name: each.earlier_term for each in sim.simulation.views[0].layout.buckets}
    assert terms["second"] == terms["first"] > 0


@pytest.mark.parametrize("in_between", [{}, {"consistency": "linearizable"}])
def test_versions_rise_in_a_re_created_bucket_although_its_partitions_hold_lower_terms(in_between):
    sim, db = cluster(nodes=1)
    db.create_bucket("shop", consistency="linearizable")
    partition = partial(sim.partition, bucket="shop")
    key = next(key for key in (f"g/{number}" for number in range(9)) if partition(key) != partition("g/"))
    votes = sim.simulation.nodes["a"].node.replica.votes
    votes.promise(partition(key), clock_term(START_WALL_MS) + LEAP_TERMS)
    before = db.compare_and_set(key, "old", version=0, bucket="shop")

    db.drop_bucket("shop", force=True)
    db.create_bucket("other", **in_between)
    db.create_bucket("shop", consistency="linearizable", grouped=True)

    assert db.compare_and_set(key, "new", version=0, bucket="shop") > before


@pytest.mark.slow
@pytest.mark.parametrize("nodes", [3, 5])
@pytest.mark.parametrize("seed", range(3))
def test_two_quick_changes_on_slow_links_start_no_competition_between_proposers(nodes, seed):
    sim, _ = cluster(nodes, seed)
    simulation, random = sim.simulation, Random(seed)
    names = tuple(simulation.nodes)
    simulation.order_connections()
    simulation.network.slow = {link: (ms := random.randint(8, 20), ms) for link in sorted(between(names, names))}
    client = VirtualDriver(simulation, names, random=random, hedge_after_ms=0)
    sim.run(10_000)
    claims, outcomes, changes = count(sim, "claims"), [], []

    def call(request):
        began_ms = sim.time_ms
        client.ask(request, 5_000, lambda outcome: outcomes.append((type(outcome), sim.time_ms - began_ms)))

    for after_ms in range(0, 1_500, 5):
        request = random.choice((make_get, make_increment))(random.choice(KEYS), "exact")
        simulation.at(sim.time_ms + after_ms, call, request)
    for name, consistency in (("one", "eventual"), ("two", "linearizable")):
        change = ChangeBucket(UNSENT, "", 0, name, "create", consistency)
        simulation.at(sim.time_ms + 300, client.ask, change, 5_000, changes.append)
    sim.run(3_000)

    assert [type(each) for each in changes] == [BucketChanged] * 2
    assert len(outcomes) == 300
    assert {kind for kind, _ in outcomes} == {Found, Mutated}
    assert count(sim, "claims") == claims
    assert max(took_ms for _, took_ms in outcomes) <= HEDGED_MS_MAX
