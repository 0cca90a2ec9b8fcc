"""`lab.py` as a student runs it."""

import os
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest
from lab import starter
from support.clusters import eventually

from zdynamo.devtools.local_cluster import free_ports

pytestmark = pytest.mark.slow
ROOT = Path(__file__).parents[2]
COMMAND = [sys.executable, ROOT / "docs" / "lab" / "lab.py"]
SOLUTION = ROOT / "docs" / "lab" / "solution.py"
EMULATION = ROOT / "tests" / "processes" / "platforms" / "emulation"


def environment(system):
    return os.environ | ({} if system == "linux" else {"PYTHONPATH": str(EMULATION), "EMULATED_SYSTEM": system})


def lab(*arguments, system="linux", code=0):
    process = subprocess.run(
        [*COMMAND, *arguments], env=environment(system), capture_output=True, text=True, check=False
    )
    assert process.returncode == code, process.stdout + process.stderr
    return process.stdout + process.stderr


def test_the_first_run_creates_the_starter_and_the_second_checks_it(tmp_path):
    path = tmp_path / "my node.py"

    assert lab(path).startswith("Created")
    assert path.read_text() == starter()

    path.write_text(starter(solved=1), encoding="utf-8-sig", newline="\r\n")
    assert lab(path, code=1).startswith(
        "Step 1, Membership: passed\nStep 2, Put and get: FAILED\n\nStill to write: on_coordinate, on_get, on_store."
    )


@pytest.mark.parametrize("system", ["macos", "windows"])
def test_the_solution_passes_on_other_systems(system):
    assert lab(SOLUTION, system=system).count(": passed\n") == 7


def test_a_report_does_not_depend_on_the_order_of_sets(tmp_path):
    path = tmp_path / "mine.py"
    source = starter(solved=1).replace("peers = sorted(", "peers = list(")
    path.write_text(source.replace("heartbeat > self", "heartbeat >= self"))

    assert lab(path, code=1) == lab(path, code=1, system="windows")


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("self.data[key]", "KeyError: 'cart'"),
        ("if key", "SyntaxError"),
        ("while True: key += ''", "Endless loop"),
        ("while True: await asyncio.sleep(0)", "Endless loop"),
        ("await asyncio.Event().wait()", "Still waiting"),
        ("while True: await self.call('b', 'fetch', key)", "Still waiting"),
        ("while True: self.call('b', 'fetch', key).close()", "endless loop"),
        ("import time; time.sleep(1)", "use `await asyncio.sleep`"),
        ("await self.call(None, 'fetch', key)", "None is not the name of a node"),
        ("await self.call('b', 'fetch')", "missing a required argument: 'key'"),
        ("await self.call('b', 'fetch', {key})", "cannot contain a set"),
    ],
)
def test_a_bug_is_reported_briefly_with_its_line(line, message, tmp_path):
    path = tmp_path / "mine.py"
    before, anchor, after = starter().partition("        return {member: ")  # The first request of step 1 runs this.
    before += "        key = 'cart'\n"
    path.write_text(f"{before}        {line}\n{anchor}{after}")

    report = lab(path, code=1).partition("Actions")[0]

    assert message in report
    assert f'mine.py", line {len(before.splitlines()) + 1}' in report
    assert len(report.splitlines()) < 20, report


@pytest.mark.parametrize("arguments", [[], ["--help"], [SOLUTION, "start"], [SOLUTION, "70000", "start"]])
def test_wrong_arguments_print_the_usage(arguments):
    assert lab(*arguments, code=1).startswith("usage:")


def test_three_processes_serve_a_cart_after_one_is_killed():
    base = free_ports(nodes=1)
    first, second, third = ports = [str(base + offset) for offset in range(3)]
    with ExitStack() as stack:
        nodes = {}
        for port, system in zip(ports, ["linux", "macos", "windows"], strict=True):
            command = [*COMMAND, SOLUTION, port, "start", first]
            nodes[port] = stack.enter_context(
                subprocess.Popen(command, env=environment(system), stdout=subprocess.PIPE)
            )
            stack.callback(nodes[port].kill)
            assert b"is running" in nodes[port].stdout.readline()
        eventually(lambda: all(lab(SOLUTION, port, "members").count("up") == 3 for port in ports))
        lab(SOLUTION, first, "put", "cart", "tea")

        nodes[first].kill()
        lab(SOLUTION, second, "put", "cart", "milk", system="windows")
        values, _, context = lab(SOLUTION, third, "get", "cart").partition("]")
        lab(SOLUTION, third, "put", "cart", "tea,milk", *context.split())

        assert values in ("['tea', 'milk'", "['milk', 'tea'")
        assert lab(SOLUTION, second, "get", "cart").startswith("['tea,milk'] ")
