"""The summary of each zone, and the warning about a zone with half of the owners."""

import pytest
from msgspec.structs import replace
from support.snapshots import description, snapshot, zoned_snapshot

from zdynamo.admin.zones import ZoneRoundTrip, summarize_zones, zone_warning
from zdynamo.cli.commands.status import show_cluster
from zdynamo.protocol.statistics import RoundTrip


def measuring(node, **round_trips_ms):
    round_trips = tuple(RoundTrip(peer, ms, False) for peer, ms in round_trips_ms.items())
    return replace(description(node), round_trips=round_trips)


def test_a_cluster_without_zones_has_no_summary_and_no_warning():
    seen = snapshot(*map(description, "abc"))

    assert (summarize_zones(seen), zone_warning(seen.topology)) == ([], "")


def test_one_slow_node_does_not_change_the_round_trip_between_zones():
    seen = zoned_snapshot(east="a", west="bcd", south="e")
    seen.descriptions["a"] = measuring("a", b=81, c=900, d=80, e=40, gone=1)

    east, south, _ = summarize_zones(seen)

    assert east.round_trips == [ZoneRoundTrip("south", 40), ZoneRoundTrip("west", 81)]
    assert south.round_trips == []


@pytest.mark.parametrize(
    ("zones", "warning"),
    [
        ({"east": "abc"}, ""),
        (
            {"east": "a", "west": "b", "": "c"},
            "owners without a zone count as a separate zone: set node.zone on c",
        ),
        ({"east": "abc", "west": "def", "south": "g"}, "g owns 16 partitions instead of 7: add nodes to its zone"),
        ({"east": "ab", "west": "cd", "south": "e"}, ""),
        (
            {"east": "ab", "west": "c", "south": "d"},
            "zone east has 2 of 4 owners, so its loss would block membership changes: add 1 node in the other zones",
        ),
        (
            {"east": "a", "west": "bc"},
            "zone west has 2 of 3 owners, so its loss would block membership changes and linearizable buckets: "
            "add 2 nodes in a third zone",
        ),
        (
            {"east": "ab", "west": "cd"},
            "zones east and west each have 2 of 4 owners, so the loss of either would block membership changes and "
            "linearizable buckets: add 1 node in a third zone",
        ),
        ({"": "ab", "east": "c"}, "2 of 3 owners have no zone, and count as a single zone: set node.zone on them"),
    ],
)
def test_the_warning_names_the_zone_with_half_of_the_owners_and_the_remedy(zones, warning):
    assert zone_warning(zoned_snapshot(**zones).topology) == warning


def test_status_groups_nodes_by_zone_and_escapes_zone_names(capsys):
    seen = zoned_snapshot(**{"\x1b[2J": "bd", "west": "ac"}, down="d")
    seen.descriptions["a"] = measuring("a", b=40, c=1)

    show_cluster(seen)

    nodes, zones = capsys.readouterr().out.split("\n\n")
    assert [line.split()[0] for line in nodes.splitlines()] == ["NAME", "b", "d", "a", "c"]
    _, hostile, west, warning = (" ".join(line.split()) for line in zones.splitlines())
    assert hostile.startswith("\\x1b[2J 1 of 2 24 ")
    assert west.endswith(" \\x1b[2J: 40")
    assert warning.startswith("warning: zones \\x1b[2J and west each have 2 of 4 owners")


def test_status_has_a_priority_column_only_if_a_node_has_a_priority(capsys):
    seen = snapshot(description("a"), description("b"))
    a, b = seen.topology.members
    preferring_b = replace(seen.topology, members=(a, replace(b, record=replace(b.record, priority=7))))

    show_cluster(seen)
    show_cluster(seen._replace(topology=preferring_b))

    second_cells = [line.split()[1] for line in capsys.readouterr().out.splitlines()]
    assert second_cells[:6] == ["ADDRESS", "a:client", "b:client", "PRIORITY", "0", "7"]
