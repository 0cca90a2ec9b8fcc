"""`dump`, `load` and `explain` in linearizable buckets."""

import json

import pytest
from support.cli import as_text, zdynamo
from support.deadlines import SETUP_MS
from support.ipc_cluster import ipc_cluster


@pytest.fixture(scope="module")
def cluster():
    with ipc_cluster(1) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def db(cluster):
    db = cluster.client()
    for name in ("locks", "copy"):
        db.create_bucket(name, consistency="linearizable", deadline_ms=SETUP_MS)
    return db


@pytest.fixture(scope="module")
def dumped(cluster, db):
    db.put("lease", "worker", bucket="locks", ttl_ms=3_600_000)
    db.increment("count", 7, bucket="locks")
    db.put("deleted", 1, bucket="locks")
    db.delete("deleted", bucket="locks")
    return cluster.run("dump", "--bucket=locks", "--full-speed").stdout


def load(cluster, lines, *options):
    return as_text(zdynamo("load", "--full-speed", *options, stdin=lines.encode(), ZDYNAMO_NODES=cluster.address("a")))


@pytest.mark.slow
def test_loaded_keys_keep_their_values_and_expiry_and_get_new_versions(cluster, db, dumped):
    before = db.get("lease", bucket="locks")

    results = [load(cluster, dumped, "--overwrite"), load(cluster, dumped, "--bucket=copy")]

    after = db.get("lease", bucket="locks")
    assert [(each.stdout, each.stderr) for each in results] == [("2 keys written\n", "")] * 2
    assert after.value == "worker" and after.version > before.version
    assert after.expires_ms == pytest.approx(before.expires_ms, abs=5_000)
    assert db.increment("count", bucket="copy") == 8


def test_loading_stops_without_settings_if_the_linearizable_bucket_does_not_exist(cluster, db, dumped):
    done = load(cluster, dumped.partition("\n")[2].replace('"locks"', '"missing"'))

    assert (done.returncode, done.stdout) == (1, "0 keys written, 1 failed\n")
    assert "run zdynamo bucket create missing --consistency linearizable" in done.stderr
    assert list(db.keys(bucket="missing")) == []


def test_loading_into_a_named_eventually_consistent_bucket_warns_once(cluster, db, dumped):
    db.create_bucket("plain", deadline_ms=SETUP_MS)

    done = load(cluster, dumped, "--bucket=plain")

    assert (done.returncode, done.stdout, done.stderr.count("warning")) == (0, "2 keys written\n", 1)


def test_only_keys_without_siblings_migrate_to_a_linearizable_bucket(cluster, db):
    context = db.put("conflict", "old", bucket="carts")
    for value in ("milk", "tea"):
        db.put("conflict", value, bucket="carts", context=context)
    db.put("single", "milk", bucket="carts")

    done = load(cluster, cluster.run("dump", "--bucket=carts", "--full-speed").stdout, "--bucket=copy")

    assert (done.returncode, done.stdout) == (1, "1 key written, 1 failed\n")
    assert "the key has 2 siblings, but a linearizable bucket stores one value" in done.stderr
    assert [db.get(key, bucket="copy").siblings for key in ("single", "conflict")] == [["milk"], []]


def test_explain_shows_the_version_and_size_of_the_value(cluster, db):
    version = db.compare_and_set("name", "alice", version=0, bucket="copy", ttl_ms=60_000)

    document = json.loads(cluster.run("explain", "name", "--bucket=copy", "--json").stdout)
    text = cluster.run("explain", "name", "--bucket=copy").stdout

    (value,) = document["siblings"]
    assert (value["version"], value["size"], value["content_type"]) == (version, 5, "text/plain")
    assert value["expires_ms"] - value["written_ms"] == 60_000
    assert "copy: linearizable" in text and f"{version}  value  text" in text
