"""The commands for counters, sets and maps, and the other commands in such buckets."""

import json
from datetime import UTC, datetime

import pytest
from support.cli import as_text, zdynamo
from support.failing_node import failing_node, unknown
from support.ipc_cluster import ipc_cluster

BUCKETS = {"counters": "counter", "sets": "set", "maps": "map"}
VALUES = {
    "counter": -(2**63),
    "set": [-(2**63), 2**64 - 1, "text", b"text", b"\xff"],
    "map": {"big": 2**64 - 1, "bytes": b"\xff", "none": None, "time": datetime(2030, 1, 2, tzinfo=UTC)},
}


@pytest.fixture(scope="module")
def cluster():
    with ipc_cluster(1) as cluster:
        for name, data_type in BUCKETS.items():
            assert cluster.run("bucket", "create", name, f"--conflict={data_type}").returncode == 0
        yield cluster


@pytest.fixture(scope="module")
def db(cluster):
    db = cluster.client()
    db.topology()  # Starts the client's thread before any test does.
    return db


def write(db, data_type, key, value, **options):
    if data_type == "counter":
        db.counter_add(key, value, bucket="counters", **options)
    elif data_type == "set":
        db.set_update(key, add=value, bucket="sets", **options)
    else:
        db.map_update(key, value, bucket="maps", **options)


def dump(cluster, bucket, prefix):
    return cluster.run("dump", f"--bucket={bucket}", f"--prefix={prefix}", "--full-speed").stdout


def load(cluster, lines, *options):
    return as_text(zdynamo("load", "--full-speed", *options, stdin=lines.encode(), ZDYNAMO_NODES=cluster.address("a")))


def test_the_bucket_list_shows_each_type(cluster):
    listed = json.loads(cluster.run("bucket", "list", "--json").stdout)

    assert {bucket["name"]: bucket["conflict"] for bucket in listed} == BUCKETS


def test_counter_prints_the_total_and_counts_an_id_once(cluster):
    runs = [[], ["--by=-3"], ["--by=10", "--id=order"], ["--by=10", "--id=order", "--json"]]

    printed = [cluster.run("counter", "total", "--bucket=counters", *flags).stdout for flags in runs]

    assert printed[:3] == ["1\n", "-2\n", "8\n"]
    assert json.loads(printed[3]) == {"key": "total", "written": True, "value": 8}


def test_every_printed_member_and_field_can_be_removed(cluster, db):
    db.set_update("shown", add=[7, "bob", b"anna", b"bob", b"\xff"], bucket="sets")
    db.map_update("shown", {"a\0b": 1}, bucket="maps")

    for command, bucket, flag, *more in (("set", "sets", "--remove", "--as-json"), ("map", "maps", "--remove-json")):
        names = json.loads(cluster.run("get", "shown", f"--bucket={bucket}").stdout)
        cluster.run(command, "shown", f"--bucket={bucket}", *more, *(f"{flag}={json.dumps(name)}" for name in names))

        assert names and not db.get("shown", bucket=bucket)


def test_exact_tells_bytes_from_text(cluster, db):
    db.set_update("mixed", add=["bob", b"bob"], bucket="sets")
    reads = [["get"], ["get", "--json"], ["watch", "--count=1"]]

    printed = [cluster.run(*read, "mixed", "--bucket=sets", "--exact").stdout for read in reads]
    cluster.run("set", "mixed", "--bucket=sets", "--remove=bob", "--exact")

    assert all('["bob", {"base64": "Ym9i"}]' in each for each in printed)
    assert db.get("mixed", bucket="sets").value == [b"bob"]


def test_set_adds_and_removes_text_integers_and_bytes(cluster, db):
    first = cluster.run("set", "cart", "--bucket=sets", "--add=milk", "--add=7", "--add=\udcff", "--ttl=1h")
    members = ["--add=7", '--add={"base64": "YQ=="}', '--remove="milk"']
    second = cluster.run("set", "cart", "--bucket=sets", "--as-json", "--json", "--ttl=1h", *members)

    found = db.get("cart", bucket="sets")
    assert (first.stdout, json.loads(second.stdout)) == ("OK\n", {"key": "cart", "written": True})
    assert found.value == [7, "7", b"a", b"\xff"] and found.expires_ms


