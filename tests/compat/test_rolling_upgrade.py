"""A cluster of an earlier release is upgraded node by node while that release's client and the current one use it."""

import json
import re
import shutil
import subprocess
import sys
import time
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path

import pytest
from fault_tests.workloads.clients import LoadClient
from harness.cluster import wait_until
from harness.releases import COMMITS, ROOT, build_release, full_version
from harness.sample_data import DATA_TYPES, text_of
from msgspec import msgpack
from support.cli import ENVIRONMENT, as_text, zdynamo
from support.selection import SAME_LEVEL, level_of, split

from zdynamo import Client, __version__
from zdynamo.core.replica import startup_check
from zdynamo.devtools.local_cluster import PORTS_PER_NODE, free_ports
from zdynamo.errors import ZdynamoError
from zdynamo.keyspace import storage_key
from zdynamo.protocol.levels import NEWEST_LEVEL
from zdynamo.storage.rocksdb_directory import MEMORY_BYTES_MIN, open_database

pytestmark = [pytest.mark.slow, pytest.mark.timeout(400)]

NAMES = ("db1", "db2", "db3", "db4", "db5")
WAIT_S = 90
NOTICE_S = 1  # Time for the clients to notice that a node has exited.
ROUNDS_PER_STEP = 10  # Each load program completes this many rounds after every step.
CURRENT = sys.executable
LOWER_LEVELS = [version for version in COMMITS if 1 < level_of(version) < NEWEST_LEVEL]  # Level 1 has its own test.
CONFIG = """
cluster.partitions = 32
buckets.latest.conflict = "lww"
buckets.merged.conflict = "merge:zdynamo.merge:union"
"""


class MixedCluster:
    def __init__(self, directory, stack, old_python, *, with_key):
        self.directory, self.stack, self.old_python = directory, stack, old_python
        first_port = free_ports(len(NAMES) + 1)
        self.gateway_ports = iter(range(first_port + PORTS_PER_NODE * len(NAMES), 2**16))
        self.ports = {name: first_port + PORTS_PER_NODE * index for index, name in enumerate(NAMES)}
        self.seeds = [f"127.0.0.1:{self.ports[name]}" for name in NAMES[:3]]
        self.nodes, self.loads, self.environment = {}, {}, {}
        self.stops = []  # The start and end times of each stop.
        (directory / "node.toml").write_text(CONFIG)
        self.flags = ["--config=node.toml", "--min-members=3", *(f"--seed={seed}" for seed in self.seeds)]
        if with_key:
            self.old_command("keygen", "cluster.key")
            self.environment["ZDYNAMO_TOKEN"] = self.old_command("token", "all", "--key=cluster.key", "--write=*")
            self.flags.append("--key=cluster.key")
        self.db = stack.enter_context(Client(*self.seeds, token=self.environment.get("ZDYNAMO_TOKEN")))

    def old_command(self, *arguments):
        command = [self.old_python, "-m", "zdynamo", *arguments]
        environment = ENVIRONMENT | self.environment
        return subprocess.check_output(command, cwd=self.directory, env=environment, text=True).strip()

    def command(self, *arguments):
        return as_text(zdynamo(*arguments, "--node", ",".join(self.seeds), **self.environment))

    def spawn(self, *command, **streams):
        environment = ENVIRONMENT | self.environment | {"PYTHONPATH": str(ROOT / "tools")}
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
        began = time.monotonic()
        self.nodes[name].terminate()
        assert self.nodes.pop(name).wait(WAIT_S) == 0
        self.stops.append((began, time.monotonic() + NOTICE_S))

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

    def start_gateway(self, name, python):
        """Start a Redis gateway, and return its port once the cluster has its buckets."""
        http_port, port = next(self.gateway_ports), next(self.gateway_ports)
        flags = [f"--seed={self.seeds[0]}", f"--port={http_port}", f"--redis-port={port}"]
        with (self.directory / f"{name}.log").open("ab") as log:
            self.spawn(python, "-m", "zdynamo", "gateway", *flags, stdout=log, stderr=log)
        wait_until(lambda: "redis.buckets_ready" in self.log(name), WAIT_S)
        return port

    def start_load(self, *, with_created_buckets):
        if with_created_buckets:
            self.old_command("bucket", "create", "exact", "--consistency=linearizable", f"--node={self.seeds[0]}")
            for name, conflict in DATA_TYPES.items():
                self.old_command("bucket", "create", name, f"--conflict={conflict}", f"--node={self.seeds[0]}")
        program = Path(__file__).with_name("load_program.py")
        for prefix, python in {"old": self.old_python, "new": CURRENT}.items():
            port = self.start_gateway(f"{prefix}-gateway", python) if with_created_buckets else 0
            self.loads[prefix] = self.spawn(python, program, prefix, str(port), *self.seeds, stdout=subprocess.PIPE)
        self.wait_for_load()

    def wait_for_load(self):
        def progress(prefix):
            return self.db.get(f"{prefix}/progress", bucket="latest").value or 0

        goals = {prefix: progress(prefix) + ROUNDS_PER_STEP for prefix in self.loads}
        wait_until(lambda: all(progress(prefix) >= goal for prefix, goal in goals.items()), WAIT_S)

    def log(self, name):
        return (self.directory / f"{name}.log").read_text()


