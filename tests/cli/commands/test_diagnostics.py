"""`slowlog` and `settings`."""

import json

import pytest
from support.cli import as_text, zdynamo
from support.scripted_members import ANY_ID
from support.secured import secured_node, token
from support.snapshots import description, snapshot

from zdynamo.protocol.client import DescribeSettings, ReadSlowLog, Refused, SettingsDescribed, SlowEntry, SlowLogRead

AT_MS = 1_800_000_000_000
OLD_NODE = Refused(ANY_ID, "upgrade the node")
LOGS = {
    "a": SlowLogRead(
        ANY_ID, "a", (SlowEntry(AT_MS + 5, 1_200, "a", ("peer b", "disk"), "put", "done", "\x1b[1m", b"\x1b[2J\xff"),)
    ),
    "b": SlowLogRead(ANY_ID, "b", (SlowEntry(AT_MS, 400, "b", ("node",), "stall"),)),
    "c": OLD_NODE,
}


@pytest.fixture
def cluster(scripted):
    return scripted(snapshot(*map(description, "abc")))


def test_slowlog_merges_the_nodes_by_time_escapes_names_and_lists_the_silent_nodes(cluster):
    cluster.responses[ReadSlowLog] = lambda node, _: LOGS[node]

    done = cluster.run("slowlog")

    assert done.stdout.splitlines() == [
        "BEGAN | NODE | MS | WAITED FOR | KIND | OUTCOME | BUCKET | KEY",
        "2027-01-15 08:00:00.000 UTC | b | 400 | node | stall | - | - | -",
        "2027-01-15 08:00:00.005 UTC | a | 1,200 | peer b, disk | put | done | \\x1b[1m | "
        '{"key": {"base64": "G1sySv8="}}',
        "c is not included: upgrade the node",
    ]


def test_slowlog_prints_json_and_passes_its_limit_to_the_nodes(cluster):
    cluster.responses[ReadSlowLog] = lambda node, _: LOGS[node]

    document = json.loads(cluster.run("slowlog --json --limit 3").stdout)

    assert document["entries"][1] == {
        "at_ms": AT_MS + 5, "duration_ms": 1_200, "node": "a", "waited_for": ["peer b", "disk"], "kind": "put",
        "outcome": "done", "bucket": "\x1b[1m", "key": {"base64": "G1sySv8="},
    }  # fmt: skip
    assert [(each["name"], each["error"]) for each in document["silent"]] == [("c", "upgrade the node")]
    assert [(node, each.limit) for node, each in cluster.received(ReadSlowLog)] == [("a", 3), ("b", 3), ("c", 3)]


def test_a_down_node_is_not_asked_and_the_response_of_another_node_is_not_included(cluster):
    cluster.snapshot = snapshot(*map(description, "abc"), down="c")
    cluster.responses[ReadSlowLog] = lambda *_: LOGS["a"]

    lines = cluster.run("slowlog").stdout.splitlines()

    assert lines[2:] == ["b is not included: another node responds at b:client", "c is not included: down"]
    assert [node for node, _ in cluster.received(ReadSlowLog)] == ["a", "b"]


@pytest.mark.parametrize("command", ["slowlog", "settings"])
def test_a_command_fails_if_no_node_supports_it(cluster, command):
    cluster.responses[ReadSlowLog] = cluster.responses[DescribeSettings] = lambda *_: OLD_NODE

    done = cluster.run(command)

    assert (done.returncode, done.stdout, done.stderr) == (1, "", "zdynamo: upgrade the node\n")


def test_settings_that_differ_come_last_and_are_marked_unless_they_identify_a_node(cluster):
    common = {"limits.entries_max": 1000, "security.revoked": ("old",)}
    own = {"a": {}, "b": {"buckets.carts.r": 1}, "c": {"limits.entries_max": 50}}
    cluster.responses[DescribeSettings] = lambda node, _: SettingsDescribed(
        ANY_ID, node, tuple(({"node.name": node} | common | own[node]).items())
    )

    table, document = cluster.run("settings").stdout, json.loads(cluster.run("settings --json").stdout)

    assert table.splitlines() == [
        *(f'node.name = "{node}" | ({node})' for node in "abc"),
        'security.revoked = ["old"]',
        "* buckets.carts.r = 1 | (b)",
        "* limits.entries_max = 1000 | (a, b)",
        "* limits.entries_max = 50 | (c)",
    ]
    assert document["entries"][-1] == {"name": "limits.entries_max", "value": 50, "nodes": ["c"], "differs": True}


@pytest.mark.slow
def test_a_node_shows_its_settings_only_to_a_token_that_may_read_all_buckets(tmp_path):
    with secured_node(tmp_path, revoked=["old"]) as address:
        allowed, denied = (
            as_text(zdynamo("settings", "--timeout-ms=30s", ZDYNAMO_NODES=address, ZDYNAMO_TOKEN=token(reads=(reads,))))
            for reads in ("*", "carts")
        )

    assert '  security.revoked = ["old"]' in allowed.stdout.splitlines()
    assert denied.returncode == 1
    assert "without read access to all buckets" in denied.stderr
