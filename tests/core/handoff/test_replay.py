"""Handing over what is held: how much at a time, what ends a hint, and what is left when something fails (4.6)."""

import pytest
from support.fallbacks import RECORD, NodeOfFive, replayed_hints, request_number
from support.nodes import LoneNode, layout_owned_by, put, sent, view
from support.records import record

from zdynamo.core.events import Effect, LogEvent, PeerUnreachable, Tick, ViewChanged
from zdynamo.core.handoff.replay import AGAIN_MS, ANSWER_MS, LOOKED_MAX, LOOKED_REST_MS, WINDOW, WINDOW_BYTES
from zdynamo.core.replica.hints import HintBacklog
from zdynamo.core.replica.replica import BIRTH_BYTES
from zdynamo.core.settings import NodeLimits
from zdynamo.keyspace import partition_of_storage_key
from zdynamo.protocol.peer import ReplayHint, ReplicaRefused, ReplicaStored, StoreHint, StoreReplica
from zdynamo.simulation.disk import SimulatedStore
from zdynamo.storage.memory import MemoryStore

PAUSE_MS = 200  # more than a window has to be paid for


def holding(count: int = 1, *, record: bytes = RECORD, owning: bool = False) -> NodeOfFive:
    """A fallback that holds so many records for its first owner, who is there."""
    node = NodeOfFive(owning=owning)
    for key in [node.key, *node.more_keys(count - 1)]:
        node.store_hint(node.others[0], key=key, record=record)
    return node


def answered(node: NodeOfFive, over: list[ReplayHint]) -> list[Effect]:
    """The target says of all of these that it has them."""
    return node.receive(node.others[0], *(ReplicaStored(message.request) for message in over))


def sent_again(node: NodeOfFive) -> list[ReplayHint]:
    """What is handed over when it has rested and begun another sweep."""
    return [message for _ in range(4) for message in replayed_hints(node.advance(AGAIN_MS))]


def test_paper_4_6_what_is_held_is_sent_to_its_owner_as_it_is() -> None:
    node = holding()

    effects = node.advance(0)

    ((to, message),) = sent(effects, ReplayHint)
    assert (to, message) == (
        node.others[0],
        ReplayHint(message.request, ANSWER_MS, 0, node.key, RECORD),  # type: ignore[attr-defined, union-attr]
    )


def test_paper_4_6_once_the_owner_has_it_the_fallback_forgets_it() -> None:
    node = holding()

    effects = answered(node, replayed_hints(node.advance(0)))

    assert effects == [LogEvent("hints.replayed", {"member": node.others[0]})]
    assert (node.hint_backlog, node.store.get(node.key)) == ({}, None)
    assert node.next_due_ms is None or node.advance(AGAIN_MS) == []


def test_a_record_is_kept_until_the_last_for_whom_it_is_held_has_it() -> None:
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

    assert node.node.replica.hints.held == {}
    assert node.store.get(node.key(b"k")) is not None


def test_a_window_is_on_its_way_at_a_time_in_the_order_of_the_keys() -> None:
    node = holding(WINDOW + 10)
    keys = sorted([node.key, *node.more_keys(WINDOW + 9)])

    first = replayed_hints(node.advance(0))
    none = replayed_hints(node.advance(AGAIN_MS))
    answered(node, first[:3])
    next_ = replayed_hints(node.advance(PAUSE_MS))

    assert [message.key for message in first] == keys[:WINDOW]
    assert none == []
    assert [message.key for message in next_] == keys[WINDOW : WINDOW + 3]


