"""The `repair` command: target selection and progress."""

import json

import pytest
import typer
from support.ipc_cluster import ipc_cluster
from support.nodes import PARTITIONS, LoneNode, request_id, responses, view

from zdynamo.cli.commands.repair import ALL, NodeRepair, progress_of, targets
from zdynamo.errors import Refused
from zdynamo.protocol.client import DescribeCluster, RepairProgress, Topology
from zdynamo.protocol.internal import View


def topology(seen: View | None = None) -> Topology:
    (answer,) = responses(LoneNode(seen).submit(DescribeCluster(request_id(1), "")))
    assert isinstance(answer, Topology)
    return answer


def selected(target: str, seen: View | None = None) -> tuple[list[str], int]:
    members, partition = targets(target, topology(seen))
    return [member.record.name for member in members], partition


def test_without_a_target_every_owner_is_selected() -> None:
    assert selected("") == (["a", "b", "c"], ALL)
    assert selected("", view(others="bcd")) == (["a", "b", "c"], ALL)


@pytest.mark.parametrize("target", ["b", "b:client"])
def test_a_node_is_selected_by_name_or_address(target: str) -> None:
    assert selected(target) == (["b"], ALL)


def test_a_number_selects_the_owners_of_that_partition() -> None:
    assert selected("3", view(n=2)) == (sorted(topology(view(n=2)).owners[3]), 3)


def test_a_numeric_node_name_takes_precedence_over_a_partition() -> None:
    assert selected("3", view(others="bc3", layout="abc3")) == (["3"], ALL)


@pytest.mark.parametrize("target", ["nobody", str(PARTITIONS), "-1", "3.5"])
def test_an_unknown_target_is_a_usage_error(target: str) -> None:
    with pytest.raises(typer.BadParameter):
        selected(target)


def test_a_down_node_cannot_be_the_target() -> None:
    with pytest.raises(Refused, match="b is down: start it"):
        selected("b", view(down="b"))


def test_compared_and_failed_partitions_count_as_finished() -> None:
    members = topology().members
    progress = RepairProgress(request_id(1), 1, False, 10, 4, 1, 0, 0, (("c is down", 3),))
    waiting = RepairProgress(request_id(2), 1, False, 10, 0, 0, 0, 0, (), "the trees")

    sums = progress_of(
        [NodeRepair(members[0], progress), NodeRepair(members[1], waiting), NodeRepair(members[2], error="down")]
    )

    assert sums == (20, 7, "b: the trees")


@pytest.mark.slow
def test_a_rebuild_precedes_the_comparison_and_reports_a_node_that_is_down():
    with ipc_cluster(2) as cluster:
        cluster.client().put("k", "v", w=2)
        rebuilt = cluster.run("repair", "--rebuild", "--json")
        cluster.kill("b")
        cluster.wait_until_down("b")
        partly = cluster.run("repair", "--rebuild", "--json")

    assert (rebuilt.returncode, partly.returncode) == (0, 1)
    assert all(node["compared"] == node["total"] > 0 for node in json.loads(rebuilt.stdout))
    assert [node["error"] for node in json.loads(partly.stdout)] == [None, "down"]
