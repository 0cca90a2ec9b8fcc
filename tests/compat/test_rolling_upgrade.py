"""A cluster of real 0.2 processes is upgraded node by node while a 0.2 client and a current client use it."""

import json
import re
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest
from harness.cluster import wait_until
from harness.releases import build_release
from support.cli import ENVIRONMENT, as_text, zdynamo

from zdynamo import Client
from zdynamo.devtools.local_cluster import PORTS_PER_NODE, free_ports

pytestmark = [pytest.mark.slow, pytest.mark.timeout(400)]

NAMES = ("db1", "db2", "db3", "db4", "db5")
WAIT_S = 90
ROUNDS_PER_STEP = 10  # Each load program completes this many rounds after every step.
CURRENT = sys.executable


class MixedCluster:
    def __init__(self, directory, stack, old_python, *, with_key):
        self.directory, self.stack, self.old_python = directory, stack, old_python
        first_port = free_ports(len(NAMES))
        self.ports = {name: first_port + PORTS_PER_NODE * index for index, name in enumerate(NAMES)}
        self.seeds = [f"127.0.0.1:{self.ports[name]}" for name in NAMES[:3]]
        self.nodes, self.loads, self.environment = {}, {}, {}
        (directory / "node.toml").write_text('[buckets.latest]\nconflict = "lww"\n')
        self.flags = ["--config=node.toml", "--min-members=3", *(f"--seed={seed}" for seed in self.seeds)]
        if with_key:
            self.old_command("keygen", "cluster.key")
            self.environment["ZDYNAMO_TOKEN"] = self.old_command("token", "all", "--key=cluster.key", "--write=*")
            self.flags.append("--key=cluster.key")
        self.db = stack.enter_context(Client(*self.seeds, token=self.environment.get("ZDYNAMO_TOKEN")))

    def old_command(self, *arguments):
        command = [self.old_python, "-m", "zdynamo", *arguments]
        return subprocess.check_output(command, cwd=self.directory, env=ENVIRONMENT, text=True).strip()

    def command(self, *arguments):
        return as_text(zdynamo(*arguments, "--node", ",".join(self.seeds), **self.environment))

    def spawn(self, *command, **streams):
        environment = ENVIRONMENT | self.environment
        process = subprocess.Popen(command, cwd=self.directory, env=environment, stdin=subprocess.PIPE, **streams)
        self.stack.enter_context(process)
        self.stack.callback(process.kill)
        return process

    def start(self, name, python):
        flags = [f"--name={name}", f"--data={name}", f"--port={self.ports[name]}", "--http=off", "--stop-with-stdin"]
        with (self.directory / f"{name}.log").open("ab") as log:
            self.nodes[name] = self.spawn(python, "-m", "zdynamo", "start", *flags, *self.flags, stdout=log, stderr=log)

    def stop(self, name):
        wait_until(lambda: self.command("safe", "stop", name).returncode == 0, WAIT_S)
        self.nodes[name].terminate()
        assert self.nodes.pop(name).wait(WAIT_S) == 0

    def restart(self, name, python):
        self.stop(name)
        self.start(name, python)
        self.wait_until_healthy()

    def members(self, field):
        status = self.command("upgrade", "status", "--json")
        return [member[field] for member in json.loads(status.stdout)["members"]] if status.returncode == 0 else []

    def wait_until_healthy(self):
        wait_until(lambda: self.members("error") == [None] * len(self.nodes), WAIT_S)
        wait_until(self.is_balanced, WAIT_S)
        self.wait_for_load()

    def is_balanced(self):
        layout = self.db.topology().layout
        return layout.step == "rest" and len(layout.voters) == len(self.nodes)

    def start_load(self):
        program = Path(__file__).with_name("load_program.py")
        for prefix, python in {"old": self.old_python, "new": CURRENT}.items():
            self.loads[prefix] = self.spawn(python, program, prefix, *self.seeds, stdout=subprocess.PIPE)
        self.wait_for_load()

    def wait_for_load(self):
        def progress(prefix):
            return self.db.get(f"{prefix}/progress", bucket="latest").value or 0

        goals = {prefix: progress(prefix) + ROUNDS_PER_STEP for prefix in self.loads}
        wait_until(lambda: all(progress(prefix) >= goal for prefix, goal in goals.items()), WAIT_S)

    def log(self, name):
        return (self.directory / f"{name}.log").read_text()


@pytest.fixture(params=[False, True], ids=["without a key", "with a key"])
def cluster(request, tmp_path):
    with ExitStack() as stack:
        cluster = MixedCluster(tmp_path, stack, build_release("0.2").python, with_key=request.param)
        for name in NAMES[:3]:
            cluster.start(name, cluster.old_python)
        cluster.wait_until_healthy()
        cluster.start_load()
        yield cluster


def test_a_rolling_upgrade_with_a_rollback_a_kill_and_a_join_loses_and_fails_nothing(cluster):
    cluster.restart("db1", CURRENT)
    refused = cluster.command("upgrade", "finalize")
    assert (refused.returncode, "db2 runs zdynamo 0.2" in refused.stderr) == (1, True)
    assert "possible, to zdynamo 0.2" in cluster.command("upgrade", "status").stdout

    cluster.restart("db1", cluster.old_python)
    assert cluster.members("version") == ["0.2"] * 3
    for name in NAMES[:3]:
        cluster.restart(name, CURRENT)

    wait_until(lambda: cluster.command("safe", "stop", "db2").returncode == 0, WAIT_S)
    cluster.nodes["db2"].kill()
    cluster.wait_for_load()
    assert "db2 does not respond" in cluster.command("upgrade", "finalize", "--timeout-ms=2000").stderr
    cluster.start("db2", CURRENT)
    cluster.start("db4", CURRENT)
    cluster.wait_until_healthy()
    assert cluster.members("prepared_level") == [1] * 4

    wait_until(lambda: cluster.command("upgrade", "finalize").returncode == 0, WAIT_S)
    assert cluster.members("level") == [3] * 4
    assert cluster.command("upgrade", "finalize").returncode == 0

    check_that_release_0_2_is_refused(cluster)
    check_load(cluster)
    assert not [event for name in NAMES for event in re.findall(r"\w+\.malformed|message\.unknown", cluster.log(name))]


def check_that_release_0_2_is_refused(cluster):
    cluster.stop("db3")
    cluster.start("db3", cluster.old_python)
    assert cluster.nodes["db3"].wait(WAIT_S) == 1
    assert "needs zdynamo 0.4 or later" in cluster.log("db3")
    cluster.start("db3", CURRENT)

    cluster.start("db5", cluster.old_python)
    wait_until(lambda: "no feature level in common" in cluster.log("db1"), WAIT_S)
    cluster.nodes.pop("db5").kill()
    cluster.wait_until_healthy()


def check_load(cluster):
    for prefix, process in cluster.loads.items():
        report = json.loads(process.communicate(timeout=WAIT_S)[0])
        stored = {
            key: found.value for key, found in cluster.db.get_many(report["expected"], deadline_ms=60_000).items()
        }
        print(f"{prefix} client: {report['requests']} requests, {len(stored)} keys")
        assert report["failures"] == []
        assert stored == report["expected"]
