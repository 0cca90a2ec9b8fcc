"""Programs that start their own clusters ignore the user's settings, and never contact the cluster that those name."""

import os
import select
import socket
import subprocess
import sys

import pytest
from harness.releases import ROOT

SHORT_RUN = "--requests=1 --keys=1 --in-flight=1"


def run(command, settings):
    program = [sys.executable, *command.split()]
    return subprocess.run(program, cwd=ROOT, env=os.environ | settings, capture_output=True, text=True, check=False)


@pytest.mark.parametrize(
    "command",
    [
        "-m pytest -pno:cacheprovider tests/client/test_blocking.py -k needs_addresses",
        f"-m zdynamo bench {SHORT_RUN}",
        pytest.param(f"tools/bench.py throughput --rounds=1 {SHORT_RUN}", marks=pytest.mark.release),
    ],
    ids=["tests", "bench", "tools"],
)
def test_exported_settings_are_ignored(command):
    with socket.create_server(("127.0.0.1", 0)) as users_node:
        address = f"127.0.0.1:{users_node.getsockname()[1]}"
        settings = dict.fromkeys(("ZDYNAMO_NODES", "ZDYNAMO_ADDRESS", "ZDYNAMO_CLUSTER_SEEDS"), address)

        done = run(command, settings | {"ZDYNAMO_TOKEN": "not-a-token", "ZDYNAMO_SECURITY_KEYS": "absent.key"})

        contacted, _, _ = select.select([users_node], [], [], 0)
    assert done.returncode == 0, done.stdout + done.stderr
    assert not contacted


def test_a_tool_reads_the_token_for_a_running_cluster():
    done = run("tools/bench.py throughput --node=127.0.0.1:1", {"ZDYNAMO_TOKEN": "not-a-token"})

    assert "ZDYNAMO_TOKEN: " in done.stderr
