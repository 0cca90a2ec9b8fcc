"""The tables of docs/consistency.md hold: how each type of bucket behaves, and how many nodes may fail."""

import re
import tomllib
from contextlib import suppress
from itertools import count
from pathlib import Path

import pytest

from zdynamo.errors import ConditionFailed, RequestError
from zdynamo.testkit import simulate

PAGE = Path(__file__).parents[2] / "docs" / "consistency.md"
PARTITIONS = 8
VALUE = "value"
BUCKETS = {
    "counters": {"conflict": "counter"},
    "sets": {"conflict": "set"},
    "maps": {"conflict": "map"},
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
    "linearizable get": ("exact", put, get),
    "linearizable write": ("exact", put, put),
    "linearizable range": ("exact-grouped", put, read_range),
    "lock": ("exact", nothing, lock),
}
OPERATIONS |= {
    f"sloppy {name}": (f"sloppy-{OPERATIONS[name][0]}", *OPERATIONS[name][1:])
    for name in (
        *("put", "counter increment", "set update", "map update", "get of a stored key", "get of an absent key"),
        *("delete without a context", "update", "touch", "conditional put"),
    )
}
# These involve no key, and receive an unused bucket name instead.
BUCKET_CHANGES = {
    "change of bucket settings": lambda db, name: db.create_bucket(name, conflict="lww", deadline_ms=5_000),
    "creation of a bucket that must start empty": lambda db, name: db.create_bucket(
        name, conflict="set", deadline_ms=5_000
    ),
    "bucket drop": lambda db, name: db.drop_bucket(name, force=True, deadline_ms=5_000),
}


def table_under(heading):
    """Return the cells of a section's table, by row and without links."""
    section = PAGE.read_text().split(f"\n## {heading}\n")[1]
    text = re.search(r"(^\|.*\n)+", section, re.MULTILINE)[0]
    text = re.sub(r"\[(.*?)\]\(.*?\)", r"\1", text)
    return [line.strip("| ").split(" | ") for line in text.splitlines() if not line.startswith("|-")]


def read_table():
    """Return the tolerated failures, by cluster and operation."""
    header, *rows = table_under("Availability")
    return {
        cluster: {name: int(row[column]) for row in rows for name in row[0].lower().split(", ")}
        for column, cluster in enumerate(header[2:], start=2)
    }


def start(nodes, n):
    majority = n // 2 + 1
    sloppy = {f"sloppy-{name}": settings | {"sloppy": True} for name, settings in {**BUCKETS, "default": {}}.items()}
    buckets = BUCKETS | sloppy | {"exact": {"consistency": "linearizable"}}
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


def bucket_choices(column):
    """Return the settings of each bucket under "Choose a bucket", with its cell in `column`."""
    header, *rows = table_under("Choose a bucket")
    choices = []
    for row in rows:
        cell = row[header.index(column)]
        options = [tomllib.loads(text.replace("True", "true")) for text in re.findall("`(.+?)`", row[1])]
        if row[1].startswith("Also"):
            choices += [(settings | options[0], above if cell == "As above" else cell) for settings, above in choices]
        else:
            choices += [(settings, cell) for settings in options]
    return choices


def write(db, settings, number, context=None):
    """Store `number` with the operation that suits the bucket."""
    match settings.get("conflict"):
        case "counter":
            db.counter_add("key", number, id=str(number))
        case "set":
            db.set_update("key", add=[number])
        case "map":
            db.map_update("key", {str(number): number})
        case _:
            db.put("key", number, context=context)


def start_with(settings):
    return simulate(nodes=5, partitions=PARTITIONS, buckets={"chosen": settings})


@pytest.mark.slow
@pytest.mark.parametrize(("settings", "stated"), bucket_choices("Two concurrent writes"), ids=str)
def test_two_writes_after_the_same_read_have_the_stated_result(settings, stated):
    sim = start_with(settings)
    first, second, reader = (sim.client(via=name).bucket("chosen") for name in sim.owners("key", bucket="chosen"))
    context = reader.get("key").context

    write(first, settings, 1, context)
    with suppress(ConditionFailed):
        write(second, settings, 2, context)

    allowed = {
        "One wins, and the other is lost": [[2]],
        "Are merged": [[3], [[1, 2]], [{"1": 1, "2": 2}]],
        "Both remain, if each passes the context of its read": [[1, 2]],
        "Take effect one at a time": [[1]],
    }
    assert list(reader.get("key").siblings) in allowed[stated]


def split_off_one_owner(sim):
    """Separate an owner and a non-owner from the rest. Return a client on their side, and one on the other."""
    owners = sim.owners("key", bucket="chosen")
    others = [name for name in sim.names if name not in owners]
    sides = ([owners[0], others[0]], [*owners[1:], *others[1:]])
    sim.split(*sides)
    return [sim.client(beside=side[0]).bucket("chosen") for side in sides]


@pytest.mark.slow
@pytest.mark.parametrize(("settings", "stated"), bucket_choices("A read during a failure"), ids=str)
def test_a_read_without_two_owners_is_stale_or_fails_as_stated(settings, stated):
    sim = start_with(settings)
    write(sim.client().bucket("chosen"), settings, 1)
    sim.run(100)  # The write reaches the remaining owner.
    minority, majority = split_off_one_owner(sim)
    old = majority.get("key").value

    write(majority, settings, 2)

    assert majority.get("key").value != old
    if stated == "Can be stale":
        assert minority.get("key").value == old
    else:
        with pytest.raises(RequestError):
            minority.get("key")


@pytest.mark.slow
@pytest.mark.parametrize(("settings", "stated"), bucket_choices("A write without two owners"), ids=str)
def test_a_write_without_two_owners_succeeds_or_fails_as_stated(settings, stated):
    minority, _ = split_off_one_owner(start_with(settings))

    error = first_error(lambda db, number: write(db, settings, number), minority, [1])

    assert (error is None) == (stated == "Succeeds on any two nodes")