@contextmanager
def cluster_under_load(version, directory, *, with_key):
    with ExitStack() as stack:
        cluster = MixedCluster(directory, stack, build_release(version).python, with_key=with_key)
        for name in NAMES[:3]:
            cluster.start(name, cluster.old_python)
        cluster.wait_until_healthy()
        cluster.start_load(with_created_buckets=version != "0.2")
        yield cluster


@pytest.fixture(params=[False, True], ids=["without a key", "with a key"])
def cluster(request, tmp_path):
    """A cluster of release 0.2."""
    with cluster_under_load("0.2", tmp_path, with_key=request.param) as cluster:
        yield cluster


@pytest.mark.parametrize("release", split(LOWER_LEVELS, every_change=LOWER_LEVELS[-1:]))
def test_a_cluster_with_every_bucket_type_upgrades_rolls_back_and_finalizes_under_load(release, tmp_path, monkeypatch):
    level = level_of(release)
    with cluster_under_load(release, tmp_path, with_key=True) as cluster:
        monkeypatch.setenv("ZDYNAMO_TOKEN", cluster.environment["ZDYNAMO_TOKEN"])
        reader = cluster.stack.enter_context(closing(LoadClient("reader", cluster.seeds, deadline_ms=WAIT_S * 1_000)))
        cluster.restart("db1", CURRENT)
        assert count_direct_reads(cluster, reader) == 0
        refusal = cluster.command("upgrade", "finalize").stderr
        assert f"db2 runs zdynamo {full_version(release)}: upgrade it to 0.7" in refusal
        for name in NAMES[1:3]:
            cluster.restart(name, CURRENT)
        status = json.loads(cluster.command("upgrade", "status", "--json").stdout)
        assert (status["level"], status["can_roll_back"], status["oldest_release"]) == (level, True, release)

        for python, version in ((cluster.old_python, full_version(release)), (CURRENT, __version__)):
            for name in NAMES[:3]:
                cluster.restart(name, python)
            assert cluster.members("version") == [version] * 3
            assert count_direct_reads(cluster, reader) == 0

        finalize(cluster)
        wait_until(lambda: count_direct_reads(cluster, reader) > 0, WAIT_S)
        check_that_the_old_release_is_refused(cluster, f"use zdynamo {__version__} or later")
        check_load(cluster)


@pytest.mark.parametrize("release", SAME_LEVEL)
def test_a_release_of_the_same_level_mixes_with_current_nodes_and_rolls_back_under_load(release, tmp_path, monkeypatch):
    with cluster_under_load(release, tmp_path, with_key=True) as cluster:
        monkeypatch.setenv("ZDYNAMO_TOKEN", cluster.environment["ZDYNAMO_TOKEN"])
        reader = cluster.stack.enter_context(closing(LoadClient("reader", cluster.seeds, deadline_ms=WAIT_S * 1_000)))

        for python, version in ((CURRENT, __version__), (cluster.old_python, full_version(release))):
            for name in NAMES[:3]:
                cluster.restart(name, python)
                wait_until(lambda: count_direct_reads(cluster, reader) > 0, WAIT_S)
            status = json.loads(cluster.command("upgrade", "status", "--json").stdout)
            assert (status["finalized"], status["oldest_release"]) == (True, "0.7")
            assert cluster.members("version") == [version] * 3
            finalize(cluster)  # It is unnecessary, and must not prevent the rollback.

        check_load(cluster)


@pytest.mark.release
def test_an_upgrade_from_0_2_with_a_rollback_a_kill_and_a_join_loses_and_fails_nothing(cluster):
    cluster.restart("db1", CURRENT)
    refused = cluster.command("upgrade", "finalize")
    assert (refused.returncode, "db2 runs zdynamo 0.2" in refused.stderr) == (1, True)
    assert "Nodes can run 0.2 or later" in cluster.command("upgrade", "status").stdout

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

    finalize(cluster)
    check_that_the_old_release_is_refused(cluster, "needs zdynamo 0.7 or later")
    check_load(cluster)


