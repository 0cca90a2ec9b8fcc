"""In last-write-wins buckets, a record whose last write is dead is reaped with its hidden siblings."""

import pytest
from support.nodes import WALL_MS, LoneNode, get, sent
from support.records import merged, sibling
from support.tombstones import (
    KEY,
    LIMITS,
    PARTITION,
    advance_clocks,
    digest,
    has_copy_and_entry,
    node_round,
    node_with,
    until_next_pass,
)

from zdynamo.core.coordinator.get import LINGER
from zdynamo.core.events import Send, Tick
from zdynamo.core.records.record import EMPTY, Record, encode_record
from zdynamo.protocol.background import (
    BeginRound,
    Reap,
    ReapAsk,
    Reaped,
    ReapHeld,
    RecordsSwapped,
    RoundBegun,
    SwapRecords,
)
from zdynamo.protocol.cluster import Bucket
from zdynamo.protocol.peer import FetchReplica, Inspect, Inspected, ReplicaFetched, StoreReplica

LWW = (Bucket("default", conflict="lww"),)
HIDDEN = sibling(1, actor=8, value=b"hidden")
SHOWN = encode_record(merged(HIDDEN, sibling(1, ahead_ms=1)))
DELETED = encode_record(merged(HIDDEN, sibling(1, ahead_ms=1, tombstone=True)))
EXPIRED = encode_record(merged(HIDDEN, sibling(1, ahead_ms=1, expires_ms=WALL_MS - 10_000)))
BACK = encode_record(merged(HIDDEN, sibling(1, ahead_ms=1, tombstone=True), sibling(1, actor=9, ahead_ms=2)))
ITEM = (KEY, digest(DELETED))
ASK = ReapAsk(7, PARTITION, 1, 0, (ITEM,))
DEAD = pytest.mark.parametrize("dead", [DELETED, EXPIRED], ids=["deleted", "expired"])


def in_round_two(node: LoneNode) -> LoneNode:
    """Participate in a pass up to the leader's removal request."""
    node.receive("b", ASK)
    for number in (1, 2):
        assert node.receive("b", BeginRound(7, PARTITION, 1, number)) == [
            Send("b", RoundBegun(7, PARTITION, number, ""))
        ]
    return node


@DEAD
def test_a_record_whose_last_write_is_dead_is_reaped_entirely(dead: bytes) -> None:
    node = node_with((KEY, dead), buckets=LWW)

    ((_, ask), _) = sent(until_next_pass(node), ReapAsk)
    node.confirm_clock()
    number = ask.request  # type: ignore[attr-defined]
    for message in (
        ReapHeld(number, PARTITION, 0, "", ()), RoundBegun(number, PARTITION, 1, ""),
        RoundBegun(number, PARTITION, 2, ""), Reaped(number, PARTITION, ()),
    ):  # fmt: skip
        before = has_copy_and_entry(node)
        node.receive("b", message)
        node.receive("c", message)

    assert ask == ReapAsk(number, PARTITION, 1, 0, ((KEY, digest(dead)),))
    assert (before, has_copy_and_entry(node)) == ((True, True), (False, False))


def test_a_hidden_sibling_that_arrives_after_the_pass_is_rejected() -> None:
    node = in_round_two(node_with((KEY, DELETED), buckets=LWW))
    node.receive("b", Reap(7, PARTITION, 1, 2, (ITEM,)))

    node.receive("c", StoreReplica(9, 1000, 1, 0, KEY, encode_record(merged(HIDDEN))))

    assert node_round(node) == 2
    assert has_copy_and_entry(node) == (False, False)


@DEAD
def test_an_owner_confirms_a_dead_last_write_only_in_an_lww_bucket(dead: bytes) -> None:
    ask = ReapAsk(7, PARTITION, 1, 0, ((KEY, digest(dead)),))

    nodes = [node_with((KEY, dead), buckets=table) for table in (LWW, ())]
    for node in nodes:
        node.confirm_clock()

    answers = [node.receive("b", ask) for node in nodes]

    assert answers == [
        [Send("b", ReapHeld(7, PARTITION, 0, "", ()))],
        [Send("b", ReapHeld(7, PARTITION, 0, "", (0,)))],
    ]


@pytest.mark.parametrize("since", [BACK, SHOWN], ids=["written after", "shown"])
def test_a_record_whose_last_write_is_a_value_stays(since: bytes) -> None:
    node = node_with((KEY, since), buckets=LWW)

    assert node.receive("b", ReapAsk(7, PARTITION, 1, 0, ((KEY, digest(since)),))) == [
        Send("b", ReapHeld(7, PARTITION, 0, "", (0,)))
    ]
    assert until_next_pass(node) == []


