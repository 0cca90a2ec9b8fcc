"""The `join`, `leave`, `remove`, `plan` and `safe` commands on real nodes."""

import json
from typing import Any

import pytest
from support.cli import zdynamo
from support.clusters import eventually
from support.ipc_cluster import IpcCluster, ipc_cluster

KEYS = {f"k{number}": number for number in range(50)}
ZONES = {"a": "west", "b": "south", "c": "north", "d": "east", "e": "east"}


def json_output(cluster: IpcCluster, *arguments: str) -> Any:
    done = cluster.run(*arguments, "--json")
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)


def owned(cluster: IpcCluster) -> dict[str, int]:
    """Return each member's partition count, by name."""
    return {member["name"]: member["owns"] for member in json_output(cluster, "members")}


@pytest.mark.slow
def test_leave_returns_after_the_data_is_handed_off() -> None:
    with ipc_cluster(4) as cluster:
        client = cluster.client("a")
        client.put_many(KEYS)

        done = cluster.run("leave", "d")

        assert (done.returncode, done.stdout, done.stderr) == (0, "d has left\n", "")
        assert owned(cluster) == {"a": 16, "b": 16, "c": 16}
        assert {key: client.get(key, r=3).value for key in KEYS} == KEYS


@pytest.mark.slow
def test_leaving_below_n_members_requires_a_flag() -> None:
    with ipc_cluster(3) as cluster:
        refused, done = cluster.run("leave", node="c"), cluster.run("leave", "--fewer-copies", node="c")

        assert (refused.returncode, refused.stderr.count("\n")) == (1, 1)
        assert "--fewer-copies" in refused.stderr
        assert (done.returncode, done.stdout) == (0, "c has left\n")
        assert owned(cluster) == {"a": 16, "b": 16}


@pytest.mark.slow
def test_removing_a_dead_member_restores_its_replicas_elsewhere() -> None:
    with ipc_cluster(4) as cluster:
        client = cluster.client("a")
        client.put_many(KEYS)
        alive = cluster.run("remove", "d", "--yes")
        cluster.kill("d")
        cluster.wait_until_down("d")

        not_asked, done = cluster.run("remove", "d"), cluster.run("remove", "d", "--yes")

        assert (alive.returncode, alive.stdout) == (1, "")
        assert "zdynamo leave d" in alive.stderr
        assert (not_asked.returncode, not_asked.stderr.count("\n")) == (2, 1)
        assert "--yes" in not_asked.stderr
        assert (done.returncode, done.stdout) == (0, "d was removed\n")
        assert owned(cluster) == {"a": 16, "b": 16, "c": 16}
        assert {key: client.get(key, r=3).value for key in KEYS} == KEYS


@pytest.mark.slow
def test_removal_without_a_majority_requires_force_and_warns_first() -> None:
    with ipc_cluster(3) as cluster:
        cluster.client("a").put_many(KEYS)
        for name in "bc":
            cluster.kill(name)
            cluster.wait_until_down(name)

        done = cluster.run("remove", "c", "--yes")

        assert (done.returncode, done.stdout, done.stderr.count("\n")) == (1, "", 1)
        assert "a majority of the owners must be up" in done.stderr
        assert {member["name"]: member["status"] for member in json_output(cluster, "members")}["c"] == "member"

        unconfirmed = cluster.run("remove", "c", "--force")
        first, second = (cluster.run("remove", name, "--force", "--yes") for name in "cb")

        assert (unconfirmed.returncode, first.returncode, second.returncode) == (2, 0, 0)
        assert "lost permanently" in unconfirmed.stderr
        assert "still down: b" in first.stderr
        assert owned(cluster) == {"a": 16}
        cluster.client("a").put("after", 1)


@pytest.mark.slow
def test_join_makes_a_waiting_node_an_owner() -> None:
    with ipc_cluster(3) as cluster:
        cluster.auto_join = False
        cluster.join("d")
        eventually(lambda: "d" in owned(cluster))
        waiting, plan = json_output(cluster, "members")[3], json_output(cluster, "plan", "join", "d")

        done = cluster.run("join", "d")

        assert (waiting["status"], waiting["owns"]) == ("waiting", 0)
        assert (done.returncode, done.stdout) == (0, "d owns 12 partitions\n")
        assert {share["name"]: share["after"] for share in plan["members"]} == owned(cluster)


