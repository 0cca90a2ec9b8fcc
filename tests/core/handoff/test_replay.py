"""Hint replay: windows, deletion of delivered hints, and retries (paper 4.6)."""

import pytest
from msgspec.structs import replace
from support.fallbacks import RECORD, NodeOfFive, replayed_hints, request_number
from support.nodes import LoneNode, layout_owned_by, put, sent, view
from support.records import record

from zdynamo.core.background.timing import RETRY_MS, SCAN_PAUSE_MS, TIMEOUT_MS
from zdynamo.core.events import Effect, LogEvent, PeerUnreachable, Tick, ViewChanged
from zdynamo.core.handoff.replay import SCAN_MAX, WINDOW, WINDOW_BYTES
from zdynamo.core.recovery_causes import RecoveryCause
from zdynamo.core.replica.hints import HintBacklog
from zdynamo.core.replica.replica import BIRTH_BYTES
from zdynamo.core.settings import NodeLimits
from zdynamo.protocol.cluster import MemberState
from zdynamo.protocol.keyspace import partition_of_storage_key
from zdynamo.protocol.peer import ReplayHint, ReplicaRefused, ReplicaStored, StoreHint, StoreReplica
from zdynamo.simulation.disk import SimulatedStore

PAUSE_MS = 200  # Longer than the throttle's delay for one window.


def fallback_with_hints(count: int = 1, *, record: bytes = RECORD, owning: bool = False) -> NodeOfFive:
    """Return a fallback with this many hints for the first owner, which is alive."""
    node = NodeOfFive(owning=owning)
    for key in [node.key, *node.more_keys(count - 1)]:
        node.store_hint(node.others[0], key=key, record=record)
    return node


def acknowledge(node: NodeOfFive, over: list[ReplayHint]) -> list[Effect]:
    """Acknowledge these hints from the target."""
    return node.receive(node.others[0], *(ReplicaStored(message.request) for message in over))


def sent_again(node: NodeOfFive) -> list[ReplayHint]:
    """Wait for the next sweep, and return the hints that it replays."""
    return next(filter(None, (replayed_hints(node.advance(RETRY_MS)) for _ in range(2))), [])


def test_a_hinted_record_is_sent_unchanged_to_its_owner() -> None:
    node = fallback_with_hints()

    effects = node.advance(0)

    ((to, message),) = sent(effects, ReplayHint)
    assert (to, message) == (
        node.others[0],
        ReplayHint(message.request, RETRY_MS, 0, node.key, RECORD),  # type: ignore[attr-defined, union-attr]
    )


def test_a_fallback_deletes_a_delivered_record() -> None:
    node = fallback_with_hints()

    effects = acknowledge(node, replayed_hints(node.advance(0)))

    assert effects == [LogEvent("hints.replayed", {"member": node.others[0]})]
    assert (node.hint_backlog, node.store.get(node.key)) == ({}, None)
    assert node.next_due_ms is None or node.advance(RETRY_MS) == []


@pytest.mark.parametrize("timer_fires", [True, False])
def test_a_new_backlog_does_not_inherit_the_age_of_a_delivered_one(timer_fires: bool) -> None:
    node = fallback_with_hints()
    replayed = replayed_hints(node.advance(0))
    node.advance(PAUSE_MS)
    acknowledge(node, replayed)
    if timer_fires:
        node.advance(RETRY_MS)

    node.store_hint(node.others[0])

    assert [backlog.held_ms for backlog in node.describe().hints] == [0]


def test_a_record_is_kept_until_its_last_target_has_it() -> None:
    node = NodeOfFive(owning=False)
    first, second = node.others[:2]
    node.store_hint(first, second)
    over = dict(sent(node.advance(0), ReplayHint))

    node.receive(first, ReplicaStored(over[first].request))  # type: ignore[attr-defined]
    between = node.store.get(node.key)
    node.receive(second, ReplicaStored(over[second].request))  # type: ignore[attr-defined]

    assert between == bytes(BIRTH_BYTES) + RECORD
    assert (node.hint_backlog, node.store.get(node.key)) == ({}, None)


def test_an_owner_keeps_its_own_copy() -> None:
    node = LoneNode(view(down="c"))
    begun = node.submit(put(1, b"k"))
    node.receive("b", ReplicaStored(request_number(begun)))
    node.step(ViewChanged(view(number=2)))
    (over,) = replayed_hints(node.step(Tick()))

    node.receive("c", ReplicaStored(over.request))

    assert node.node.replica.hints.backlogs == {}
    assert node.store.get(node.key(b"k")) is not None