def test_map_writes_and_removes_fields(cluster):
    cluster.run("map", "anna", "--bucket=maps", "--put=rule=a=b", "--put=empty=", "--put=phone=1")
    cluster.run("map", "anna", "--bucket=maps", "--put=tags=[1]", "--remove=phone", "--as-json")

    found = json.loads(cluster.run("get", "anna", "--bucket=maps", "--json").stdout)

    assert found["value"] == {"empty": "", "rule": "a=b", "tags": [1]} and "siblings" not in found


@pytest.mark.parametrize(
    ("arguments", "code", "message"),
    [
        ("set bad value", 2, "use put to store a value"),
        ("set bad --add=a b --bucket=sets", 2, "pass --add or --remove for each"),
        ("set bad --add=a --remove=a --bucket=sets", 2, "both writes and removes 'a'"),
        ("set bad --add=true --as-json --bucket=sets", 2, "'true' is not a member"),
        ("set bad --add=milk --as-json --bucket=sets", 2, "use a string in double quotes"),
        (f"set bad --add={2**64} --as-json --bucket=sets", 2, "an int exceeds 64 bits"),
        (f"set bad --add={'x' * 1025} --bucket=sets", 1, "use at most 1024"),
        ("map bad --bucket=maps", 2, "pass at least one"),
        ("map bad --put=field --bucket=maps", 2, "write FIELD=VALUE"),
        ("map bad --put=\udcff=1 --bucket=maps", 2, "cannot store"),
        ("counter bad --id= --bucket=counters", 2, "must not be empty"),
        ("counter bad", 1, "run zdynamo bucket create NAME --conflict counter"),
        ("counter bad --bucket=sets", 1, "is a set bucket"),
        ("put bad value --bucket=maps", 1, "zdynamo map"),
        ("touch bad --bucket=counters", 1, "the bucket has no expiry"),
        ("bucket set sets --conflict=lww", 1, "cannot change"),
    ],
    ids=lambda each: str(each)[:30].encode(errors="replace").decode(),
)
def test_bad_input_gets_one_line_and_writes_nothing(cluster, db, arguments, code, message):
    done = cluster.run(*arguments.split())

    assert (done.returncode, done.stdout, done.stderr.count("\n")) == (code, "", 1)
    assert message in done.stderr
    assert not any(db.get("bad", bucket=bucket) for bucket in (*BUCKETS, "default"))


@pytest.mark.parametrize(
    ("arguments", "advice"),
    [("counter k", "may count twice"), ("counter k --id=once", "safe to repeat"), ("set k --add=a", "safe to repeat")],
)
def test_an_unknown_outcome_exits_with_5_and_states_whether_to_repeat(arguments, advice):
    with failing_node(unknown) as address:
        done = as_text(zdynamo(*arguments.split(), "--node", address))

    assert (done.returncode, done.stderr.count("\n"), advice in done.stderr) == (5, 1, True), done.stderr


@pytest.mark.parametrize("data_type", VALUES)
def test_keys_are_listed_and_deleted_by_prefix(cluster, db, data_type):
    bucket = f"--bucket={data_type}s"
    for key in ("old/1", "old/2", "older"):
        write(db, data_type, key, VALUES[data_type])

    deleted = cluster.run("delete", "--prefix=old/", "--yes", bucket)

    assert (deleted.stdout, cluster.run("keys", "--prefix=old", bucket).stdout) == ("2 keys deleted\n", "older\n")


def test_explain_shows_elements_instead_of_siblings(cluster, db):
    db.set_update("explained", add=range(6), bucket="sets")
    db.set_update("explained", remove=[0], bucket="sets")
    db.counter_add("explained", bucket="counters")
    db.counter_add("explained", id="once", bucket="counters")

    text = cluster.run("explain", "explained", "--bucket=sets").stdout
    document = json.loads(cluster.run("explain", "explained", "--bucket=counters", "--json").stdout)

    assert "sibling" not in text.lower() and " 1-6 " in text
    assert (text.count(" member "), text.count(" marker ")) == (5, 1)
    assert [each["element"] for each in document["siblings"]] == ["subtotal", "increment"]


