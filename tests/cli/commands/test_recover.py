"""Operating a cluster that has lost the majority of its voters."""

import json

import pytest
from harness.cluster import wait_until
from msgspec.structs import replace
from support.deadlines import REMOVE_TIMEOUT, SETUP_MS
from support.ipc_cluster import ipc_cluster
from support.scripted_members import ANY_ID
from support.snapshots import description, voting_snapshot

from zdynamo.cli.number_ranges import format_ranges
from zdynamo.protocol.client import RecoverPartitions, RecoveryProgress, Refused


@pytest.fixture
def cluster():
    with ipc_cluster(3) as cluster:
        cluster.client().create_bucket("stock", consistency="linearizable", deadline_ms=SETUP_MS)
        yield cluster


def wait_until_all_report_the_loss(cluster):
    def has_noticed(name):
        return "16 partitions have no voting majority because too few" in cluster.run("status", name, node=name).stdout

    wait_until(lambda: all(map(has_noticed, "abc")))
    wait_until(lambda: json.loads(cluster.run("bucket", "recover", "--json").stdout or "{}").get("down") == [])


@pytest.mark.slow
def test_recovery_after_two_lost_disks_needs_consent_and_every_owner(cluster):
    version = cluster.client().compare_and_set("k", 1, version=0, bucket="stock")
    healthy = cluster.run("bucket", "recover", "--accept-data-loss")
    for name in "bc":
        cluster.kill(name)
    for name in "bc":
        cluster.start(name, empty=True)
    wait_until_all_report_the_loss(cluster)

    report = cluster.run("bucket", "recover")
    assert (healthy.returncode, healthy.stdout) == (0, "no partition needs recovery\n")
    assert (report.returncode, report.stdout) == (1, "too few owners have complete data in 16 partitions: 0-15\n")
    assert "linearizable buckets need a majority" in cluster.run("safe", "stop", "a").stderr
    wait_until(lambda: cluster.run("safe", "stop", "b").returncode == 0)  # It must stop to get its disk back.
    wait_until(lambda: "16 partitions have no voting majority because too few" in cluster.run("status").stdout)

    cluster.stop("a")
    refused = cluster.run("bucket", "recover", "--accept-data-loss", "--timeout-ms=300", node="b")
    assert (refused.returncode, refused.stderr.split(": ")[-1]) == (1, "start, replace or remove a\n")

    cluster.start("a")
    wait_until_all_report_the_loss(cluster)
    done = cluster.run("bucket", "recover", "--accept-data-loss", "--json")
    assert json.loads(done.stdout) == {"partitions": list(range(16)), "recovered": True, "down": []}
    assert cluster.client().compare_and_set("k", 2, version=version, bucket="stock") > version


@pytest.mark.slow
def test_recovery_names_a_dead_member_that_may_have_the_latest_layout(cluster):
    cluster.client().put("k", 1, bucket="stock")
    cluster.auto_join = False
    cluster.join("d")
    wait_until(lambda: len(cluster.client("a").topology().members) == 4)
    for name in "bcd":
        cluster.kill(name)
    for name in "bc":
        cluster.start(name, empty=True)
    wait_until(lambda: "layout changes wait for d," in cluster.run("status").stdout)

    refused = cluster.run("bucket", "recover", "--accept-data-loss", "--timeout-ms=300")
    cluster.wait_until_down("d")
    removed = cluster.run("remove", "d", "--yes", REMOVE_TIMEOUT)
    done = cluster.run("bucket", "recover", "--accept-data-loss")

    assert (refused.returncode, refused.stderr.split(": ")[-1]) == (1, "start, replace or remove d\n")
    assert (removed.returncode, done.returncode) == (0, 0)
    assert cluster.client().increment("k", bucket="stock") == 2


