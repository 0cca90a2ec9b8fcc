"""Round trips measured by pings: their effect on timeouts and on the choice of replicas, and slow peers."""

from msgspec.structs import replace
from support.nodes import LoneNode, get, put, sent, view

from zdynamo.core.events import Tick, ViewChanged
from zdynamo.core.settings import NodeLimits
from zdynamo.protocol.peer import FetchReplica, Forward, Ping, StoreHint
from zdynamo.protocol.statistics import RoundTrip

QUORUM_FIRST = NodeLimits(full_reads_per_s=0)


def wait(node, ms):
    node.monotonic_ms += ms
    node.wall_ms += ms
    return node.step(Tick())


def pong(node, peer, round_trip_ms):
    """Let a ping take this long, and return the pings that the node sends in response."""
    wait(node, round_trip_ms)
    effects = node.receive_clock(peer, node.wall_ms - round_trip_ms // 2, round_trip_ms=round_trip_ms)
    return [to for to, _ in sent(effects, Ping)]


def measure(node, **round_trips_ms):
    for peer, round_trip_ms in round_trips_ms.items():
        for _ in range(3):
            pong(node, peer, round_trip_ms)
    return node


def in_zones(**zones):
    seen = view()
    members = tuple(replace(each, record=replace(each.record, zone=zones[each.record.id])) for each in seen.members)
    return replace(seen, me=members[0].record, members=members)


def recipients(effects, kind):
    return [to for to, _ in sent(effects, kind)]


def test_a_slow_ping_is_repeated_until_it_is_confirmed():
    node = measure(LoneNode(), b=1, c=1)

    assert [pong(node, "c", 200) for _ in range(3)] == [["c"], ["c"], []]
    assert node.describe().round_trips == (RoundTrip("b", 1, False), RoundTrip("c", 200, True))


def test_one_fast_ping_ends_the_slowness():
    node = measure(LoneNode(), b=1, c=200)
    before = node.describe().notices

    pong(node, "c", 1)

    assert [notice.partition(" (check")[0] for notice in before] == ["slow: c (200 ms)"]
    assert node.describe().notices == ()


def test_the_pings_that_waited_through_one_pause_count_once():
    node = measure(LoneNode(), b=1, c=1)
    wait(node, 5_000)

    for round_trip_ms in (5_000, 4_000, 3_000):
        node.receive_clock("c", node.wall_ms, round_trip_ms=round_trip_ms)

    assert node.describe().round_trips[1] == RoundTrip("c", 1, False)


def test_a_node_that_finds_all_peers_slow_blames_itself():
    (notice,) = measure(LoneNode(), b=200, c=200).describe().notices

    assert notice.startswith("all peers respond slowly: b (200 ms), c (200 ms) (check this node")


def test_a_peer_in_a_distant_zone_is_slow_only_above_its_usual_round_trip():
    node = measure(LoneNode(in_zones(a="east", b="east", c="west")), b=1, c=150)
    usual = node.describe().round_trips[1]

    measure(node, c=350)

    assert (usual.is_slow, node.describe().round_trips[1].is_slow) == (False, True)


def test_a_peer_that_is_down_or_removed_has_no_round_trip():
    node = measure(LoneNode(view(others="bcd")), b=1, c=200, d=200)

    node.step(ViewChanged(view(number=2, down="c")))

    assert node.describe().round_trips == (RoundTrip("b", 1, False),)


def test_a_read_asks_the_nearest_owner_first_and_waits_for_its_round_trip():
    node = measure(LoneNode(limits=QUORUM_FIRST), b=150, c=40)

    first = [recipients(node.submit(get(number)) + wait(node, 1), FetchReplica) for number in range(2)]
    early, late = wait(node, 50), wait(node, 30)

    assert first == [["c"], ["c"]]
    assert (recipients(early, FetchReplica), recipients(late, FetchReplica)) == ([], ["b", "b"])


def test_reads_rotate_among_owners_that_are_about_equally_near():
    node = measure(LoneNode(limits=QUORUM_FIRST), b=44, c=40)

    first = [recipients(node.submit(get(number)) + wait(node, 1), FetchReplica) for number in range(2)]

    assert sorted(first) == [["b"], ["c"]]


def test_a_distant_owner_is_replaced_only_after_the_timeout_plus_its_round_trip():
    node = measure(LoneNode(view(others="bcd", layout="abcd")), b=150, c=150, d=1)
    key = next(
        key for key in (b"%d" % n for n in range(99)) if "d" not in node.node.placement.readers_of(node.key(key))
    )

    node.submit(put(key=key))

    assert (recipients(wait(node, 240), StoreHint), recipients(wait(node, 30), StoreHint)) == ([], ["d"])


def test_a_write_is_forwarded_to_the_nearest_owner_and_waits_for_its_quorum():
    node = measure(LoneNode(view(others="bcd", layout="bcd")), b=150, c=40, d=80)

    first = node.submit(put(deadline_ms=5_000))
    early, late = wait(node, 740), wait(node, 30)

    assert [recipients(each, Forward) for each in (first, early, late)] == [["c"], [], ["d"]]


def test_the_copying_window_follows_the_distance_and_grows_little_under_load():
    node = measure(measure(LoneNode(), b=2, c=40), b=60)

    assert [node.node._peer_timeouts.round_trips.window([peer]) for peer in "bc"] == [3, 9]
