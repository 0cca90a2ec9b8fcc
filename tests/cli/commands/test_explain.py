"""The output of the `explain` command."""

import pytest
from msgspec import to_builtins
from support.nodes import layout_of, member

from zdynamo.admin.explanations import explanation
from zdynamo.cli.commands.explain import show
from zdynamo.core.ring.layout import change_to, with_reads_moved
from zdynamo.protocol.client import Explained, ReplicaState, SiblingState, Topology
from zdynamo.protocol.cluster import Bucket, Constants, Layout, LayoutMember, MemberView

NAMES = {"1": "a", "2": "b", "3": "c"}
AT_REST = layout_of(NAMES, partitions=32)
ACTOR = 0xABCDEF0123456789
OLD, NEW, DEAD = (ACTOR, 0, 1), (ACTOR, 0, 2), (7, 3, 1)
LONG_AGO, FAR_AHEAD = 1_700_000_000_000, 9_000_000_000_000
REQUEST = bytes(16)

old = SiblingState(OLD, LONG_AGO, LONG_AGO + 1, False, "text/plain", 4, REQUEST)
new = SiblingState(NEW, LONG_AGO, FAR_AHEAD, False, "", 5, REQUEST)
dead = SiblingState(DEAD, LONG_AGO, 0, True, "", 0, REQUEST)


def explained(*replicas: ReplicaState) -> Explained:
    rules = Bucket("carts", 2, 2, 0, 1, 60_000, "lww")
    return Explained(REQUEST, 17, tuple(replica.node for replica in replicas), ("4",), rules, replicas)


@pytest.fixture
def differing() -> Explained:
    return explained(
        ReplicaState("1", True, True, 2, 0xFF, (NEW,), (), (new,)),
        ReplicaState("2", True, False, 2, 0xEE, (OLD,), (DEAD,), (old, dead), "c is down"),
        ReplicaState("3", False),
    )


def topology(layout: Layout = AT_REST) -> Topology:
    members = tuple(MemberView(member(id, name=name), "alive", 0.0) for id, name in NAMES.items())
    return Topology(REQUEST, "c", "1", Constants(32, 3, 1, 1), members, layout, 1, 0)


def rendered_lines(
    capsys: pytest.CaptureFixture[str], key: str, shown: Explained, layout: Layout = AT_REST
) -> list[str]:
    show(key, explanation(key.encode(), shown, topology(layout)))
    return [" ".join(line.split()) for line in capsys.readouterr().out.splitlines()]


def test_each_owner_has_a_line_and_unreachable_owners_are_not_marked_as_differing(
    capsys: pytest.CaptureFixture[str], differing: Explained
) -> None:
    lines = rendered_lines(capsys, "cart", differing)

    assert "a settled 2 00000000 3 b abcdef.0.2" in lines
    assert "b recovering 2 00000000 2, 1 a abcdef.0.1 000000.3.1" in lines
    assert "c unreachable - - - - -" in lines


def test_each_sibling_is_shown_as_a_value_expired_or_a_tombstone(
    capsys: pytest.CaptureFixture[str], differing: Explained
) -> None:
    lines = rendered_lines(capsys, "cart", differing)

    written = "2023-11-14 22:13:20.000 UTC"
    assert f"1 000000.3.1 tombstone - - {written} -" in lines
    assert f"2 abcdef.0.1 expired text 4 {written} 2023-11-14 22:13:20.001 UTC" in lines
    assert f"3 abcdef.0.2 value bytes 5 {written} 2255-03-14 16:00:00.000 UTC" in lines


def test_a_dead_record_shows_why_it_is_not_reaped(capsys: pytest.CaptureFixture[str], differing: Explained) -> None:
    assert "b c is down" in rendered_lines(capsys, "cart", differing)


def test_the_partition_and_bucket_settings_come_first(capsys: pytest.CaptureFixture[str], differing: Explained) -> None:
    assert rendered_lines(capsys, "cart", differing)[:4] == [
        "key cart, in partition 17",
        "bucket carts: r=2 w=2 pw=1, values expire after 60000 ms, conflict lww",
        "owners a, b, c",
        "fallbacks 4",
    ]


def test_a_moving_key_shows_incoming_and_outgoing_owners(
    capsys: pytest.CaptureFixture[str], differing: Explained
) -> None:
    constants = Constants(32, 2, 1, 1)
    taking = change_to([LayoutMember(id, "", 1) for id in "13"], layout_of("12", 32, 2), constants)

    assert rendered_lines(capsys, "cart", differing, taking)[3] == "change c becomes an owner, b stops being an owner"
    assert (
        rendered_lines(capsys, "cart", differing, with_reads_moved(taking))[3]
        == "change c becomes an owner, b stops being an owner"
    )


def test_json_output_has_the_same_content_with_exact_dots(differing: Explained) -> None:
    shown = to_builtins(explanation(b"cart", differing, topology()))

    a, b, c = shown["replicas"]
    assert [replica["differs_from"] for replica in (a, b, c)] == [["b"], ["a"], []]
    assert (a["clock"], b["cloud"]) == (["abcdef0123456789.0.2"], ["0000000000000007.3.1"])
    assert (a["digest"], c["digest"]) == ("00000000000000ff", None)
    assert (b["waits"], c["state"]) == ("c is down", "unreachable")
    assert [sibling["dot"] for sibling in shown["siblings"]] == b["siblings"][::-1] + a["siblings"]
    assert shown["fallbacks"] == [{"id": "4", "name": "4"}]


def test_an_out_of_range_timestamp_is_shown_as_a_number(capsys: pytest.CaptureFixture[str]) -> None:
    strange = SiblingState(NEW, 2**60, 0, False, "x/y", 1, REQUEST)

    lines = rendered_lines(capsys, "k", explained(ReplicaState("1", True, True, 0, 1, (NEW,), (), (strange,))))

    assert f"1 abcdef.0.2 value x/y 1 {2**60} ms -" in lines


def test_a_held_key_is_shown_with_what_it_waits_for(capsys) -> None:
    held = explained(ReplicaState("1", True, held="for 7 ms, waiting for its record"), ReplicaState("2", True))

    show("k", explanation(b"k", held, topology()))

    assert capsys.readouterr().out.splitlines()[-3:] == [
        "a transaction holds the key, so other calls wait",
        "NODE  HELD",
        "a     for 7 ms, waiting for its record",
    ]