@pytest.mark.parametrize("data_type", VALUES)
def test_a_dump_restores_the_exact_value_and_loading_it_again_changes_nothing(cluster, db, data_type):
    bucket = f"{data_type}s"
    write(db, data_type, "dumped", VALUES[data_type], ttl_ms=3_600_000)
    before, dumped = db.get("dumped", bucket=bucket), dump(cluster, bucket, "dumped")
    db.delete("dumped", bucket=bucket)

    for summary in ("1 key written\n", "0 keys written, 1 unchanged\n"):
        done, after = load(cluster, dumped), db.get("dumped", bucket=bucket)

        assert (done.stdout, done.stderr, after.value) == (summary, "", VALUES[data_type])
        assert after.expires_ms == pytest.approx(before.expires_ms, abs=60_000)
    assert json.loads(dumped.splitlines()[-1])["type"] == data_type


@pytest.mark.parametrize(
    ("data_type", "value", "change"), [("counter", 5, 2), ("set", ["a"], ["b"]), ("map", {"a": 1}, {"a": 2, "b": 3})]
)
def test_overwriting_replaces_the_current_value(cluster, db, data_type, value, change):
    write(db, data_type, "replaced", value)
    dumped = dump(cluster, f"{data_type}s", "replaced")

    for _ in range(2):
        write(db, data_type, "replaced", change)
        load(cluster, dumped, "--overwrite")

        assert db.get("replaced", bucket=f"{data_type}s").value == value


@pytest.mark.parametrize(("old_hours", "hours"), [(1, 2), (2, 1), (0, 1), (1, 0)])
def test_loading_extends_but_never_shortens_the_ttl_of_an_existing_counter(cluster, db, old_hours, hours):
    key = f"retimed/{old_hours}/{hours}"
    write(db, "counter", key, 5, ttl_ms=old_hours * 3_600_000)
    longer_hours = max(old_hours, hours) if old_hours and hours else 0
    write(db, "counter", f"{key}/model", 1, ttl_ms=longer_hours * 3_600_000)

    load(cluster, json.dumps({"key": key, "value": 7, "ttl_ms": hours * 3_600_000}), "--bucket=counters", "--overwrite")

    loaded, model = (db.get(name, bucket="counters") for name in (key, f"{key}/model"))
    assert (loaded.value, loaded.expires_ms) == (7, pytest.approx(model.expires_ms, abs=60_000))


def test_the_dump_of_one_bucket_keeps_the_expiry_of_each_member(cluster, db):
    write(db, "set", "roles", ["user"])
    write(db, "set", "roles", ["admin"], ttl_ms=3_600_000)

    admin, user = json.loads(dump(cluster, "sets", "roles").splitlines()[-1])["element_expires_ms"]

    assert admin > user == 0


def test_a_set_beyond_the_limit_fails_only_its_own_line(cluster, db):
    sizes = {"oversized/1": 1001, "oversized/2": 1}
    lines = [json.dumps({"key": key, "value": list(range(size))}) + "\n" for key, size in sizes.items()]

    done = load(cluster, "".join(lines), "--bucket=sets")

    assert (done.returncode, done.stdout) == (1, "1 key written, 1 failed\n")
    assert "1001 members, and limits.entries_max is 1000: raise it" in done.stderr
    assert list(db.keys("oversized/", bucket="sets")) == [b"oversized/2"]


@pytest.mark.parametrize(("bucket", "name"), [("missing", "missing"), ("maps", "NAME"), ("default", "NAME")])
def test_loading_into_a_missing_or_wrong_bucket_stops_with_one_line(cluster, db, bucket, name):
    for key in ("misplaced/1", "misplaced/2"):
        write(db, "set", key, ["a"])

    done = load(cluster, dump(cluster, "sets", "misplaced/"), f"--bucket={bucket}")

    assert (done.returncode, done.stdout, done.stderr.count("\n")) == (1, "0 keys written, 1 failed\n", 1)
    assert f"run zdynamo bucket create {name} --conflict set" in done.stderr
    assert list(db.keys("misplaced/", bucket=bucket)) == []


def test_an_ordinary_dump_migrates_to_a_set_bucket_if_its_values_are_lists_of_members(cluster, db):
    for key, value in {"list": ["b", 1], "empty": [], "text": "ab", "nested": [[1]], "float": [1.5]}.items():
        db.put(f"migrated/{key}", value, bucket="plain")

    done = load(cluster, dump(cluster, "plain", "migrated/"), "--bucket=sets")

    assert (done.stdout, done.stderr.count("bucket 'sets' is a set bucket")) == ("2 keys written, 3 failed\n", 3)
    assert list(db.keys("migrated/", bucket="sets")) == [b"migrated/list"]
    assert db.get("migrated/list", bucket="sets").value == [1, "b"]
