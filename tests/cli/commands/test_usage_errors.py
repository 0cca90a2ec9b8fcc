"""A command refuses arguments that contradict each other, instead of ignoring one of them."""

import shlex

import pytest
from support.cli import as_text, zdynamo


@pytest.mark.parametrize(
    ("command", "reason"),
    [
        ("put k v --if-absent --if-version 1", "mutually exclusive"),
        ("put k v --ttl 1s --keep-ttl", "mutually exclusive"),
        ("delete k --all", "exactly one"),
        ("delete --prefix k --if-version 1", "applies to one key"),
        ("keys --hash 0123456789abcdef --prefix k", "selects one key"),
        ("dump --all --bucket exact", "apply to a single bucket"),
        ("watch k --prefix k", "exactly one"),
        ("watch k --exec ' '", "is empty"),
        ("lock k --holder -- true", "only reports the holder"),
        ("top --once --bucket exact", "add --keys"),
        ("placement covert", "unknown action"),
        ("plan convert a", "whole cluster"),
        ("plan shrink a", "unknown change"),
        ("plan --zone x", "specify the change"),
        ("safe restart a", "neither stop nor remove"),
        ("restore backups --rejoin", "restores a single node"),
        ("restore backups a --rejoin --min-token 1", "only to a new cluster"),
        ("local --memory --nodes 2 --zones 3", "each zone needs a node"),
        ("restore backups a", "requires --as LABEL"),
    ],
)
def test_wrong_usage_exits_with_2_and_names_the_reason(linearizable, command, reason, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)

    done = as_text(zdynamo(*shlex.split(command), ZDYNAMO_NODES=linearizable.address("a")))

    assert (done.returncode, done.stdout) == (2, "")
    assert reason in done.stderr
