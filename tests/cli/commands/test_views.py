"""The output of `zdynamo members` and `zdynamo ring`, for a topology in which every field has a distinct value."""

import json

import pytest
from msgspec.structs import replace
from support.cli import as_text, zdynamo
from support.nodes import member
from support.scripted_node import ScriptedCluster, ScriptedNode

from zdynamo.protocol.client import Topology
from zdynamo.protocol.cluster import Addresses, Constants, Layout, MemberView
from zdynamo.protocol.levels import NEWEST

A, B, C = range(3)
IDS = [letter * 16 for letter in "abc"]
PLACES = ((A, B), (A, B), (A, B), (B, A), (B, C))
TO_C = ((C, B),)


def run(*arguments, **changes):
    """Return the output of a command, and the address of the node. `changes` are fields of the layout."""
    with ScriptedNode(ScriptedCluster()) as node:
        common = {"addresses": Addresses(node.address, "", "", "")}
        members = (
            MemberView(member(IDS[A], name="one", zone="east", weight=7, priority=9, **common), "alive", 0.25),
            MemberView(member(IDS[B], name="two", zone="west", weight=6, **common), "alive", 1.5),
            MemberView(member(IDS[C], name="zero", status="leaving", weight=8, **common), "down", 99.0),
        )
        layout = Layout(11, 0, "rest", tuple(each.record.in_layout for each in members), PLACES)
        topology = Topology(b"", "c", IDS[A], Constants(5, 3, 1, 1), members, replace(layout, **changes), 1, 0)
        node.script = lambda request: replace(topology, request=request.request, level=NEWEST)
        done = as_text(zdynamo(*arguments, ZDYNAMO_NODES=node.address))
    assert done.returncode == 0, done.stderr
    return done.stdout.replace(node.address, "ADDRESS")


def words(output):
    return [" ".join(line.split()) for line in output.splitlines()]


def test_members_shows_each_field() -> None:
    table, documents = run("members"), json.loads(run("members", "--json"))

    assert words(table) == [
        "NAME ADDRESS STATE STATUS PHI ZONE OWNS ID",
        f"one ADDRESS alive member 0.2 east 4 {IDS[A]}",
        f"two ADDRESS alive member 1.5 west 5 {IDS[B]}",
        f"zero ADDRESS down leaving - - 1 {IDS[C]}",
    ]
    assert documents[A] == {
        "name": "one", "id": IDS[A], "address": "ADDRESS", "state": "alive", "status": "member", "phi": 0.25,
        "zone": "east", "owns": 4,
    }  # fmt: skip


def test_ring_shows_each_field() -> None:
    moving = {"step": "taking", "others": TO_C * 2 + ((),) * 3}

    table, document = run("ring", **moving), json.loads(run("ring", "--json", **moving))

    assert words(table) == [
        "layout 11: 5 partitions, 2 of 3 replicas each",
        "NAME ADDRESS ZONE WEIGHT PRIORITY OWNS WILL OWN FIRST OF SHARE",
        "one ADDRESS east 7 9 4 2 3 40.0%",
        "two ADDRESS west 6 0 5 5 2 50.0%",
        "zero ADDRESS - 8 0 1 3 0 10.0%",
    ]
    assert document.pop("members")[A] == {
        "name": "one", "id": IDS[A], "address": "ADDRESS", "state": "alive", "zone": "east", "weight": 7,
        "priority": 9, "owns": 4, "will_own": 2, "first_of": 3, "share": 0.4,
    }  # fmt: skip
    assert document == {"layout": 11, "partitions": 5, "n": 3, "owners": [[IDS[x], IDS[y]] for x, y in PLACES]}


@pytest.mark.parametrize(
    ("changes", "will_own"),
    [
        ({}, [4, 5, 1]),
        ({"step": "leaving", "others": TO_C + ((),) * 4}, [4, 5, 1]),
        ({"step": "taking", "others": TO_C + ((),) * 4, "deferred": ((),) * 4 + ((A, C),)}, [4, 4, 2]),
        ({"deferred": TO_C * 2 + ((),) * 3}, [2, 5, 3]),
    ],
    ids=["at rest", "reads have moved", "first stage", "between stages"],
)
def test_will_own_is_the_count_after_all_stages_of_a_rebalance(changes, will_own) -> None:
    members = json.loads(run("ring", "--json", **changes))["members"]

    assert [each["will_own"] for each in members] == will_own
    assert ("WILL OWN" in run("ring", **changes)) == bool(changes)
