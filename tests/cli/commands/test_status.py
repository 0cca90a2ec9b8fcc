"""The details that `zdynamo status NODE` shows."""

import pytest
from msgspec.structs import replace
from support.scripted_members import with_member
from support.snapshots import description, snapshot

from zdynamo.cli.commands.status import _details, show_cluster
from zdynamo.protocol.statistics import HintsHeld, RoundTrip


@pytest.mark.parametrize(
    ("counters", "row"),
    [
        ({}, None),
        ({"scrub.age_s": 5, "scrub.remaining": 0}, "5 s"),
        ({"scrub.age_s": 5, "scrub.remaining": 7, "scrub.blocked": 0}, "5 s (running, 7 partitions left)"),
        ({"scrub.age_s": 5, "scrub.remaining": 7, "scrub.blocked": 1}, "5 s (blocked by damage, 7 partitions left)"),
    ],
)
def test_the_scrub_row_shows_age_and_progress(counters, row):
    cluster = snapshot(description("a", **counters))

    assert dict(_details(cluster.members[0], cluster)).get("scrub age") == row


def test_the_status_of_one_node_has_its_details_and_only_its_notices(scripted):
    held = (HintsHeld("a", 1_200, 2_048, 0), HintsHeld("gone", 1, 17, 0))
    b = description(
        "b", puts_us=(700,) * 3, missed=1, held=held, notices=("slow",), free_bytes=0, throttle__bytes_per_s=2**20
    )
    seen = snapshot(description("a", notices=("hidden",)), replace(b, round_trips=(RoundTrip("a", 4, False),)))

    done = scripted(with_member(with_member(seen, "a", name="first"), "b", zone="east", priority=2)).run("status b")

    assert done.stdout.splitlines() == [
        "b", "address | b:client", "id | b", "state | alive", "zone | east", "priority | 2", "engine | memory",
        "durability | never", "uptime | 10 s", "keys (estimate) | 7", "on disk | 4.0 KiB", "free | 0 B",
        "throttle | 1.0 MiB/s", "put: done | 3", "put: quorum_not_met | 1", "put: ms p50/p99 | 0.7/1.0",
        "round trip to first | 4 ms", "hints for first | 1,200 records, 2.0 KiB, pending for 0 s",
        "hints for gone | 1 record, 17 B, pending for 0 s", "throttle.bytes_per_s | 1048576", "b: slow",
    ]  # fmt: skip


@pytest.mark.parametrize(
    ("line", "code", "first_cells"),
    [
        ("status", 0, ["NAME", "a", "b", "a: slow"]),
        ("status b", 0, ["b", "address", "id", "state"]),
        ("status z", 2, []),
    ],
)
def test_the_argument_selects_the_cluster_or_one_node(scripted, line, code, first_cells):
    done = scripted(snapshot(description("a", notices=("slow",)), "down", down="b")).run(line)

    assert (done.returncode, [each.split(" | ")[0] for each in done.stdout.splitlines()]) == (code, first_cells)


def test_nodes_with_different_security_settings_are_named(capsys) -> None:
    a, b = description("a", security__digest=1), description("b", security__digest=1)

    show_cluster(snapshot(a, b))
    assert "warning" not in capsys.readouterr().out

    show_cluster(snapshot(a, b, description("c", security__digest=0)))
    assert "keys or revoked tokens differ between (a, b) and (c)" in capsys.readouterr().out
