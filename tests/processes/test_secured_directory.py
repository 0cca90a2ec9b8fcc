"""A data directory that had a cluster key starts only with a key, or with an explicit `none`."""

import json

import pytest
from harness.cluster import kill, wait_until
from support.cli import as_text, zdynamo
from support.processes import wait_for_exit
from support.secured import SECRET, token

REFUSAL = "had a cluster key"


@pytest.fixture(autouse=True)
def key_file(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "cluster.key").write_text(f"zdynamo-key-{SECRET.hex()}\n")


def start(nodes, *keys):
    """Start a node, and wait until it stores a key."""
    node = nodes.start("a", 0, "--bootstrap", *(f"--key={key}" for key in keys), data="local/a")
    credential = token(writes=("*",)) if keys[:1] == ("cluster.key",) else "none"
    wait_until(lambda: zdynamo("put", "k", "v", "--node", node.address, ZDYNAMO_TOKEN=credential).returncode == 0)
    return node


def is_refused(*arguments):
    done = as_text(zdynamo(*arguments))
    assert bool(done.returncode) == (REFUSAL in done.stderr), done.stderr
    return bool(done.returncode)


@pytest.mark.parametrize("keys", [("cluster.key",), ("cluster.key", "none"), ("none", "cluster.key")], ids=",".join)
def test_a_directory_that_had_a_key_does_not_start_without_one(nodes, tmp_path, keys):
    kill(start(nodes, *keys))
    (tmp_path / "empty.toml").write_text("[security]\nkeys = []\n")

    code, log = wait_for_exit(nodes.start("a", 0, data="local/a"))

    assert code and REFUSAL in log[-1]
    assert is_refused("start", "--check", "--data=local/a")
    assert is_refused("start", "--check", "--data=local/a", "--config=empty.toml")
    assert is_refused("local", "--data=local", f"--port={nodes.port(0)}")
    assert not is_refused("start", "--check", "--data=local/a", "--key=none")
    assert is_refused("start", "--check", "--data=local/a")


def test_a_start_with_none_removes_the_key(nodes):
    for keys in ("cluster.key",), ("none",), ():
        kill(start(nodes, *keys))

    assert not is_refused("start", "--check", "--data=local/a")


@pytest.mark.parametrize("key", ["cluster.key", "none"])
def test_a_restored_directory_needs_a_key_if_the_cluster_had_one(nodes, key):
    node, is_secured = start(nodes, key), key != "none"
    zdynamo("backup", "backups", "--node", node.address, ZDYNAMO_TOKEN=token(reads=("*",)) if is_secured else key)

    assert zdynamo("restore", "backups", "--data=restored").returncode == 0
    assert is_refused("start", "--check", "--data=restored/a") == is_secured


def test_a_node_logs_the_absolute_path_of_its_directory_and_whether_it_is_new(nodes, tmp_path):
    kill(start(nodes))
    lines = start(nodes).log.read_text().splitlines()

    opened = [json.loads(line) for line in lines if '"data.opened"' in line]

    path = str(tmp_path.resolve() / "local" / "a")
    assert [(event["path"], event["new"]) for event in opened] == [(path, True), (path, False)]
