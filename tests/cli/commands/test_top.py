"""The output of `zdynamo top` and `zdynamo status`."""

import json
import time

import pytest
from msgspec.structs import replace
from support.snapshots import description, snapshot

from zdynamo.admin.snapshot import ClusterSnapshot, snapshot_of
from zdynamo.cli.commands import status, top
from zdynamo.cli.console import short_bytes, short_count, short_duration, short_latency
from zdynamo.protocol.client import NodeDescription
from zdynamo.protocol.identity import FORWARDING_HINT
from zdynamo.protocol.statistics import HintsHeld, RoundTrip

HELD = (HintsHeld("c", 12_345, 2**20, 90_000),)


def cells(line: str) -> list[str]:
    return line.split()


def test_the_table_has_a_line_per_node_and_a_total() -> None:
    before = snapshot(description("a", uptime_ms=1_000), description("b", uptime_ms=1_000), "down", down="c")
    after = snapshot(
        description("a", uptime_ms=2_000, puts_us=(700,) * 40, busy_us=250_000, held=HELD, notices=("c is down",)),
        description("b", uptime_ms=2_000, gets_us=(3_000,) * 60, repairs__sent=7),
        "down",
        down="c",
    )

    headline, header, a, b, c, total, *reported = top.lines(before, after, 80)

    assert headline == "cluster c  2 of 3 alive  layout 1  the 2 that respond agree"
    assert cells(header) == [
        "NODE",
        "STATE",
        "BUSY",
        "PUT/S",
        "PUT",
        "MS",
        "GET/S",
        "GET",
        "MS",
        "FAIL/S",
        "HINTS",
        "REPAIR/S",
    ]
    assert cells(a) == ["a", "alive", "25%", "40", "0.8/1.0", "0", "-", "0", "12.3k", "0"]
    assert cells(b) == ["b", "alive", "0%", "0", "-", "60", "2.5/3.0", "0", "0", "7"]
    assert cells(c) == ["c", "down", *"--------"]
    assert cells(total) == ["all", "12%", "40", "0.8/1.0", "60", "2.5/3.0", "0", "12.3k", "7"]
    assert reported == ["a: c is down"]


def test_the_headline_reports_agreement_only_among_nodes_that_respond() -> None:
    everyone = snapshot(description("a"), description("b"), description("c"))
    alone = snapshot(description("a"), "timed out", "timed out")

    assert top.headline(everyone).endswith("3 of 3 alive  layout 1  all agree")
    assert top.headline(alone).endswith("3 of 3 alive  layout 1")


def test_updates_of_counters_sets_and_maps_count_as_puts() -> None:
    after = snapshot(description("a", uptime_ms=2_000, modifies_us=(700,) * 40))

    _, _, a, *_ = top.lines(snapshot(description("a", uptime_ms=1_000)), after, 80)

    assert cells(a)[3:5] == ["40", "0.8/1.0"]


def test_the_table_always_fits_80_columns() -> None:
    much = {"uptime_ms": 1_000, "puts_us": (300_000, 9_999_999) * 20, "gets_us": (300_000, 9_999_999) * 20}
    before = snapshot(description("a", uptime_ms=0))
    long = description("a", busy_us=999_999, held=(HintsHeld("c", 123_456_789, 1, 0),), repairs__sent=9_999, **much)  # type: ignore[arg-type]

    shown = top.lines(before, snapshot(long, "no answer"), 80)

    assert max(len(line) for line in shown[1:4]) <= 80


def named(names: list[str], *reported: NodeDescription) -> ClusterSnapshot:
    topology = snapshot(*reported).topology
    renamed = [
        replace(member, record=replace(member.record, name=name))
        for name, member in zip(names, topology.members, strict=True)
    ]
    return snapshot_of(replace(topology, members=tuple(renamed)), reported)


ADDRESSES = ["node-1.rack-7.example:7400", "node-1.rack-7.example:7410", "node-2.rack-7.example:7400"]


def test_names_are_not_truncated_when_they_fit() -> None:
    after = named(ADDRESSES, description("a"), description("b"), description("c"))

    assert [line.split()[0] for line in top.lines(None, after, 120)[2:5]] == ADDRESSES


def test_truncated_names_stay_distinct() -> None:
    addresses = ["127.0.0.1:7400", "127.0.0.1:7410", "127.0.0.2:7400"]
    after = named(addresses, description("a"), description("b"), description("c"))

    shown = top.lines(None, after, 80)

    assert max(map(len, shown[1:5])) <= 80
    assert len({line.split()[0] for line in shown[2:5]}) == 3