def test_a_record_written_after_its_confirmation_is_kept() -> None:
    node = in_round_two(node_with((KEY, DELETED), buckets=LWW))
    node.receive("c", StoreReplica(9, 1000, 1, 2, KEY, BACK))

    assert node.receive("b", Reap(7, PARTITION, 1, 2, (ITEM,))) == [Send("b", Reaped(7, PARTITION, (0,)))]
    assert node.store.get(KEY)


def test_an_owner_restarted_with_other_bucket_settings_keeps_visible_siblings() -> None:
    """The restart discards the state of the pass."""
    before = in_round_two(node_with((KEY, DELETED), buckets=LWW))
    node = node_with(store=before.store)

    assert node.receive("b", Reap(7, PARTITION, 1, 2, (ITEM,))) == [Send("b", Reaped(7, PARTITION, (0,)))]
    assert node.store.get(KEY)


def test_existing_records_are_indexed_after_a_bucket_becomes_lww() -> None:
    before = node_with((KEY, DELETED))
    assert has_copy_and_entry(before) == (True, False)

    node = node_with(store=before.store, buckets=LWW)

    ((_, ask), _) = sent(until_next_pass(node), ReapAsk)
    assert ask.items == (ITEM,)  # type: ignore[attr-defined]


def test_records_with_a_distant_expiry_are_reindexed_after_a_bucket_becomes_lww() -> None:
    """In a bucket with siblings, a record lives as long as its longest-lived sibling."""
    late = encode_record(
        merged(
            sibling(1, actor=8, value=b"hidden", expires_ms=WALL_MS + 10**11), sibling(1, ahead_ms=1, tombstone=True)
        )
    )
    before = node_with((KEY, late))
    assert has_copy_and_entry(before) == (True, True)

    node = node_with(store=before.store, buckets=LWW)

    ((_, ask), _) = sent(until_next_pass(node), ReapAsk)
    assert ask.items == ((KEY, digest(late)),)  # type: ignore[attr-defined]


@DEAD
def test_anti_entropy_does_not_send_a_dead_record_with_a_hidden_value_to_an_empty_replica(dead: bytes) -> None:
    empty, holds = node_with(buckets=LWW), node_with((KEY, dead), buckets=LWW)

    taken = empty.receive("b", SwapRecords(7, PARTITION, 0, ((KEY, dead),)))
    given = holds.receive("b", SwapRecords(7, PARTITION, 0, ((KEY, b""),)))

    assert taken == given == [Send("b", RecordsSwapped(7, PARTITION, 0, 1, 0, 0, ()))]
    assert has_copy_and_entry(empty) == (False, False)


@DEAD
@pytest.mark.parametrize(("held", "sends"), [(EMPTY, False), (merged(HIDDEN), True)], ids=["nothing", "value"])
def test_read_repair_sends_a_dead_record_only_to_replicas_with_the_hidden_value(
    dead: bytes, held: Record, sends: bool
) -> None:
    node = LoneNode(buckets=LWW, limits=LIMITS)
    node.receive("b", StoreReplica(0, 1000, 1, 0, node.key(b"k"), dead))
    begun = node.submit(get(1, r=3, deadline_ms=5000))
    number = sent(begun, FetchReplica)[0][1].request  # type: ignore[attr-defined]

    node.receive("b", ReplicaFetched(number, True, 0, dead))
    effects = node.receive("c", ReplicaFetched(number, True, 0, encode_record(held) if held.siblings else b""))
    advance_clocks(node, LINGER * LIMITS.replica_timeout_ms)
    effects += node.step(Tick())

    brought = [(to, message.record) for to, message in sent(effects, StoreReplica)]  # type: ignore[attr-defined]
    assert brought == ([("c", dead)] if sends else [])


def test_a_dead_record_with_a_hidden_value_reports_why_it_is_not_reaped() -> None:
    reported = []

    for table, record in ((LWW, DELETED), (LWW, SHOWN), ((), DELETED)):
        node = LoneNode(buckets=table)
        node.receive("b", StoreReplica(0, 1000, 1, 0, node.key(b"k"), record))
        ((_, inspected),) = sent(node.receive("b", Inspect(7, 500, node.key(b"k"))), Inspected)
        reported.append(inspected.state.waits)  # type: ignore[attr-defined]

    assert reported == ["not scanned yet", "", ""]
