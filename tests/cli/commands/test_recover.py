"""Operating a cluster that has lost the majority of its voters."""

import json

import pytest
from harness.cluster import wait_until
from support.deadlines import SETUP_MS
from support.ipc_cluster import ipc_cluster

from zdynamo.cli.number_ranges import format_ranges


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
    assert "linearizable buckets need a majority" in cluster.run("safe", "stop", "b").stderr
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
def test_a_sole_survivor_serves_after_forced_removals_and_recovery(cluster):
    cluster.client().put("k", 1, bucket="stock")
    for name in "bc":
        cluster.kill(name)
    for name in "bc":
        cluster.wait_until_down(name)

    removals = [cluster.run("remove", name, "--force", "--yes") for name in "bc"]
    done = cluster.run("bucket", "recover", "--accept-data-loss", "--min-token", str(2**51))

    assert [each.returncode for each in (*removals, done)] == [0, 0, 0]
    assert "run zdynamo bucket recover" in removals[1].stderr
    assert cluster.client("a").increment("k", bucket="stock") == 2
    assert cluster.client("a").get("k", bucket="stock").version > 2**51


def test_consecutive_partitions_are_shown_as_ranges():
    assert format_ranges([0, 1, 2, 5, 7, 8]) == "0-2, 5, 7-8"
