"""The JSON documents for the dashboard and scripts, computed from two snapshots."""

from msgspec.structs import replace
from support.snapshots import description, snapshot

from zdynamo.admin.documents import agreement, cluster_document, layout_document
from zdynamo.admin.snapshot import keep_descriptions
from zdynamo.protocol.cluster import Layout, LayoutMember
from zdynamo.protocol.statistics import Digests, HintsHeld


def test_a_node_has_a_load_after_two_snapshots() -> None:
    before = snapshot(description("a", uptime_ms=1_000), "silent", "down", down="c")
    after = snapshot(
        description("a", uptime_ms=2_000, puts_us=(700,) * 40, busy_us=250_000, transfers__records=3),
        description("b", uptime_ms=2_000, held=(HintsHeld("c", 5, 100, 900),), compare__known=2, trees__built=7),
        "down",
        down="c",
    )

    a, b, c = cluster_document(before, after, 5)["nodes"]

    assert a["load"]["requests_per_s"] == {
        "put": 40,
        **dict.fromkeys(("get", "delete", "touch", "mutate", "modify", "transact"), 0),
        **dict.fromkeys(("list", "survey", "range", "other"), 0),
    }
    assert a["load"]["repaired_per_s"] == {"read_repair": 0.0, "anti_entropy": 0.0, "transfer": 3.0, "handoff": 0.0}
    assert (b["load"], b["hints"]) == (None, [{"target": "c", "count": 5, "bytes": 100, "held_ms": 900}])
    assert b["counters"] == {"compare.known": 2}
    assert b["store"] == {"keys": 7, "disk_bytes": 4096, "free_bytes": -1}
    assert (c["state"], c["error"], c["load"], a["error"]) == ("down", "down", None, None)
    assert a.keys() == b.keys() == c.keys()


def test_the_cluster_load_sums_rates_and_combines_percentiles() -> None:
    before = snapshot(description("a", uptime_ms=1_000), description("b", uptime_ms=1_000))
    after = snapshot(
        description("a", uptime_ms=2_000, puts_us=(700,) * 99, repairs__sent=1),
        description("b", uptime_ms=3_000, puts_us=(90_000,) * 4, repairs__sent=4),
    )

    shown = cluster_document(before, after, 5)

    assert (shown["at_ms"], shown["quorum"]) == (5, 2)
    assert shown["total"]["requests_per_s"]["put"] == 101.0
    assert shown["total"]["repaired_per_s"]["read_repair"] == 3.0
    assert 0.5 <= shown["total"]["latency_ms"]["put"]["p50"] <= 1.0
    assert 64.0 <= shown["total"]["latency_ms"]["put"]["p99"] <= 125.0


def test_the_first_snapshot_has_no_rates() -> None:
    shown = cluster_document(None, snapshot(description("a", puts_us=(700,))), 5)

    assert (shown["total"], shown["nodes"][0]["load"]) == (None, None)


def test_a_restarted_node_has_no_rates_until_the_next_snapshot() -> None:
    before, after = snapshot(description("a", uptime_ms=9_000)), snapshot(description("a", uptime_ms=100))

    assert cluster_document(before, after, 5)["nodes"][0]["load"] is None


def test_rates_span_a_missed_snapshot() -> None:
    first = snapshot(description("a", uptime_ms=1_000))
    known = keep_descriptions(keep_descriptions(None, first), snapshot("silent"))

    shown = cluster_document(known, snapshot(description("a", uptime_ms=3_000, puts_us=(700,) * 10)), 5)

    assert shown["nodes"][0]["load"]["requests_per_s"]["put"] == 5.0


def test_owners_are_indexes_into_the_id_list() -> None:
    topology = snapshot(description("a")).topology
    layout = Layout(3, 0, "rest", tuple(LayoutMember(id, "", 1) for id in "xy"), ((1, 0), (0, 1), (0,)))

    shown = layout_document(replace(topology, layout=layout))

    assert (shown["layout"], shown["ids"], shown["owners"]) == (3, ["x", "y"], ((1, 0), (0, 1), (0,)))


def test_nodes_agree_when_all_that_answer_have_the_same_digests() -> None:
    one, other = description("a"), description("b")
    differing = replace(one, statistics=replace(one.statistics, digests=Digests(1, 2, 4)))

    assert agreement(snapshot(one, other, "down")) == {"members": True, "layout": True, "buckets": True}
    assert agreement(snapshot(differing, other)) == {"members": True, "layout": True, "buckets": False}
