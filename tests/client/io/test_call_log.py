"""Where the lines about slow and failed calls go, in programs and in commands."""

import asyncio
import logging
import re
import subprocess
import sys

import pytest
from support.cli import ENVIRONMENT
from support.deadlines import SETUP_MS
from support.scripted_node import ScriptedCluster, ScriptedNode

from zdynamo import AsyncClient, Client
from zdynamo.client.io.call_log import CallLog
from zdynamo.client.io.loop import LoopClient
from zdynamo.errors import QuorumNotMet
from zdynamo.protocol import client as messages

LINE = r"failed put in bucket 'carts\\n': quorum_not_met after \d+ ms; attempts: node \S+ quorum_not_met after \d+ ms; "


@pytest.fixture
def node(monkeypatch):
    """Return a node that fails each put with a reason that quotes its key."""
    monkeypatch.setattr("zdynamo.client.io.recovery.PROCESS_LOG", CallLog())
    logging.getLogger("zdynamo.calls").disabled = False
    cluster = ScriptedCluster()

    def answer(request):
        is_put = isinstance(request, messages.Put)
        return messages.QuorumNotMet(request.request, 2, 1, str(request.key)) if is_put else cluster.answer(request)

    with ScriptedNode(cluster, answer) as started:
        yield started


def put_blocking(address):
    with Client(address, deadline_ms=SETUP_MS) as client:
        client.put("secret", "secret", bucket="carts\n")


def put_with(kind):
    async def put(address):
        async with kind(address, deadline_ms=SETUP_MS) as client:
            await client.put("secret", "secret", bucket="carts\n")

    return lambda address: asyncio.run(put(address))


@pytest.mark.parametrize("put", [put_blocking, put_with(AsyncClient), put_with(LoopClient)])
def test_the_clients_of_a_process_log_one_line_without_the_key_or_value(node, caplog, put):
    for _ in range(3):
        with pytest.raises(QuorumNotMet):
            put(node.address)

    (record,) = caplog.records
    assert (record.name, record.levelname) == ("zdynamo.calls", "WARNING")
    assert re.fullmatch(LINE + "suppressed since the previous line: 0", record.getMessage())
    assert "secret" not in str(vars(record))


def stderr_of(node, *arguments):
    environment = ENVIRONMENT | {"ZDYNAMO_NODES": node.address}
    done = subprocess.run([sys.executable, *arguments], env=environment, capture_output=True, text=True, check=False)
    return done.stderr


@pytest.mark.slow
def test_a_program_that_ends_with_the_failure_prints_the_line_by_default(node):
    program = f"import zdynamo; zdynamo.Client(deadline_ms={SETUP_MS}).put('k', 1, bucket='carts\\n')"

    assert re.search(LINE, stderr_of(node, "-c", program))


@pytest.mark.slow
def test_a_command_prints_only_its_own_error(node):
    stderr = stderr_of(node, "-m", "zdynamo", "put", "k", "1", f"--timeout-ms={SETUP_MS}")

    assert stderr == "zdynamo: quorum not met: needed 2, got 1 (b'k')\n"