def test_one_window_is_in_flight_at_a_time_in_key_order() -> None:
    node = fallback_with_hints(WINDOW + 10)
    keys = sorted([node.key, *node.more_keys(WINDOW + 9)])

    first = replayed_hints(node.advance(0))
    none = replayed_hints(node.advance(PAUSE_MS))
    acknowledge(node, first[:3])
    next_ = replayed_hints(node.advance(PAUSE_MS))

    assert [message.key for message in first] == keys[:WINDOW]
    assert none == []
    assert [message.key for message in next_] == keys[WINDOW : WINDOW + 3]


def test_the_next_window_waits_for_the_throttle() -> None:
    node = fallback_with_hints(5, record=record(bytes(WINDOW_BYTES // 2)))

    first = replayed_hints(node.advance(0))
    acknowledge(node, first)
    at_once, later = replayed_hints(node.advance(1)), replayed_hints(node.advance(PAUSE_MS))

    assert (len(first), at_once, len(later)) == (2, [], 2)


def test_bytes_in_flight_are_bounded() -> None:
    large = record(bytes(WINDOW_BYTES // 2))
    node = fallback_with_hints(5, record=large)

    first = replayed_hints(node.advance(0))
    acknowledge(node, first)
    next_ = replayed_hints(node.advance(PAUSE_MS))

    assert (len(first), len(next_)) == (2, 2)


def test_all_hints_drain() -> None:
    node = fallback_with_hints(3 * WINDOW)

    for _ in range(10):
        acknowledge(node, replayed_hints(node.advance(PAUSE_MS)))

    assert node.hint_backlog == {}
    assert node.node.counters["hints.replayed"] == 3 * WINDOW
    assert node.busy == {}


def test_a_target_that_is_down_is_sent_nothing_until_it_is_back() -> None:
    node = fallback_with_hints()
    node.mark_down(node.others[0])

    away = node.advance(RETRY_MS)
    node.mark_down()
    back = node.advance(0)

    assert (replayed_hints(away), len(replayed_hints(back))) == ([], 1)


def test_a_disconnected_target_is_sent_nothing_until_it_responds() -> None:
    node = fallback_with_hints()
    node.step(PeerUnreachable(node.others[0]))

    away = node.advance(RETRY_MS)
    node.reconnect(node.others[0])
    back = node.advance(RETRY_MS)

    assert (replayed_hints(away), len(replayed_hints(back))) == ([], 1)


def test_a_restarted_target_is_sent_nothing_before_its_hello() -> None:
    """The target would drop the message."""
    node = fallback_with_hints()
    seen = node.view
    restarted = tuple(
        type(each)(type(each.record)(**{**_fields(each.record), "generation": 2}), "alive", 0.0)
        if each.record.id == node.others[0]
        else each
        for each in seen.members
    )
    node.step(ViewChanged(type(seen)(2, seen.cluster, seen.constants, seen.me, restarted, seen.layout, 0)))

    assert replayed_hints(node.advance(0)) == []


def _fields(record: object) -> dict[str, object]:
    return {name: getattr(record, name) for name in record.__struct_fields__}  # type: ignore[attr-defined]


def test_a_record_overwritten_in_flight_is_sent_again() -> None:
    node = fallback_with_hints()
    first = replayed_hints(node.advance(0))
    later = record(b"later", 2)
    node.store_hint(node.others[0], record=later)

    acknowledge(node, first)
    again = sent_again(node)
    held = node.hint_backlog
    acknowledge(node, again)

    assert [message.record for message in again] == [later]
    assert held == {node.others[0]: HintBacklog(1, len(later))}
    assert (node.hint_backlog, node.store.get(node.key)) == ({}, None)


@pytest.mark.parametrize("reason", ["disk", "clock skew", "stale layout"])
def test_a_rejected_hint_is_retried_after_a_delay(reason: str) -> None:
    node = fallback_with_hints()
    (over,) = replayed_hints(node.advance(0))

    node.receive(node.others[0], ReplicaRefused(over.request, reason))
    early = replayed_hints(node.advance(RETRY_MS - 1))
    late = sent_again(node)

    assert (early, len(late)) == ([], 1)
    assert node.hint_backlog == {node.others[0]: HintBacklog(1, len(RECORD))}


def test_a_hint_is_retried_after_a_timeout() -> None:
    node = fallback_with_hints()
    node.advance(0)

    node.advance(TIMEOUT_MS)
    late = sent_again(node)

    assert len(late) == 1
    assert node.hint_backlog == {node.others[0]: HintBacklog(1, len(RECORD))}


def test_a_backlog_has_time_to_cross_a_slow_link() -> None:
    node = fallback_with_hints(20, record=record(bytes(2_000)))
    first = replayed_hints(node.advance(0))

    again = [each for _ in range(4) for each in replayed_hints(node.advance(RETRY_MS))]

    assert (len(first), again) == (20, [])


def test_a_silent_target_is_sent_a_hint_once_per_second() -> None:
    node = fallback_with_hints()

    sent_per_second = [sum(len(replayed_hints(node.advance(RETRY_MS // 10))) for _ in range(10)) for _ in range(5)]

    assert sent_per_second == [1] * 5


def test_a_window_of_large_records_has_longer_to_arrive() -> None:
    node = fallback_with_hints(record=record(bytes(WINDOW_BYTES)))
    first = replayed_hints(node.advance(0))

    again = [hint for _ in range(TIMEOUT_MS // RETRY_MS - 1) for hint in replayed_hints(node.advance(RETRY_MS))]
    acknowledge(node, first)

    assert (again, node.hint_backlog) == ([], {})


@pytest.mark.parametrize("state", ["suspect", "unreachable", "down"])
def test_a_lost_window_is_sent_again_only_when_its_target_is_seen_alive(state: MemberState) -> None:
    node = fallback_with_hints(record=record(bytes(WINDOW_BYTES)))
    node.advance(0)
    members = tuple(
        replace(each, state=state) if each.record.id == node.others[0] else each for each in node.view.members
    )

    node.step(ViewChanged(replace(node.view, members=members)))
    away = replayed_hints(node.advance(RETRY_MS))
    node.mark_down()
    back = replayed_hints(node.advance(0))

    assert (away, len(back)) == ([], 1)


def test_an_acknowledgement_after_the_timeout_is_ignored() -> None:
    """A restarted target may since have stored an older record."""
    node = fallback_with_hints()
    (over,) = replayed_hints(node.advance(0))
    node.advance(TIMEOUT_MS)

    node.receive(node.others[0], ReplicaStored(over.request))

    assert node.hint_backlog == {node.others[0]: HintBacklog(1, len(RECORD))}


def test_only_the_target_can_acknowledge_or_reject_a_hint() -> None:
    node = fallback_with_hints()
    (over,) = replayed_hints(node.advance(0))

    node.receive(node.others[1], ReplicaStored(over.request))
    node.receive(node.others[1], ReplicaRefused(over.request, "disk"))
    held = node.hint_backlog
    acknowledge(node, [over])

    assert held == {node.others[0]: HintBacklog(1, len(RECORD))}
    assert node.hint_backlog == {}


def test_a_duplicate_acknowledgement_counts_once() -> None:
    node = fallback_with_hints(2)
    over = replayed_hints(node.advance(0))

    for _ in range(2):
        acknowledge(node, over[:1])

    assert node.hint_backlog == {node.others[0]: HintBacklog(1, len(RECORD))}
    assert node.node.counters["hints.replayed"] == 1


def test_hints_in_flight_are_sent_again_when_the_target_restarts() -> None:
    node = fallback_with_hints(3)
    node.advance(0)

    node.mark_down(node.others[0])
    node.mark_down()
    again = sent_again(node)

    assert len({message.key for message in again}) == len(again) == 3


def test_a_hint_without_a_record_is_dropped() -> None:
    node = fallback_with_hints()
    node.node.replica.drop(node.key)
    node.store.commit()

    effects = node.advance(0)

    assert (replayed_hints(effects), node.hint_backlog) == ([], {})


def test_while_a_partition_is_in_doubt_its_hints_stay() -> None:
    """The records are quarantined and may be restored."""
    node = NodeOfFive()
    node.mark_down(node.others[0])
    begun = node.submit(put(1, node.name))
    for peer in (node.others[1], node.fallbacks[0]):
        node.receive(peer, ReplicaStored(request_number(begun)))
    node.node.replica.hints.add(node.others[0], node.key, 1)
    node.store.commit()
    node.node.replica.partitions[node.partition].start_recovery(RecoveryCause.DAMAGED)
    node.node.replica.drop(node.key)
    node.store.commit()
    node.mark_down()

    node.advance(0)

    assert list(node.hint_backlog) == [node.others[0]]


def test_a_step_drops_a_bounded_number_of_hints_without_records() -> None:
    node = NodeOfFive()
    node.mark_down(node.others[0])
    for key in node.more_keys(2 * SCAN_MAX):
        node.node.replica.hints.add(node.others[0], key, 1)
    node.store.commit()
    node.mark_down()
    left = []

    while node.hint_backlog:
        node.advance(SCAN_PAUSE_MS)
        left.append(node.hint_backlog[node.others[0]].count if node.hint_backlog else 0)

    assert left == [SCAN_MAX, 0]


def test_a_hint_for_a_former_owner_is_sent_to_all_current_owners() -> None:
    """The new owners may have copied the partition before the write."""
    before, after = (layout_owned_by(*[owners] * 15, "ade", number=at) for at, owners in ((1, "abc"), (2, "bcd")))
    node = LoneNode(view("e", "abcd", layout=before, down="a"))
    node.receive("b", StoreHint(1, 1000, 1, 0, node.key(b"k"), RECORD, ("a",)))

    node.step(ViewChanged(view("e", "abcd", layout=after, number=2)))
    effects = node.step(Tick())

    assert sorted(to for to, _ in sent(effects, ReplayHint)) == ["b", "c", "d"]
    assert sorted(node.node.replica.hints.backlogs) == ["b", "c", "d"]


# At the target


def over_to(node: LoneNode, key: bytes, record: bytes = RECORD, round: int = 0) -> ReplayHint:
    return ReplayHint(9, 1000, round, key, record)


def test_the_owner_acknowledges_only_after_an_fsync() -> None:
    store = SimulatedStore()
    node = NodeOfFive(store=store)

    effects = node.receive(node.fallbacks[0], over_to(node, node.key))

    assert (store.unsynced, sent(effects, ReplicaStored)) == (0, [(node.fallbacks[0], ReplicaStored(9))])
    assert store.get(node.key) == bytes(8) + RECORD


def test_a_record_that_the_owner_already_has_is_fsynced_too() -> None:
    """The record may not be durable yet, and the fallback is about to delete its copy."""
    store = SimulatedStore()
    node = NodeOfFive(store=store)
    node.receive(node.fallbacks[0], StoreReplica(8, 1000, 1, 0, node.key, RECORD))

    node.receive(node.fallbacks[0], over_to(node, node.key))
    store.cut_power()

    assert store.get(node.key) == bytes(8) + RECORD


def test_a_non_owner_does_not_acknowledge_a_replayed_hint() -> None:
    """The fallback would delete the record, which would then never reach an owner."""
    node = NodeOfFive(owning=False)

    effects = node.receive("b", over_to(node, node.key))

    assert sent(effects, ReplicaRefused) == [("b", ReplicaRefused(9, "stale layout", layout=1))]
    assert node.store.get(node.key) is None


def test_a_non_owner_does_not_store_a_replica() -> None:
    """Without a hint, the record would never be handed off or seen by a reaping pass."""
    node = NodeOfFive(owning=False)
    message = StoreReplica(9, 1000, 1, 0, node.key, RECORD)

    effects = node.receive("b", message)

    assert sent(effects, ReplicaRefused) == [("b", ReplicaRefused(9, "stale layout", layout=1))]
    assert node.store.get(node.key) is None


def test_a_hint_is_kept_while_all_owners_of_its_key_are_removed():
    node = fallback_with_hints()
    remaining = "".join(name for name in "bcde" if name not in node.others)

    node.step(ViewChanged(view(others=remaining, layout=node.view.layout, number=2)))
    node.advance(RETRY_MS)

    assert list(node.hint_backlog) == [node.others[0]]


def test_several_batches_of_hints_are_retargeted_to_an_owner_with_a_full_backlog():
    before, after = (layout_owned_by(*[owners] * 15, "ade", number=at) for at, owners in ((1, "abc"), (2, "bcd")))
    node = LoneNode(view("e", "abcd", layout=before, down="a"), limits=NodeLimits(hint_count_max=SCAN_MAX))
    for number in range(3 * SCAN_MAX):
        key = node.key(b"%d" % number)
        if partition_of_storage_key(key) < 15:
            node.receive("c", StoreHint(number, 1000, 1, 0, key, RECORD, ("ab"[number % 2],)))
    node.step(ViewChanged(view("e", "abcd", layout=after, number=2, down="a")))
    assert sorted(node.node.replica.hints.backlogs) == ["a", "b"]

    for _ in range(200):
        node.monotonic_ms += RETRY_MS
        for target, message in sent(node.step(Tick()), ReplayHint):
            node.receive(target, ReplicaStored(message.request))

    assert node.node.replica.hints.backlogs == {}


def test_hints_are_retargeted_behind_the_long_backlog_of_a_member_that_is_down(monkeypatch):
    monkeypatch.setattr("zdynamo.core.handoff.replay.SCAN_MAX", 2)
    before = layout_owned_by(*["acd"] * 14, "bcd", "cde", number=1)
    after = layout_owned_by(*["acd"] * 15, "bde", number=2)
    node = LoneNode(view("e", "abcd", layout=before, down="ab"))
    for number in range(50):
        key = node.key(b"%d" % number)
        target = "b" if partition_of_storage_key(key) == 14 else "a"
        node.receive("c", StoreHint(number, 1000, 1, 0, key, RECORD, (target,)))
    assert "b" in node.node.replica.hints.backlogs

    node.step(ViewChanged(view("e", "abcd", layout=after, number=2, down="a")))
    for _ in range(100):
        node.monotonic_ms += RETRY_MS // 4
        node.step(Tick())

    assert "b" not in node.node.replica.hints.backlogs


def test_hints_for_a_removed_member_do_not_bypass_the_limit_of_an_owner_that_is_down():
    layout = layout_owned_by(*["abe"] * 16, number=1)
    node = LoneNode(
        replace(view("e", "ac", layout=layout, down="a"), removed=("b",)), limits=NodeLimits(hint_count_max=2)
    )

    for number in range(10):
        node.receive("c", StoreHint(number, 1000, 1, 0, node.key(b"%d" % number), RECORD, ("b",)))
        node.monotonic_ms += RETRY_MS
        node.step(Tick())

    assert {target: each.count for target, each in node.node.replica.hints.backlogs.items()} == {"a": 2}


@pytest.mark.parametrize("down", "ac")
def test_an_heir_that_drains_its_backlog_does_not_lift_the_limit_of_one_that_is_down(down):
    layout = layout_owned_by(*["abc"] * 15, "cde", number=1)
    node = LoneNode(
        replace(view("e", "acd", layout=layout, down=down), removed=("b",)), limits=NodeLimits(hint_count_max=1)
    )
    (alive,) = set("ac") - {down}

    for number in range(10):
        node.receive(alive, StoreHint(number, 1000, 1, 0, node.key(b"%d" % number), RECORD, ("b",)))
        node.monotonic_ms += RETRY_MS
        for target, message in sent(node.step(Tick()), ReplayHint):
            node.receive(target, ReplicaStored(message.request))

    assert {target: each.count for target, each in node.node.replica.hints.backlogs.items()} == {down: 1}


def test_full_backlogs_whose_targets_have_swapped_partitions_reach_every_new_owner():
    owners = ["bcd", "acd", "abd", "abc"]  # Partition 0 has moved away from a, partition 1 from b, and so on.
    before = layout_owned_by(*(owners[1:] + owners[:1]) * 3, *["cde"] * 4, number=1)
    after = layout_owned_by(*owners * 3, *["cde"] * 4, number=2)
    node = LoneNode(view("e", "abcd", layout=before), limits=NodeLimits(hint_count_max=1))
    keys = {partition_of_storage_key(key): key for key in (node.key(b"%d" % number) for number in range(100))}
    for partition, target in enumerate("abcd"):
        node.receive("cdab"[partition], StoreHint(partition, 1000, 1, 0, keys[partition], RECORD, (target,)))

    node.step(ViewChanged(view("e", "abcd", layout=after, number=2)))
    delivered = set()
    for target, message in sent(node.step(Tick()), ReplayHint):
        node.receive(target, ReplicaStored(message.request))
        delivered.add((target, message.key))

    assert delivered == {(owner, keys[partition]) for partition in range(4) for owner in owners[partition]}
    assert node.node.replica.hints.backlogs == {}


@pytest.mark.parametrize("count", range(1, 6))
@pytest.mark.parametrize(("limit", "size"), [("WINDOW", 1), ("WINDOW", 2), ("SCAN_MAX", 1), ("SCAN_MAX", 2)])
def test_one_replay_delivers_every_hint_for_all_small_sizes(limit: str, size: int, count: int, monkeypatch) -> None:
    monkeypatch.setattr(f"zdynamo.core.handoff.replay.{limit}", size)
    node = fallback_with_hints(count)

    for _ in range(count):
        acknowledge(node, replayed_hints(node.advance(SCAN_PAUSE_MS)))

    assert (node.hint_backlog, node.counter("hints.replayed")) == ({}, count)
