"""A command that receives a signal exits promptly, and prints no traceback."""

import signal
import subprocess
import sys

import pytest
from harness.sample_data import wait_until
from support.deadlines import SETUP_MS
from support.scripted_node import ScriptedCluster, ScriptedNode

from zdynamo.system.processes import command

pytestmark = pytest.mark.slow

INTERRUPTED_IMPORT = """
import sys

def interrupt(event, arguments):
    if event == "import" and arguments[0] == "typer":
        raise KeyboardInterrupt

sys.addaudithook(interrupt)
from zdynamo.cli.main import run
"""


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGHUP])
def test_a_load_that_waits_for_input_exits(number):
    with ScriptedNode(ScriptedCluster()) as node:
        arguments = command("zdynamo", "load", "--json", "--full-speed", f"--node={node.address}")
        with subprocess.Popen(arguments, stdin=subprocess.PIPE, stderr=subprocess.PIPE, bufsize=0) as load:
            load.stdin.write(b'{"key": "k", "value": 1}\n' * 2)
            wait_until(node.data_requests)

            load.send_signal(number)

            assert (load.wait(SETUP_MS / 1000), load.stderr.read().strip()) == (130, b"")


def test_an_interrupt_during_the_imports_prints_nothing():
    done = subprocess.run([sys.executable, "-c", INTERRUPTED_IMPORT], capture_output=True, check=False)

    assert (done.returncode, done.stderr) == (-signal.SIGINT, b"")
