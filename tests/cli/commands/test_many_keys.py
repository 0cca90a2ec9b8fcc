"""`get` and `delete` with keys from standard input."""

import json

import pytest
from support.cli import as_text, zdynamo
from support.deadlines import SETUP_MS
from support.scripted_members import ANY_ID
from support.scripted_node import ScriptedCluster, ScriptedNode

from zdynamo.protocol.client import Put, Refused


@pytest.fixture
def node():
    """Yield a node that stores the keys a1, a2 and b, and refuses every request for the key `bad`."""
    cluster = ScriptedCluster()
    cluster.values = {key: Put(ANY_ID, "", 0, "default", key, b"v", "text/plain") for key in (b"a1", b"a2", b"b")}

    def respond(request):
        return Refused(request.request, "no") if getattr(request, "key", b"") == b"bad" else cluster.answer(request)

    with ScriptedNode(cluster, respond) as started:
        yield started


def run(node, line, stdin=b""):
    return as_text(zdynamo(*line.split(), "--node", node.address, f"--timeout-ms={SETUP_MS}", stdin=stdin))


@pytest.mark.parametrize(
    ("keys", "code", "found"),
    [(b"b\n", 0, [True]), (b"b\nz\n", 3, [True, False]), (b"z\nbad\nb\n", 1, [False, None, True])],
)
def test_a_get_of_several_keys_exits_with_the_worst_result(node, keys, code, found):
    done = run(node, "get -", keys)

    assert (done.returncode, [json.loads(line).get("found") for line in done.stdout.splitlines()]) == (code, found)


def test_a_delete_of_several_keys_counts_each_result(node):
    done = run(node, "delete -", b"a1\nbad\nz\nb\n")

    assert (done.returncode, done.stdout) == (1, "2 keys deleted, 1 not found\n")
    assert done.stderr.startswith("zdynamo: bad: ")


def test_a_delete_of_several_keys_prints_one_line_of_json_for_each(node):
    done = run(node, "delete - --json", b"b\nz\nbad\n")

    deleted, absent, refused = map(json.loads, done.stdout.splitlines())
    assert (deleted, absent) == ({"key": "b", "deleted": True}, {"key": "z", "deleted": False})
    assert (done.returncode, refused["key"], refused["may_be_applied"]) == (1, "bad", False)


@pytest.mark.parametrize(("line", "output"), [("delete b", "OK\n"), ("delete z", "OK, the key did not exist\n")])
def test_a_delete_of_one_key_reports_whether_it_existed(node, line, output):
    assert run(node, line).stdout == output