def test_a_notice_of_several_nodes_is_shown_once() -> None:
    seen = snapshot(*(description(name, notices=("c is down",)) for name in "ab"))

    assert seen.notices(seen.members) == ["c is down (reported by a, b)"]


def test_a_short_terminal_shows_some_notices_and_their_count() -> None:
    from rich.console import Console

    noted = snapshot(description("a", notices=tuple(f"notice {number}" for number in range(20))))
    console = Console(width=80, height=12, no_color=True)

    with console.capture() as capture:
        console.print(top.render_screen(None, noted, 80, 12))

    shown = [line.rstrip() for line in capture.get().splitlines()]
    assert len(shown) <= 12
    assert shown[-1] == "and 15 more: see zdynamo status"


def test_an_unresponsive_node_has_the_same_json_fields() -> None:
    shown = snapshot(description("a"), "down", down="b")

    a, b = (status.document(member, shown) for member in shown.members)

    assert b.keys() == a.keys()
    assert (b["error"], b["store"], a["error"]) == ("down", None, None)


def test_the_error_of_an_unresponsive_member_is_shown_unless_it_is_down() -> None:
    shown = snapshot(description("a"), "silent", "down", down="c")

    assert shown.notices(shown.members) == ["b: silent", FORWARDING_HINT]


def test_status_has_a_row_for_each_node() -> None:
    shown = snapshot(
        description("a", puts_us=(700,) * 3, gets_us=(3_000,), missed=1, held=HELD, free_bytes=2**30, compare__known=2),
        "silent",
    )

    rows = [status.row(member, shown) for member in shown.members]

    sizes = "7", "4.0 KiB", "1.0 GiB"
    assert rows == [
        ("a", "a:client", "alive", "10 s", "5", "1", "0.7/1.0", "2.5/3.0", "-", "12.3k", 2, 0, *sizes),
        ("b", "b:client", "alive", *"-" * 12),
    ]
    assert len(rows[0]) == len(rows[1]) == len(status.COLUMNS)


def test_status_shows_the_round_trip_from_the_nearest_peer() -> None:
    shown = snapshot(
        replace(description("a"), round_trips=(RoundTrip("b", 1, False),)),
        replace(description("b"), round_trips=(RoundTrip("a", 200, True),)),
    )

    column = status.COLUMNS.index("RTT MS")

    assert [status.row(member, shown)[column] for member in shown.members] == [200, 1]
    assert status.document(shown.members[1], shown)["round_trips"] == [{"peer": "a", "ms": 200, "is_slow": True}]


def test_numbers_are_short() -> None:
    counts = (0, 0.25, 9.96, 17, 9_999, 12_345, 999_949, 4_500_000)

    assert [short_count(count) for count in counts] == ["0", "0.2", "10.0", "17", "9,999", "12.3k", "999.9k", "4.5M"]
    assert [short_bytes(size) for size in (17, 4096, 3 * 2**29)] == ["17 B", "4.0 KiB", "1.5 GiB"]
    assert [short_latency(*took) for took in ((1.23, 15.4), (None, None))] == ["1.2/15", "-"]
    spans = (17_000, 185_000, 9_600_000, 1_047_600_000)
    assert [short_duration(ms) for ms in spans] == ["17 s", "3 min 5 s", "2 h 40 min", "12 d 3 h"]


@pytest.mark.parametrize("flags", ["", "--json"])
def test_each_report_has_the_rates_of_the_latest_interval(scripted, monkeypatch, flags):
    cluster = scripted(snapshot(description("a", uptime_ms=1_000)))
    later = [description("a", uptime_ms=ms, puts_us=(700,) * puts) for ms, puts in ((2_000, 40), (3_000, 50))]
    sleep = time.sleep

    def pass_interval(seconds):
        if seconds != 7:
            return sleep(seconds)
        if not later:
            raise KeyboardInterrupt
        cluster.snapshot = snapshot(later.pop(0))
        return None

    monkeypatch.setattr(time, "sleep", pass_interval)

    done = cluster.run(f"top --interval 7 {flags}")

    lines = done.stdout.splitlines()
    if flags:
        rates = [json.loads(line)["nodes"][0]["load"]["requests_per_s"]["put"] for line in lines]
    else:
        rates = [int(line.split(" | ")[3]) for line in lines if line.startswith("a |")]
    assert (done.returncode, rates) == (0, [40, 10])


def test_once_prints_one_report(scripted):
    done = scripted(snapshot(description("a"))).run("top --once")

    assert (done.returncode, done.stdout.count("1 of 1 alive")) == (0, 1)