@pytest.mark.release
@pytest.mark.parametrize("recovering", ["0.3", "current"])
def test_a_node_recovers_from_peers_of_the_other_release_after_a_power_cut_and_a_move(tmp_path, recovering):
    old = build_release("0.3").python
    own, other = (old, CURRENT) if recovering == "0.3" else (CURRENT, old)
    with ExitStack() as stack:
        cluster = MixedCluster(tmp_path, stack, old, with_key=False)
        cluster.environment |= {"ZDYNAMO_CLUSTER_PARTITIONS": "2", "ZDYNAMO_REPAIR_INTERVAL_MS": "0"}
        for name in NAMES[:3]:  # A cluster that the current release forms would refuse the old one.
            cluster.start(name, old)
        cluster.wait_until_healthy()
        cluster.old_command("bucket", "create", "exact", "--consistency=linearizable", f"--node={cluster.seeds[0]}")
        for name, python in {"db1": other, "db2": other, "db3": own}.items():
            cluster.restart(name, python)
        values = {f"key-{number}": number for number in range(2_000)}
        cluster.db.put_many(values, w=3, deadline_ms=60_000)
        cluster.db.put_many(values, bucket="exact", deadline_ms=60_000)

        for bucket, damage in (("default", forget_boot), ("exact", move_directory)):
            cluster.nodes["db3"].kill()
            cluster.nodes.pop("db3").wait()
            lost = remove_some_records(tmp_path / "db3", bucket)
            damage(tmp_path / "db3")
            cluster.start("db3", own)
            wait_until(lambda: has_recovered(cluster, "db3"), WAIT_S)
            received = cluster.db.node_status(cluster.seeds[2]).counters["transfers.records"]
            cluster.stop("db3")

            with closing(open_database(tmp_path / "db3" / "store", MEMORY_BYTES_MIN)) as database:
                assert all(database.get(key) for key in lost)
            assert received >= 2 * len(values)  # Without digests on both sides, all records are sent.
            cluster.start("db3", own)
            cluster.wait_until_healthy()


def remove_some_records(directory, bucket):
    with closing(open_database(directory / "store", MEMORY_BYTES_MIN)) as database:
        keys = [storage_key(bucket.encode(), b"key-%d" % number, 2, grouped=()) for number in range(0, 2_000, 100)]
        for key in keys:
            database.delete(key)
    return keys


def forget_boot(directory):
    """Make the node conclude that its machine has restarted."""
    with closing(open_database(directory / "store", MEMORY_BYTES_MIN)) as database:
        generation, _, *others = msgpack.decode(database[startup_check.KEY])
        database[startup_check.KEY] = msgpack.encode([generation, "an earlier boot", *others])


def move_directory(directory):
    shutil.copytree(directory.rename(directory.with_suffix(".before")), directory)


def has_recovered(cluster, name):
    with suppress(ZdynamoError):
        status = cluster.db.node_status(f"127.0.0.1:{cluster.ports[name]}")
        return status.counters.get("partitions.recovering") == 0 and not status.not_voting
    return False


def count_direct_reads(cluster, reader):
    """Check that linearizable gets return the write of another client, and return how many were direct reads."""
    value = cluster.db.increment("probe", bucket="exact")
    count = 0
    for _ in range(10):
        assert reader.client.get("probe", bucket="exact").value == value
        count += reader.was_direct()
    return count


def finalize(cluster):
    wait_until(lambda: cluster.command("upgrade", "finalize").returncode == 0, WAIT_S)
    assert cluster.members("level") == [NEWEST_LEVEL] * len(cluster.nodes)
    assert cluster.command("upgrade", "finalize").returncode == 0


def check_that_the_old_release_is_refused(cluster, message):
    cluster.stop("db3")
    cluster.start("db3", cluster.old_python)
    assert cluster.nodes["db3"].wait(WAIT_S) == 1
    assert message in cluster.log("db3")
    cluster.start("db3", CURRENT)

    cluster.start("db5", cluster.old_python)
    newcomer = cluster.nodes.pop("db5")  # Release 0.2 is rejected and retries. Later ones exit before they join.
    wait_until(lambda: "no feature level in common" in cluster.log("db1") or newcomer.poll() == 1, WAIT_S)
    newcomer.kill()
    cluster.wait_until_healthy()
    assert "db5" not in cluster.members("name")


def check_load(cluster):
    for prefix, process in cluster.loads.items():
        report = json.loads(process.communicate(timeout=WAIT_S)[0])
        print(f"{prefix} client: {report['requests']} requests to {', '.join(report['expected'])}")
        assert report["failures"] == []
        for bucket, expected in report["expected"].items():
            stored = cluster.db.get_many(expected, bucket=bucket, deadline_ms=60_000)
            assert {key: text_of(found.value) for key, found in stored.items()} == expected
        check_counters(cluster, report["totals"], report["unconfirmed"])
    logs = "".join(file.read_text() for file in cluster.directory.glob("*.log"))
    assert not re.findall(r"\w+\.malformed|message\.unknown", logs)


def check_counters(cluster, totals, unconfirmed):
    """Check that a stop leaves at most one increment of a client unconfirmed, which counts once or not at all."""
    stops = iter(cluster.stops)
    for _, began, ended in unconfirmed:
        assert any(began <= stop_ended and stop_began <= ended for stop_began, stop_ended in stops)
    keys = [key for key, _, _ in unconfirmed]
    for key, total in totals.items():
        assert total - keys.count(key) <= cluster.db.get(key, bucket="views").value <= total