@pytest.mark.slow
def test_a_sole_survivor_serves_after_forced_removals_and_recovery(cluster):
    cluster.client().put("k", 1, bucket="stock")
    for name in "bc":
        cluster.kill(name)
    for name in "bc":
        cluster.wait_until_down(name)

    removals = [cluster.run("remove", name, "--force", "--yes", REMOVE_TIMEOUT) for name in "bc"]
    done = cluster.run("bucket", "recover", "--accept-data-loss", "--min-token", str(2**51))

    assert [each.returncode for each in (*removals, done)] == [0, 0, 0]
    assert "run zdynamo bucket recover" in removals[1].stderr
    assert cluster.client("a").increment("k", bucket="stock") == 2
    assert cluster.client("a").get("k", bucket="stock").version > 2**51


def test_consecutive_partitions_are_shown_as_ranges():
    assert format_ranges([0, 1, 2, 5, 7, 8]) == "0-2, 5, 7-8"


def voters(*, b=(), c=(), down=""):
    """Return a snapshot in which b and c cannot vote in the given partitions."""
    layout = voting_snapshot(*map(description, "abc")).topology.layout
    nodes = []
    for id, partitions in {"a": (), "b": b, "c": c}.items():
        node = description(id)
        statistics = replace(node.statistics, digests=replace(node.statistics.digests, layout=layout.digest))
        nodes.append("down" if id in down else replace(node, not_voting=partitions, statistics=statistics))
    return voting_snapshot(*nodes, down=down)


@pytest.mark.parametrize(
    ("state", "flags", "code", "output", "error"),
    [
        ({"b": (1,)}, "--accept-data-loss", 0, "no partition needs recovery", ""),
        (
            {"b": (1, 2, 3), "c": (2, 3, 4)},
            "",
            1,
            "too few owners have complete data in 2 partitions: 2-3",
            "nothing was changed: pass --accept-data-loss to continue with the remaining data",
        ),
        (
            {"b": (1,), "down": "c"},
            "",
            0,
            "no partition is known to need recovery",
            "owners are down in 1 partition: start c",
        ),
        (
            {"b": (1,), "down": "c"},
            "--json --accept-data-loss",
            0,
            '{"partitions": [], "recovered": false, "down": [1]}',
            "owners are down in 1 partition: start c",
        ),
    ],
)
def test_nothing_is_recovered_without_need_and_consent(scripted, state, flags, code, output, error):
    cluster = scripted(voters(**state))

    done = cluster.run(f"bucket recover {flags}")

    assert (done.returncode, done.stdout.strip()) == (code, output)
    assert done.stderr.removeprefix("zdynamo: ").strip() == error
    assert cluster.received(RecoverPartitions) == []


def test_every_owner_is_asked_to_recover_until_the_partitions_have_a_majority(scripted):
    cluster = scripted(voters(b=(1, 2), c=(2,)))

    def recover(id, _):
        if len(cluster.received(RecoverPartitions)) <= 3:
            return Refused(ANY_ID, "another layout", retry=True) if id == "b" else RecoveryProgress(ANY_ID, (2,))
        cluster.snapshot = voters()
        return RecoveryProgress(ANY_ID, ())

    cluster.responses[RecoverPartitions] = recover

    done = cluster.run("bucket recover --accept-data-loss --min-token 99")

    requests = [(id, each.layout, each.partitions, each.min_token) for id, each in cluster.received(RecoverPartitions)]
    assert (done.returncode, done.stdout) == (0, "recovered 1 partition: 2\n")
    assert requests == [(id, 1, (2,), 99) for id in "abcabc"]


def test_a_final_refusal_ends_the_recovery(scripted):
    cluster = scripted(voters(b=(2,), c=(2,)))
    cluster.responses[RecoverPartitions] = lambda *_: Refused(ANY_ID, "not allowed")

    done = cluster.run("bucket recover --accept-data-loss")

    assert (done.returncode, done.stderr) == (1, "zdynamo: a refused the recovery: not allowed\n")


def test_recovery_does_not_begin_while_an_owner_is_down(scripted):
    done = scripted(voters(b=(2,), c=(2,), down="a")).run("bucket recover --accept-data-loss", node="b")

    assert done.returncode == 1
    assert done.stderr == "zdynamo: recovery needs nodes that are unavailable: start, replace or remove a\n"
