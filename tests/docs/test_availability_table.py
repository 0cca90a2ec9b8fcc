"""Each operation in the table of docs/consistency.md survives the stated number of failed nodes, and no more."""

import re
from itertools import count
from pathlib import Path

import pytest

from zdynamo.errors import RequestError
from zdynamo.testkit import simulate

PAGE = Path(__file__).parents[2] / "docs" / "consistency.md"
PARTITIONS = 8
VALUE = "value"
BUCKETS = {
    "counters": {"conflict": "counter"},
    "sets": {"conflict": "set"},
    "maps": {"conflict": "map"},
    "exact": {"consistency": "linearizable"},
}
CLUSTERS = {"3 nodes": (3, 3), "5 nodes": (5, 3), "5 nodes, N=5, R=W=3": (5, 5)}  # The number of nodes, and N.


def nothing(db, key):
    pass


def put(db, key):
    db.put(key, VALUE)


def get(db, key):
    assert db.get(key).value == VALUE


def get_absent(db, key):
    assert not db.get(key).exists


def list_keys(db, key):
    assert list(db.keys(prefix=key)) == [key.encode()]


def read_range(db, key):
    assert list(db.range(key, limit=1)) == [key.encode()]


def lock(db, key):
    with db.lock(key, wait_ms=5_000):
        pass


def add_member(db, key):
    db.set_update(key, add=["old"])


# By their names in the table: the bucket, the preparation of a key before any failure, and the call.
OPERATIONS = {
    "put": ("default", put, put),
    "put in a grouped bucket": ("grouped", put, put),
    "counter increment": ("counters", nothing, lambda db, key: db.counter_add(key, id="once")),
    "set update": ("sets", add_member, lambda db, key: db.set_update(key, add=["new"], remove=["old"])),
    "map update": ("maps", nothing, lambda db, key: db.map_update(key, {"field": VALUE})),
    "get of a stored key": ("default", put, get),
    "get of an absent key": ("default", nothing, get_absent),
    "listing": ("default", put, list_keys),
    "range": ("grouped", put, read_range),
    "put with `keep_ttl`": ("default", put, lambda db, key: db.put(key, VALUE, keep_ttl=True)),
    "delete without a context": ("default", put, lambda db, key: db.delete(key)),
    "update": ("default", put, lambda db, key: db.update(key, str.upper)),
    "conditional put": ("default", nothing, lambda db, key: db.put(key, VALUE, if_absent=True)),
    "touch": ("default", put, lambda db, key: db.touch(key, ttl_ms=60_000)),
    "strict get": ("strict", put, get),
    "strict put": ("strict", put, put),
    "linearizable get": ("exact", put, get),
    "linearizable write": ("exact", put, put),
    "linearizable range": ("exact-grouped", put, read_range),
    "lock": ("exact", nothing, lock),
}
# These involve no key, and receive an unused bucket name instead.
BUCKET_CHANGES = {
    "change of bucket settings": lambda db, name: db.create_bucket(name, conflict="lww", deadline_ms=5_000),
    "creation of a bucket that must start empty": lambda db, name: db.create_bucket(
        name, conflict="set", deadline_ms=5_000
    ),
    "bucket drop": lambda db, name: db.drop_bucket(name, force=True, deadline_ms=5_000),
}


def read_table():
    """Return the tolerated failures in the page's first table, by cluster and operation."""
    text = re.search(r"(^\|.*\n)+", PAGE.read_text(), re.MULTILINE)[0]
    text = re.sub(r"\[(.*?)\]\(.*?\)", r"\1", text)
    header, _, *rows = (line.strip("| ").split(" | ") for line in text.splitlines())
    return {
        cluster: {name: int(row[column]) for row in rows for name in row[0].lower().split(", ")}
        for column, cluster in enumerate(header[2:], start=2)
    }


def start(nodes, n):
    majority = n // 2 + 1
    buckets = BUCKETS | {"strict": {"pr": majority, "pw": majority}}
    sim = simulate(nodes=nodes, n=n, r=majority, w=majority, partitions=PARTITIONS, buckets=buckets)
    with sim.client() as db:
        db.create_bucket("grouped", grouped=True)
        db.create_bucket("exact-grouped", consistency="linearizable", grouped=True)
    return sim


def prepare_keys(sim, db, name, failures):
    """Prepare a key in every partition for an operation, so that the failed nodes have every role."""
    bucket, prepare, _ = OPERATIONS[name]
    candidates = (f"{name} {failures} {number}/key" for number in count())
    keys = {}
    while len(keys) < PARTITIONS:
        key = next(candidates)
        keys[sim.partition(key, bucket=bucket)] = key
    for key in keys.values():
        prepare(db.bucket(bucket), key)
    return list(keys.values())


def first_error(call, db, arguments):
    try:
        for argument in arguments:
            call(db, argument)
    except RequestError as error:
        return error
    return None


def test_the_table_has_exactly_these_clusters_and_operations():
    table = read_table()

    assert table.keys() == CLUSTERS.keys()
    assert table["3 nodes"].keys() == OPERATIONS.keys() | BUCKET_CHANGES.keys()


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["kill", "pause", "isolate"])
@pytest.mark.parametrize("cluster", CLUSTERS)
def test_each_operation_tolerates_exactly_the_stated_failures(cluster, fault):
    tolerated = read_table()[cluster]
    sim = start(*CLUSTERS[cluster])
    db = sim.client()
    trials = sorted((limit + excess, excess, name) for name, limit in tolerated.items() for excess in (0, 1))
    keys = {(name, down): prepare_keys(sim, db, name, down) for down, _, name in trials if name in OPERATIONS}
    sim.run(100)  # The writes reach the remaining owners.
    victims = list(dict.fromkeys([*sim.owners("key"), *sim.names]))  # The worst case: the owners of one key go first.

    wrong = []
    for number, (failures, excess, name) in enumerate(trials):
        for victim in victims[:failures]:
            if sim.processes[victim] == "running":
                getattr(sim, fault)(victim)
        if name in OPERATIONS:
            bucket, _, call = OPERATIONS[name]
            error = first_error(call, db.bucket(bucket), keys[name, failures])
        else:
            error = first_error(BUCKET_CHANGES[name], db, [f"bucket-{number}"])
        if bool(error) != bool(excess):
            wrong.append(f"{name} with {failures} failed nodes: {error or 'succeeded'}")

    assert wrong == []
