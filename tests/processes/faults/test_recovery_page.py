"""Follow the procedures of docs/operations/recovery.md on real nodes, with the page's commands and their output."""

import re
import shlex
import shutil
from pathlib import Path

import pytest
from harness.cluster import has_recovered, kill, states_at, wait_until
from support.cli import as_text, zdynamo
from support.deadlines import REMOVE_TIMEOUT, SETUP_MS
from support.local import local
from support.processes import all_own, terminate

from zdynamo import Client
from zdynamo.cli.devtools.local_cluster import free_ports

pytestmark = pytest.mark.release

PAGE = (Path(__file__).parents[3] / "docs" / "operations" / "recovery.md").read_text()
VALUES = {f"customer/{number}": number for number in (1, 2, 3)}
BUCKETS = ("default", "users")


def commands(heading):
    """Return the arguments and the shown output of each `zdynamo` command in a section's code blocks."""
    section = PAGE.partition(f"# {heading}\n")[2].partition("\n#")[0]
    blocks = "".join(re.findall(r"```\w+\n(.*?) *```", section, re.DOTALL))
    found = re.findall(r"^ +(?:\$ (?:\w+=\S+ |runuser .* -- )?)?zdynamo (.+)\n((?: +[^$ ].*\n)*)", blocks, re.MULTILINE)
    return [(command, [line.strip() for line in output.splitlines()]) for command, output in found]


def run(command, node):
    return as_text(zdynamo(*shlex.split(command), ZDYNAMO_NODES=node.address))


def succeed(command, node):
    result = run(command, node)
    assert result.returncode == 0, result.stderr
    return result


def force_recovery(node):
    (listing, listed), (recovery, recovered) = commands("Accept a loss")

    dry_run = run(listing, node)
    assert (dry_run.stdout + dry_run.stderr).splitlines() == listed
    assert succeed(recovery, node).stdout.splitlines() == recovered
    wait_until(lambda: "no voting majority" not in run("status", node).stdout)


def wait_for_transfers(node):
    wait_until(lambda: not re.search("copying|handing off|sharing", run("status", node).stdout), SETUP_MS / 1000)


def read(node, bucket):
    with Client(node.address, deadline_ms=SETUP_MS) as db:
        return {key: found.value for key, found in db.get_many(VALUES, bucket=bucket).items() if found}


@pytest.fixture
def cluster(nodes, tmp_path, monkeypatch):
    """Three nodes with `VALUES` in an ordinary and a linearizable bucket, and a backup of them in `backups`."""
    monkeypatch.chdir(tmp_path)
    first = nodes.start("db1", 0, "--bootstrap", "--min-members=3")
    started = [first, *(nodes.start(f"db{place + 1}", place, f"--seed={first.address}") for place in (1, 2))]
    wait_until(lambda: all_own(started))
    with Client(first.address, deadline_ms=SETUP_MS) as db:
        db.create_bucket("users", consistency="linearizable")
        for bucket in BUCKETS:
            db.put_many(VALUES, bucket=bucket)
    succeed("repair", first)
    succeed("backup backups --full-speed", first)
    return started


def test_two_lost_nodes_are_restored_into_the_running_cluster(cluster, nodes):
    survivor, *lost = cluster
    [(restore, _)] = commands("Restore the lost nodes")
    for node in lost:
        kill(node)
        shutil.rmtree(node.data)

    for node in lost:
        succeed(restore.replace("/backups db2", f"backups {node.name}").replace("/var/lib/zdynamo", node.name), node)
    restored = [nodes.restart(node) for node in lost]
    wait_until(lambda: all_own([survivor, *restored]) and all(map(has_recovered, restored)), SETUP_MS / 1000)
    wait_for_transfers(survivor)
    assert "--accept-data-loss" in run("get customer/1", survivor).stderr
    force_recovery(survivor)

    assert [read(survivor, bucket) for bucket in BUCKETS] == [VALUES, VALUES]
    succeed("backup backups --full-speed", survivor)


def test_the_cluster_shrinks_to_its_only_survivor(cluster):
    survivor, *lost = cluster
    [(remove, _)] = commands("Shrink the cluster to the survivors")
    for node in lost:
        kill(node)
    wait_until(lambda: list(states_at(survivor).values()).count("down") == len(lost))

    removed = succeed(f"{remove} --yes {REMOVE_TIMEOUT}", survivor)
    assert "rebalancing waits until linearizable buckets are recovered" in removed.stderr
    force_recovery(survivor)
    wait_until(lambda: all_own([survivor]))
    wait_for_transfers(survivor)

    assert [read(survivor, bucket) for bucket in BUCKETS] == [VALUES, VALUES]
    succeed("put greeting hello", survivor)
    wait_until(lambda: run("backup backups --full-speed", survivor).returncode == 0)  # After the last layout change.


def test_a_node_that_starts_from_an_old_copy_recovers_without_an_operator(cluster, nodes, tmp_path):
    first, second, original = cluster
    terminate(original)
    copy = shutil.copytree(original.data, tmp_path / "copy")
    original = nodes.restart(original)
    wait_until(lambda: all_own([first, second, original]))
    for bucket in BUCKETS:
        succeed(f"delete --bucket {bucket} --all --yes", first)
    terminate(original)

    node = nodes.restart(original, data=copy)
    wait_until(lambda: all_own([first, second, node]) and has_recovered(node), SETUP_MS / 1000)

    assert [read(node, bucket) for bucket in BUCKETS] == [{}, {}]
    assert "no voting majority" not in run("status", node).stdout


@pytest.mark.parametrize(
    ("mistake", "newer"),
    [("delete --bucket users --prefix customer/", {"customer/2": "newer"}), ("bucket drop users", {})],
    ids=["deletion", "drop"],
)
def test_deleted_keys_are_loaded_from_a_backup(cluster, mistake, newer):
    node = cluster[0]
    (dump, dumped), (load, loaded) = commands("Keys were deleted")
    dump, _, file = dump.partition(" > ")
    succeed(f"{mistake} --yes", node)
    for key, value in newer.items():
        succeed(f"put --bucket users {key} {value}", node)

    succeed("restore backups --data restored", node)
    with local("--data=restored", f"--port={free_ports(3)}") as copy:
        exported = succeed(f"{dump.replace('127.0.0.1:9400', copy.addresses[0])} --timeout-ms={SETUP_MS}", node)
    Path(file).write_text(exported.stdout)
    result = run(load.replace("10.0.0.1:7400", node.address), node)

    assert exported.stderr.splitlines()[-1:] == dumped
    assert result.returncode == len(newer), result.stderr
    assert result.stdout.splitlines() == (loaded[-1:] if newer else ["1 bucket created, 3 keys written"])
    assert read(node, "users") == VALUES | newer
    assert re.search(r"^users +linearizable", succeed("bucket list", node).stdout, re.MULTILINE)