def test_the_next_window_waits_until_background_work_may_go_on() -> None:
    node = holding(5, record=record(bytes(WINDOW_BYTES // 2)))

    first = replayed_hints(node.advance(0))
    answered(node, first)
    at_once, later = replayed_hints(node.advance(1)), replayed_hints(node.advance(PAUSE_MS))

    assert (len(first), at_once, len(later)) == (2, [], 2)


def test_so_many_bytes_are_on_their_way_at_a_time() -> None:
    large = record(bytes(WINDOW_BYTES // 2))
    node = holding(5, record=large)

    first = replayed_hints(node.advance(0))
    answered(node, first)
    next_ = replayed_hints(node.advance(PAUSE_MS))

    assert (len(first), len(next_)) == (2, 2)


def test_all_that_is_held_drains() -> None:
    node = holding(3 * WINDOW)

    for _ in range(10):
        answered(node, replayed_hints(node.advance(PAUSE_MS)))

    assert node.hint_backlog == {}
    assert node.node.counters["hints.replayed"] == 3 * WINDOW
    assert node.busy == {}


def test_a_target_that_is_down_is_sent_nothing_until_it_is_back() -> None:
    node = holding()
    node.mark_down(node.others[0])

    away = node.advance(AGAIN_MS)
    node.mark_down()
    back = node.advance(0)

    assert (replayed_hints(away), len(replayed_hints(back))) == ([], 1)


def test_a_target_whose_connection_is_lost_is_sent_nothing_until_it_is_heard() -> None:
    node = holding()
    node.step(PeerUnreachable(node.others[0]))

    away = node.advance(AGAIN_MS)
    node.receive(node.others[0], ReplicaStored(0))
    back = node.advance(AGAIN_MS)

    assert (replayed_hints(away), len(replayed_hints(back))) == ([], 1)


def test_a_target_that_has_restarted_is_sent_nothing_before_it_has_said_hello() -> None:
    """It would drop it."""
    node = holding()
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


def test_what_is_written_over_meanwhile_is_sent_once_more() -> None:
    node = holding()
    first = replayed_hints(node.advance(0))
    later = record(b"later", 2)
    node.store_hint(node.others[0], record=later)

    answered(node, first)
    again = sent_again(node)
    held = node.hint_backlog
    answered(node, again)

    assert [message.record for message in again] == [later]
    assert held == {node.others[0]: HintBacklog(1, len(later))}
    assert (node.hint_backlog, node.store.get(node.key)) == ({}, None)


@pytest.mark.parametrize("reason", ["disk", "clock skew", "stale layout"])
def test_after_a_refusal_it_rests_and_tries_again(reason: str) -> None:
    node = holding()
    (over,) = replayed_hints(node.advance(0))

    node.receive(node.others[0], ReplicaRefused(over.request, reason))
    early = replayed_hints(node.advance(AGAIN_MS - 1))
    late = sent_again(node)

    assert (early, len(late)) == ([], 1)
    assert node.hint_backlog == {node.others[0]: HintBacklog(1, len(RECORD))}


def test_after_a_silence_it_tries_again() -> None:
    node = holding()
    node.advance(0)

    node.advance(ANSWER_MS)
    late = sent_again(node)

    assert len(late) == 1
    assert node.hint_backlog == {node.others[0]: HintBacklog(1, len(RECORD))}


def test_an_answer_after_that_is_none() -> None:
    """Something older may have been stored in between by another process of the target."""
    node = holding()
    (over,) = replayed_hints(node.advance(0))
    node.advance(ANSWER_MS)

    node.receive(node.others[0], ReplicaStored(over.request))

    assert node.hint_backlog == {node.others[0]: HintBacklog(1, len(RECORD))}


def test_another_than_the_target_can_neither_take_nor_refuse_it() -> None:
    node = holding()
    (over,) = replayed_hints(node.advance(0))

    node.receive(node.others[1], ReplicaStored(over.request))
    node.receive(node.others[1], ReplicaRefused(over.request, "disk"))
    held = node.hint_backlog
    answered(node, [over])

    assert held == {node.others[0]: HintBacklog(1, len(RECORD))}
    assert node.hint_backlog == {}


def test_the_same_answer_twice_is_one() -> None:
    node = holding(2)
    over = replayed_hints(node.advance(0))

    for _ in range(2):
        answered(node, over[:1])

    assert node.hint_backlog == {node.others[0]: HintBacklog(1, len(RECORD))}
    assert node.node.counters["hints.replayed"] == 1


def test_what_was_on_its_way_to_a_target_that_restarts_is_sent_again() -> None:
    node = holding(3)
    node.advance(0)

    node.mark_down(node.others[0])
    node.mark_down()
    again = sent_again(node)

    assert len({message.key for message in again}) == len(again) == 3


def test_a_hint_without_a_record_ends() -> None:
    node = holding()
    node.node.replica.drop(node.key)
    node.store.commit()

    effects = node.advance(0)

    assert (replayed_hints(effects), node.hint_backlog) == ([], {})


def test_while_a_partition_is_in_doubt_its_hints_stay() -> None:
    """Its records are out of sight, and may come back."""
    node = NodeOfFive()
    node.mark_down(node.others[0])
    begun = node.submit(put(1, node.name))
    for peer in (node.others[1], node.fallbacks[0]):
        node.receive(peer, ReplicaStored(request_number(begun)))
    node.node.replica.hints.add(node.others[0], node.key, 1)
    node.store.commit()
    node.node.replica.partitions[node.partition].doubt("a test")
    node.node.replica.drop(node.key)
    node.store.commit()
    node.mark_down()

    node.advance(0)

    assert list(node.hint_backlog) == [node.others[0]]


def test_hints_without_a_record_end_so_many_in_a_step() -> None:
    node = NodeOfFive()
    node.mark_down(node.others[0])
    for key in node.more_keys(2 * LOOKED_MAX):
        node.node.replica.hints.add(node.others[0], key, 1)
    node.store.commit()
    node.mark_down()
    left = []

    while node.hint_backlog:
        node.advance(LOOKED_REST_MS)
        left.append(node.hint_backlog[node.others[0]].count if node.hint_backlog else 0)

    assert left == [LOOKED_MAX, 0]


def test_what_is_held_for_who_owns_the_key_no_more_goes_to_all_who_do() -> None:
    """The new owners may have taken the partition over before it was written."""
    before, after = (layout_owned_by(*[owners] * 15, "ade", number=at) for at, owners in ((1, "abc"), (2, "bcd")))
    node = LoneNode(view("e", "abcd", layout=before, down="a"))
    node.receive("b", StoreHint(1, 1000, 1, 0, node.key(b"k"), RECORD, ("a",)))

    node.step(ViewChanged(view("e", "abcd", layout=after, number=2)))
    effects = node.step(Tick())

    assert sorted(to for to, _ in sent(effects, ReplayHint)) == ["b", "c", "d"]
    assert sorted(node.node.replica.hints.held) == ["b", "c", "d"]


# At the target


class Synced(MemoryStore):
    """Tells whether an fsync is wanted."""

    wanted = 0

    def want_sync(self) -> None:
        self.wanted += 1


def over_to(node: LoneNode, key: bytes, record: bytes = RECORD, round: int = 0) -> ReplayHint:
    return ReplayHint(9, 1000, round, key, record)


def test_the_owner_says_that_it_has_it_only_after_an_fsync() -> None:
    store = Synced()
    node = NodeOfFive(store=store)

    effects = node.receive(node.fallbacks[0], over_to(node, node.key))

    assert (store.wanted, sent(effects, ReplicaStored)) == (1, [(node.fallbacks[0], ReplicaStored(9))])
    assert store.get(node.key) == bytes(8) + RECORD


def test_what_the_owner_has_already_is_fsynced_too() -> None:
    """It may be in memory only, and the fallback forgets it now."""
    store = SimulatedStore()
    node = NodeOfFive(store=store)
    node.receive(node.fallbacks[0], StoreReplica(8, 1000, 1, 0, node.key, RECORD))

    node.receive(node.fallbacks[0], over_to(node, node.key))
    store.cut_power()

    assert store.get(node.key) == bytes(8) + RECORD


def test_who_does_not_own_it_does_not_say_that_it_has_it() -> None:
    """The fallback would forget it, and nobody would bring it to an owner."""
    node = NodeOfFive(owning=False)

    effects = node.receive("b", over_to(node, node.key))

    assert sent(effects, ReplicaRefused) == [("b", ReplicaRefused(9, "stale layout", layout=1))]
    assert node.store.get(node.key) is None


def test_a_copy_is_not_left_with_a_node_that_does_not_own_it() -> None:
    """It has no hint: nobody would ever take it away, and no reaping round would be told of it."""
    node = NodeOfFive(owning=False)
    message = StoreReplica(9, 1000, 1, 0, node.key, RECORD)

    effects = node.receive("b", message)

    assert sent(effects, ReplicaRefused) == [("b", ReplicaRefused(9, "stale layout", layout=1))]
    assert node.store.get(node.key) is None


def test_a_hint_is_kept_while_all_owners_of_its_key_are_removed():
    node = holding()
    remaining = "".join(name for name in "bcde" if name not in node.others)

    node.step(ViewChanged(view(others=remaining, layout=node.view.layout, number=2)))
    node.advance(AGAIN_MS)

    assert list(node.hint_backlog) == [node.others[0]]


def test_hints_of_an_earlier_batch_are_retargeted_when_the_new_owner_has_capacity():
    before, after = (layout_owned_by(*[owners] * 15, "ade", number=at) for at, owners in ((1, "abc"), (2, "bcd")))
    node = LoneNode(view("e", "abcd", layout=before, down="a"), limits=NodeLimits(hint_count_max=LOOKED_MAX))
    for number in range(3 * LOOKED_MAX):
        key = node.key(b"%d" % number)
        if partition_of_storage_key(key) < 15:
            node.receive("c", StoreHint(number, 1000, 1, 0, key, RECORD, ("ab"[number % 2],)))
    node.step(ViewChanged(view("e", "abcd", layout=after, number=2, down="a")))
    assert sorted(node.node.replica.hints.held) == ["a", "b"]

    for _ in range(200):
        node.monotonic_ms += AGAIN_MS
        for target, message in sent(node.step(Tick()), ReplayHint):
            node.receive(target, ReplicaStored(message.request))

    assert node.node.replica.hints.held == {}
