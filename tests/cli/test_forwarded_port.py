"""Commands reach node a through a forwarded port, while its advertised address leads nowhere or to another node."""

import json
from pathlib import Path

import pytest
from msgspec.structs import replace
from support.cli import as_text, zdynamo
from support.deadlines import SETUP_MS
from support.ipc_cluster import ipc_cluster
from support.redis_peers import in_event_loop
from support.scripted_node import ScriptedCluster, ScriptedNode

from zdynamo.admin.rpc import check_member, topology_of
from zdynamo.client.api import bulk_delete
from zdynamo.client.io.loop import LoopClient
from zdynamo.errors import Unreachable
from zdynamo.gateway.views import view_at
from zdynamo.protocol.client import NodeDescription, Topology
from zdynamo.protocol.levels import NEWEST_LEVEL, FeatureLevel

DAY_MS = 86_400_000
CAUSE = "members must be reachable at their advertised addresses"
CLUSTER_COMMANDS = ["safe stop b", "bucket list --all", "dump --all", "backup {folder}"]
REPORTS = ["status", "upgrade status", "plan join 1", "bucket recover"]
NODE_COMMANDS = ["compact a", "repair a", "repair a --rebuild", "leave b --fewer-copies"]


def socket_of(address: str) -> Path:
    return Path(address.removeprefix("ipc://"))


@pytest.fixture(scope="module")
def remote():
    with ipc_cluster(2, n=2) as cluster:
        advertised = socket_of(cluster.address("a"))
        cluster.forwarded = f"ipc://{advertised.rename(advertised.with_name('forwarded'))}"
        yield cluster


@pytest.fixture(scope="module")
def local():
    with ipc_cluster(1) as cluster:
        yield cluster


@pytest.fixture(params=["another cluster", "another member"])
def other_node(request, remote, local):
    advertised = socket_of(remote.address("a"))
    advertised.symlink_to(socket_of(local.address("a") if request.param == "another cluster" else remote.address("b")))
    yield
    advertised.unlink()


@pytest.fixture
def run(remote, tmp_path):
    def run(line):
        arguments = line.format(folder=tmp_path).split()
        return as_text(zdynamo(*arguments, f"--timeout-ms={SETUP_MS}", ZDYNAMO_NODES=remote.forwarded))

    return run


def test_status_shows_no_figures_of_another_node(run, remote, other_node):
    a, b = json.loads(run("status --json").stdout)

    assert (a["store"], b["error"]) == (None, None)
    assert a["error"].startswith(f"another node responds at {remote.address('a')}; {CAUSE}")


@pytest.mark.parametrize("line", CLUSTER_COMMANDS + NODE_COMMANDS)
def test_a_command_fails_if_another_node_has_a_members_address(run, other_node, line):
    done = run(line)

    assert done.returncode and CAUSE in done.stderr


@pytest.mark.parametrize("line", CLUSTER_COMMANDS)
def test_a_command_that_cannot_reach_an_advertised_address_says_so(run, line):
    done = run(line)

    assert done.returncode and CAUSE in done.stderr


@pytest.mark.parametrize("line", [*REPORTS, pytest.param("top --keys --once", marks=pytest.mark.slow)])
def test_a_report_says_why_it_lacks_a_member(run, other_node, line):
    done = run(line)

    assert "another node responds at" in done.stdout + done.stderr


def test_a_request_to_one_member_names_the_advertised_address_after_a_timeout(remote):
    topology = topology_of(remote.forwarded, SETUP_MS)
    a = next(member.record for member in topology.members if member.record.name == "a")

    with pytest.raises(Unreachable, match=f"did not respond .*; {CAUSE}"):
        check_member(a, topology.cluster, deadline_ms=1)


@in_event_loop
async def test_a_gateway_does_not_judge_its_readiness_by_another_node(remote, other_node):
    async with LoopClient(remote.forwarded) as client:
        with pytest.raises(Unreachable, match="another node responds"):
            await view_at(client, "", SETUP_MS)


@pytest.mark.parametrize(("cluster_id", "cutoff_days"), [("one", 2), ("other", 1)])
def test_a_bulk_deletion_takes_its_cutoff_only_from_members(monkeypatch, cluster_id, cutoff_days):
    def respond(request):
        response = cluster.answer(request)
        if isinstance(response, NodeDescription):
            return replace(response, cluster=cluster_id, wall_ms=2 * DAY_MS)
        if isinstance(response, Topology):
            return replace(response, wall_ms=DAY_MS, level=FeatureLevel(NEWEST_LEVEL, NEWEST_LEVEL))
        return response

    monkeypatch.setattr(bulk_delete, "CLOCK_WAIT_MS", SETUP_MS)
    cluster = ScriptedCluster()
    cluster.values[b"k"] = None
    with ScriptedNode(cluster, respond) as node:
        zdynamo("delete", "--all", "--yes", f"--timeout-ms={SETUP_MS}", ZDYNAMO_NODES=node.address)

    assert {round(delete.cutoff_ms / DAY_MS) for delete in node.data_requests()} == {cutoff_days}
