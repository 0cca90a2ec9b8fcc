"""The `compact` command and its request."""

import json

import pytest
from msgspec.structs import replace
from support.ipc_cluster import ipc_cluster
from support.nodes import LoneNode, request_id, responses, view

from zdynamo.protocol.client import Compact
from zdynamo.protocol.levels import NEWEST, FeatureLevel


@pytest.mark.slow
def test_compact_reports_each_node_and_fails_if_one_is_down():
    with ipc_cluster(3) as cluster:
        cluster.kill("b")
        cluster.wait_until_down("b")

        every, one, unknown = cluster.run("compact", "--json"), cluster.run("compact", "c"), cluster.run("compact", "z")

    assert (every.returncode, one.returncode, unknown.returncode) == (1, 0, 2)
    assert [bool(node["error"]) for node in json.loads(every.stdout)] == [False, True, False]
    assert [line.split()[0] for line in one.stdout.splitlines()] == ["NAME", "c"]
    assert "there is no node 'z'" in unknown.stderr


@pytest.mark.parametrize(
    ("level", "cluster", "start", "reason"),
    [
        (FeatureLevel(), "", True, "upgrade finalize"),
        (NEWEST, "foreign", True, "foreign"),
        (NEWEST, "", False, "restarted"),
    ],
)
def test_a_refused_request_starts_nothing(level, cluster, start, reason):
    node = LoneNode(replace(view(), level=level))

    (refused,) = responses(node.submit(Compact(request_id(1), cluster, start)))

    assert reason in refused.reason
    assert node.store.compaction.manual == "never"