@pytest.mark.slow
def test_safe_reports_whether_a_node_may_be_stopped() -> None:
    with ipc_cluster(3) as cluster:
        eventually(lambda: cluster.run("safe", "stop", "b").returncode == 0)
        cluster.kill("c")
        cluster.wait_until_down("c")

        done = cluster.run("safe", "stop", "b")

        assert (done.returncode, done.stdout, done.stderr.count("\n")) == (1, "", 1)
        assert "16 partitions" in done.stderr
        assert json_output(cluster, "safe", "remove", "c") == {"safe": True, "dangers": []}
        verdict = cluster.run("safe", "remove", "c").stdout
        assert verdict == "safe to remove c: every partition keeps at least 2 of 3 replicas\n"


@pytest.mark.slow
def test_a_zone_leaves_in_one_rebalance():
    with ipc_cluster(5, zones=ZONES) as cluster:
        client = cluster.client("a")
        client.put_many(KEYS)
        before, plan = client.topology().layout.number, json_output(cluster, "plan", "leave", "--zone", "east")

        refused, done = cluster.run("leave", "c", "--zone", "east"), cluster.run("leave", "--zone", "east")

        assert (refused.returncode, refused.stdout) == (1, "")
        assert "only 2 of 3 replicas would remain" in refused.stderr
        assert (done.returncode, done.stdout, done.stderr) == (0, "d has left\ne has left\n", "")
        assert owned(cluster) == {"a": 16, "b": 16, "c": 16}
        assert {share["name"]: share["after"] for share in plan["members"] if share["after"]} == owned(cluster)
        assert client.topology().layout.number <= before + 5  # Three steps, and one to drop each former owner.
        assert {key: client.get(key, r=3).value for key in KEYS} == KEYS


@pytest.mark.slow
def test_a_zone_is_checked_and_removed_as_a_unit():
    with ipc_cluster(5, zones=ZONES) as cluster:
        client = cluster.client("a")
        client.put_many(KEYS)
        eventually(lambda: cluster.run("safe", "stop", "d", "e").returncode == 0)
        two_zones = cluster.run("safe", "stop", "--zone", "east", "--zone", "west")
        cluster.kill("d")
        cluster.wait_until_down("d")
        half_down = cluster.run("remove", "--zone", "east", "--yes")
        cluster.kill("e")
        cluster.wait_until_down("e")

        verdict, done = cluster.run("safe", "remove", "--zone=east"), cluster.run("remove", "--zone=east", "--yes")

        assert (two_zones.returncode, half_down.returncode) == (1, 1)
        assert "d, e and a are needed by" in two_zones.stderr
        assert "e is up" in half_down.stderr
        assert verdict.stdout == "safe to remove d and e: every partition keeps at least 2 of 3 replicas\n"
        assert (done.returncode, done.stdout) == (0, "d was removed\ne was removed\n")
        assert owned(cluster) == {"a": 16, "b": 16, "c": 16}
        assert {key: client.get(key, r=3).value for key in KEYS} == KEYS


@pytest.mark.slow
def test_an_unknown_or_empty_zone_is_a_usage_error_that_lists_the_zones():
    with ipc_cluster(3, zones={"a": "west", "b": "\x1b[2J"}) as cluster:
        for command in (["safe", "stop"], ["leave"], ["remove"], ["join"], ["plan", "leave"]):
            for zone in ("east", ""):
                done = cluster.run(*command, "--zone", zone)

                assert (done.returncode, done.stderr.count("\n")) == (2, 1)
                assert f"there is no zone {zone!r}: use one of \\x1b[2J, west" in done.stderr

        assert "it selects members, not new nodes" in cluster.run("plan", "join", "2", "--zone", "east").stderr


@pytest.mark.parametrize("command", [["safe", "stop"], ["remove"], ["join"]])
def test_a_command_without_a_node_or_zone_is_a_usage_error(command):
    done = zdynamo(*command)

    assert (done.returncode, done.stderr.count(b"--zone")) == (2, 1)
