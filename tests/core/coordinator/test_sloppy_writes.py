"""Writes where owners are missing: who stands in, what counts, and what is left for later (paper 4.6)."""

import pytest
from msgspec.structs import replace
from support.fallbacks import LIMITS, NodeOfFive, hint_targets, path_losses, replica_recipients, request_number
from support.nodes import CLUSTER, LoneNode, delete, member, put, request_id, responses, sent, view

from zdynamo.core.coordinator.forwarding import PATIENCE
from zdynamo.core.coordinator.pending import SCAN_MS
from zdynamo.core.events import Effect, FromPeer, PeerUnreachable, Tick, ViewChanged
from zdynamo.core.peers.timeouts import SAVED_MAX, TIMEOUTS
from zdynamo.core.records.record import decode_record
from zdynamo.core.replica.hints import HintBacklog
from zdynamo.core.settings import NodeLimits
from zdynamo.protocol.client import Delete, Done, OutcomeUnknown, Overloaded, Put, QuorumNotMet, Refused
from zdynamo.protocol.cluster import MemberView
from zdynamo.protocol.internal import PathLost
from zdynamo.protocol.peer import Forward, Frame, ReplicaRefused, ReplicaStored, StoreHint, StoreReplica

TIMEOUT_MS = LIMITS.replica_timeout_ms


# Who is asked


def test_paper_4_6_an_owner_that_is_down_is_replaced_at_once_by_the_next_in_the_preference_list() -> None:
    node = NodeOfFive(down=1)
    up, down = node.others

    begun = node.submit(put(1, node.name))

    assert replica_recipients(begun) == [up]
    assert hint_targets(begun) == {node.fallbacks[0]: (down,)}


def test_paper_4_6_the_record_held_is_the_one_that_the_owners_get_and_its_hint_names_the_owner() -> None:
    node = NodeOfFive(down=1)

    begun = node.submit(put(1, node.name))

    ((_, stored),) = sent(begun, StoreReplica)
    ((_, held),) = sent(begun, StoreHint)
    assert held == StoreHint(
        stored.request, stored.deadline_ms, stored.layout, stored.round, node.key, stored.record, (node.others[1],)
    )


def test_two_owners_that_are_down_have_one_fallback_each() -> None:
    node = NodeOfFive(down=2)

    begun = node.submit(put(1, node.name))

    assert replica_recipients(begun) == []
    assert hint_targets(begun) == {node.fallbacks[0]: (node.others[0],), node.fallbacks[1]: (node.others[1],)}


def test_one_fallback_holds_for_two_owners_where_there_is_no_other() -> None:
    node = NodeOfFive()
    node.mark_down(*node.others, node.fallbacks[0])

    begun = node.submit(put(1, node.name))
    done = node.receive(node.fallbacks[1], ReplicaStored(request_number(begun)))

    assert hint_targets(begun) == {node.fallbacks[1]: node.others}
    assert [type(answer) for answer in responses(done)] == [Done]


def test_a_fallback_that_is_asked_for_two_owners_is_one_copy() -> None:
    node = NodeOfFive()
    node.mark_down(*node.others, node.fallbacks[0])

    begun = node.submit(put(1, node.name, w=3))

    assert responses(begun) == [QuorumNotMet(request_id(1), 3, 2, f"down: {', '.join(node.others)}")]


def test_with_all_owners_there_nobody_stands_in() -> None:
    node = NodeOfFive()

    begun = node.submit(put(1, node.name))

    assert (replica_recipients(begun), hint_targets(begun), node.hint_backlog) == ([*node.others], {}, {})


def test_an_owner_whose_connection_is_lost_is_replaced_until_it_is_heard_again() -> None:
    node = NodeOfFive()
    up, lost = node.others
    node.step(PeerUnreachable(lost))

    away = node.submit(put(1, node.name))
    node.receive(lost, ReplicaStored(0))
    back = node.submit(put(2, node.name))

    assert (replica_recipients(away), hint_targets(away)) == ([up], {node.fallbacks[0]: (lost,)})
    assert (replica_recipients(back), hint_targets(back)) == ([up, lost], {})


def test_an_owner_with_too_much_to_work_off_is_left_out_and_nobody_is_loaded_for_it() -> None:
    node = NodeOfFive(limits=NodeLimits(peer_bytes_max=100))
    slow, other = node.others
    begun = node.submit(put(1, node.name))
    node.receive(other, ReplicaStored(request_number(begun)))

    behind = node.submit(put(2, node.name))
    node.step(PeerUnreachable(slow, full=True))

    assert (replica_recipients(behind), hint_targets(behind)) == ([other], {})


def test_where_all_are_too_far_behind_the_answer_is_overloaded_and_nothing_is_kept() -> None:
    node = NodeOfFive(limits=NodeLimits(peer_bytes_max=100))
    node.submit(put(1, node.name))

    behind = node.submit(put(2, node.name))

    assert [type(answer) for answer in responses(behind)] == [Overloaded]
    assert (replica_recipients(behind), hint_targets(behind), node.hint_backlog) == ([], {}, {})


def test_in_a_cluster_of_three_the_coordinator_keeps_the_hint_beside_its_copy() -> None:
    node = LoneNode(view(down="c"))

    begun = node.submit(put(1, b"k"))
    done = node.receive("b", ReplicaStored(request_number(begun)))

    ((_, stored),) = sent(begun, StoreReplica)
    assert (replica_recipients(begun), hint_targets(begun)) == (["b"], {})
    assert node.node.replica.hints.held == {"c": HintBacklog(1, len(stored.record))}  # type: ignore[attr-defined]
    assert [type(answer) for answer in responses(done)] == [Done]


def test_a_hint_beside_the_own_copy_is_no_second_copy() -> None:
    node = LoneNode(view(down="bc"))

    begun = node.submit(put(1, b"k"))

    assert responses(begun)[0].got == 1  # type: ignore[union-attr]
    assert node.node.replica.hints.held == {}


def test_where_nobody_stands_in_an_owner_that_was_lost_just_now_is_asked_all_the_same() -> None:
    node = LoneNode()
    node.step(PeerUnreachable("c"))

    assert sorted(replica_recipients(node.submit(put(1, b"k")))) == ["b", "c"]


# Who is silent


def test_paper_4_6_an_owner_that_is_silent_for_longer_than_its_timeout_is_replaced() -> None:
    node = NodeOfFive()
    begun = node.submit(put(1, node.name))

    early = node.advance(TIMEOUT_MS - 1)
    late = node.advance(1)
    done = node.receive(node.fallbacks[1], ReplicaStored(request_number(begun)))

    assert early == []
    assert hint_targets(late) == {node.fallbacks[0]: (node.others[0],), node.fallbacks[1]: (node.others[1],)}
    assert [type(answer) for answer in responses(done)] == [Done]


def test_a_write_that_has_its_answer_replaces_nobody() -> None:
    node = NodeOfFive()
    begun = node.submit(put(1, node.name))
    node.receive(node.others[0], ReplicaStored(request_number(begun)))

    assert node.advance(TIMEOUT_MS) == []


@pytest.mark.parametrize("first", [0, 1])
def test_an_owner_and_who_stands_in_for_it_are_one_copy(first: int) -> None:
    """When it is handed over, the copy that was held goes, and the owner was counted already."""
    node = NodeOfFive()
    begun = node.submit(put(1, node.name, w=3))
    node.advance(TIMEOUT_MS)
    pair = (node.others[0], node.fallbacks[0])

    effects = [node.receive(peer, ReplicaStored(request_number(begun))) for peer in (pair[first], pair[1 - first])]
    done = node.receive(node.fallbacks[1], ReplicaStored(request_number(begun)))

    assert [[type(answer) for answer in responses(each)] for each in (*effects, done)] == [[], [], [Done]]


def test_who_stands_in_is_counted_once() -> None:
    node = NodeOfFive(down=2)
    begun = node.submit(put(1, node.name, w=3))

    effects = [node.receive(node.fallbacks[0], ReplicaStored(request_number(begun))) for _ in range(3)]

    assert [responses(each) for each in effects] == [[], [], []]


def test_who_was_not_asked_to_stand_in_does_not_count() -> None:
    node = NodeOfFive()
    begun = node.submit(put(1, node.name))

    assert responses(node.receive(node.fallbacks[0], ReplicaStored(request_number(begun)))) == []


def test_a_slow_peer_is_waited_for_as_long_as_it_usually_takes() -> None:
    node = NodeOfFive()
    begun = node.submit(put(1, node.name))
    node.advance(2 * TIMEOUT_MS)
    for owner in node.others:
        node.receive(owner, ReplicaStored(request_number(begun)))
    node.submit(put(2, node.name))

    early = node.advance(4 * TIMEOUT_MS - SCAN_MS)
    late = node.advance(SCAN_MS)

    assert hint_targets(early) == {}
    assert set(hint_targets(late).values()) == {(owner,) for owner in node.others}


def test_who_stands_in_is_not_slow_because_it_was_asked_late() -> None:
    """Else one silent owner makes this node wait longer for all others, up to ten times as long."""
    node = NodeOfFive()
    begun = node.submit(put(1, node.name))
    node.advance(TIMEOUT_MS)

    node.receive(node.fallbacks[0], ReplicaStored(request_number(begun)))

    assert node.node._peer_timeouts.timeout_ms(node.fallbacks, 0) == TIMEOUT_MS


def test_silent_owners_that_nobody_suspects_are_replaced_in_a_tenth_of_the_requests() -> None:
    """Under overload all are silent, and to load others with it makes it worse."""
    node = NodeOfFive()
    puts = 200
    for number in range(puts):
        node.submit(put(number, node.name))

    effects = node.advance(TIMEOUT_MS)

    assert len(sent(effects, StoreHint)) == SAVED_MAX
    for number in range(puts):
        node.submit(put(puts + number, node.name))
    assert len(sent(node.advance(TIMEOUT_MS), StoreHint)) == puts // 10


def test_silent_owners_that_are_suspected_are_replaced_in_all_requests() -> None:
    node = NodeOfFive()
    for number in range(200):
        node.submit(put(number, node.name))
    seen = view(others="bcde", layout="abcde", number=2)
    suspected = tuple(
        type(each)(each.record, "suspect" if each.record.id in node.others else "alive", 0.0) for each in seen.members
    )
    node.step(ViewChanged(type(seen)(seen.number, seen.cluster, seen.constants, seen.me, suspected, seen.layout, 0)))

    assert len(sent(node.advance(TIMEOUT_MS), StoreHint)) == 400


def test_an_owner_that_lets_several_writes_in_a_row_time_out_is_suspected_whether_or_not_they_have_their_answer() -> (
    None
):
    node = NodeOfFive()
    heard, silent = node.others

    told = []
    for number in range(TIMEOUTS):
        begun = node.submit(put(number, node.name))
        node.receive(heard, ReplicaStored(request_number(begun)))
        told.append(path_losses(node.advance(TIMEOUT_MS)))

    assert told == [[]] * (TIMEOUTS - 1) + [[PathLost(silent, "timeouts")]]


def test_many_writes_that_time_out_at_once_are_no_reason_to_suspect_an_owner() -> None:
    node = NodeOfFive()
    for number in range(100):
        node.submit(put(number, node.name))

    assert path_losses(node.advance(TIMEOUT_MS)) == []


def test_an_owner_whose_answers_come_late_is_not_suspected_for_it() -> None:
    node = NodeOfFive()

    told = []
    for number in range(2 * TIMEOUTS):
        begun = node.submit(put(number, node.name))
        told += path_losses(node.advance(TIMEOUT_MS))
        for owner in node.others:
            node.receive(owner, ReplicaStored(request_number(begun)))

    assert told == []


# Who drops out


@pytest.mark.parametrize("reason", ["disk", "limit", "stale layout"])
def test_an_owner_that_cannot_take_it_is_replaced(reason: str) -> None:
    node = NodeOfFive()
    begun = node.submit(put(1, node.name))

    effects = node.receive(node.others[0], ReplicaRefused(request_number(begun), reason))

    assert hint_targets(effects) == {node.fallbacks[0]: (node.others[0],)}


def test_a_refusal_that_comes_twice_is_one() -> None:
    node = NodeOfFive()
    begun = node.submit(put(1, node.name))
    refusal = ReplicaRefused(request_number(begun), "disk")

    first, second = (node.receive(node.others[0], refusal) for _ in range(2))

    assert len(hint_targets(first)) == 1
    assert second == []


def test_a_refusal_of_one_that_was_not_asked_is_nothing() -> None:
    node = NodeOfFive()
    begun = node.submit(put(1, node.name))

    assert node.receive(node.fallbacks[0], ReplicaRefused(request_number(begun), "disk")) == []


def test_a_fallback_that_holds_as_much_as_it_may_is_replaced_by_the_next() -> None:
    node = NodeOfFive(down=1)
    begun = node.submit(put(1, node.name, w=3))

    refused = node.receive(node.fallbacks[0], ReplicaRefused(request_number(begun), "limit"))
    node.receive(node.others[0], ReplicaStored(request_number(begun)))
    done = node.receive(node.fallbacks[1], ReplicaStored(request_number(begun)))

    assert hint_targets(refused) == {node.fallbacks[1]: (node.others[1],)}
    assert [type(answer) for answer in responses(done)] == [Done]


def test_where_nobody_is_left_to_stand_in_the_coordinator_keeps_the_hint_and_counts_nothing_for_it() -> None:
    node = NodeOfFive(down=1)
    begun = node.submit(put(1, node.name, w=3))

    for fallback in node.fallbacks:
        effects = node.receive(fallback, ReplicaRefused(request_number(begun), "limit"))

    assert responses(effects) == [OutcomeUnknown(request_id(1), 3, 1)]
    assert list(node.hint_backlog) == [node.others[1]]


def test_when_a_fallback_goes_down_another_takes_its_part() -> None:
    node = NodeOfFive(down=1)
    node.submit(put(1, node.name))

    effects = node.mark_down(node.others[1], node.fallbacks[0])

    assert hint_targets(effects) == {node.fallbacks[1]: (node.others[1],)}


def test_an_owner_that_drops_out_after_the_answer_is_kept_a_hint_for_by_the_coordinator() -> None:
    node = NodeOfFive()
    begun = node.submit(put(1, node.name))
    node.receive(node.others[0], ReplicaStored(request_number(begun)))

    effects = node.mark_down(node.others[1])

    assert hint_targets(effects) == {}
    assert list(node.hint_backlog) == [node.others[1]]


def test_what_was_on_its_way_when_a_connection_broke_is_kept_a_hint_for() -> None:
    """Nobody hears that it came; by the time that the peer is called down, the write waits for it no more."""
    node = LoneNode()
    begun = node.submit(put(1, b"k"))
    node.receive("b", ReplicaStored(request_number(begun)))

    node.step(PeerUnreachable("c"))

    assert list(node.node.replica.hints.held) == ["c"]


def test_an_owner_that_was_lost_and_stays_silent_to_the_deadline_is_kept_a_hint_for() -> None:
    node = LoneNode()
    node.step(PeerUnreachable("c"))
    begun = node.submit(put(1, b"k"))
    node.receive("b", ReplicaStored(request_number(begun)))

    node.monotonic_ms += 1000
    node.step(Tick())

    assert list(node.node.replica.hints.held) == ["c"]
    assert node.busy == {"hints for one target": 1}


# pw


def test_paper_6_a_strict_write_counts_owners_only() -> None:
    node = NodeOfFive(down=1)
    begun = node.submit(put(1, node.name, pw=2))

    held = node.receive(node.fallbacks[0], ReplicaStored(request_number(begun)))
    done = node.receive(node.others[0], ReplicaStored(request_number(begun)))

    assert responses(held) == []
    assert [type(answer) for answer in responses(done)] == [Done]


def restarted(node: LoneNode, peer: str) -> list[Effect]:
    """What follows when the view shows that peer with a later process."""
    members = tuple(
        MemberView(member(peer, generation=2, version=2), "alive", 0.0) if known.record.id == peer else known
        for known in node.view.members
    )
    return node.step(ViewChanged(replace(node.view, number=2, members=members)))


def test_an_acknowledgement_ends_with_the_process_that_gave_it_and_the_next_is_asked_again() -> None:
    node = LoneNode(limits=NodeLimits(w=3))
    begun = node.submit(put(1))
    number = request_number(begun)

    node.receive("b", ReplicaStored(number))
    again = restarted(node, "b")
    by_the_other = node.receive("c", ReplicaStored(number))
    by_the_next = node.step(
        FromPeer(Frame(CLUSTER, "b", 2, "a", 1, (node.hello("b", generation=2), ReplicaStored(number))))
    )

    assert replica_recipients(again) == ["b"]
    assert responses(by_the_other) == []
    assert [type(answer) for answer in responses(by_the_next)] == [Done]


def test_a_hello_of_a_later_process_takes_back_what_the_earlier_has_acknowledged() -> None:
    node = LoneNode(limits=NodeLimits(w=3))
    number = request_number(node.submit(put(1)))

    node.receive("b", ReplicaStored(number))
    node.step(FromPeer(Frame(CLUSTER, "b", 2, "a", 1, (node.hello("b", generation=2),))))

    assert responses(node.receive("c", ReplicaStored(number))) == []


def test_an_owner_whose_connection_is_lost_has_to_acknowledge_once_more() -> None:
    node = LoneNode(limits=NodeLimits(w=3))
    number = request_number(node.submit(put(1)))
    node.receive("b", ReplicaStored(number))

    lost = node.step(PeerUnreachable("b"))
    by_the_other = node.receive("c", ReplicaStored(number))
    again = node.receive("b", ReplicaStored(number))

    assert replica_recipients(lost) == ["b"]
    assert responses(by_the_other) == []
    assert [type(answer) for answer in responses(again)] == [Done]


def test_who_had_acknowledged_and_is_down_is_waited_for_until_the_next_process_is_there() -> None:
    node = LoneNode(limits=NodeLimits(w=3))
    number = request_number(node.submit(put(1)))
    node.receive("b", ReplicaStored(number))

    node.step(PeerUnreachable("b"))
    down = node.step(ViewChanged(view(number=2, down="b")))

    assert responses(down) == []


def test_a_put_that_is_written_over_once_more_waits_for_nobody_of_the_first_time() -> None:
    node = LoneNode(view(others="bcde", layout="abcde", n=5), limits=NodeLimits(w=3))
    number = request_number(node.submit(put(1)))
    node.receive("b", ReplicaStored(number))
    node.step(PeerUnreachable("b"))
    node.receive("c", ReplicaStored(number, ((8, 1, 2),)))
    node.receive("d", ReplicaStored(number))

    lost = [responses(node.step(PeerUnreachable(peer))) for peer in "bcd"]

    assert lost == [[], [], [OutcomeUnknown(request_id(1), needed=3, got=1)]]


def test_who_stands_in_for_one_owner_does_not_make_up_for_another_whose_process_has_ended() -> None:
    node = NodeOfFive(down=1, limits=replace(LIMITS, w=3))
    up, _ = node.others
    begun = node.submit(put(1, node.name))

    node.receive(up, ReplicaStored(request_number(begun)))
    again = restarted(node, up)

    assert replica_recipients(again) == [up]
    assert responses(node.receive(node.fallbacks[0], ReplicaStored(request_number(begun)))) == []


def test_pw_may_be_less_than_w() -> None:
    node = NodeOfFive(down=1)
    begun = node.submit(put(1, node.name, w=3, pw=2))

    effects = [node.receive(peer, ReplicaStored(request_number(begun))) for peer in (node.fallbacks[0], node.others[0])]

    assert [[type(answer) for answer in responses(each)] for each in effects] == [[], [Done]]


def test_with_too_few_owners_up_a_strict_write_leaves_nothing_behind() -> None:
    node = NodeOfFive(down=2)

    begun = node.submit(put(1, node.name, pw=2))

    assert responses(begun) == [QuorumNotMet(request_id(1), 2, 1, f"down: {', '.join(node.others)}")]
    assert (hint_targets(begun), node.store.get(node.key)) == ({}, None)


def test_a_strict_write_is_given_up_as_soon_as_too_few_owners_are_left_however_many_hold_it() -> None:
    node = NodeOfFive()
    begun = node.submit(put(1, node.name, pw=2))
    number = request_number(begun)

    first = node.receive(node.others[0], ReplicaRefused(number, "disk"))
    second = node.receive(node.others[1], ReplicaRefused(number, "disk"))

    assert responses(first) == []
    assert responses(second) == [OutcomeUnknown(request_id(1), 2, 1)]


def test_a_fallback_cannot_take_a_strict_write_for_owners() -> None:
    node = NodeOfFive(owning=False, down=3)

    assert [type(answer) for answer in responses(node.submit(put(1, node.name, pw=1)))] == [QuorumNotMet]


# A fallback coordinates


def test_paper_4_6_with_no_owner_in_reach_a_fallback_coordinates_and_keeps_hints_for_some_of_them() -> None:
    node = NodeOfFive(owning=False, down=3)

    begun = node.submit(put(1, node.name))
    done = node.receive(node.fallbacks[0], ReplicaStored(request_number(begun)))

    (targets,) = hint_targets(begun).values()
    assert {*targets, *node.hint_backlog} == set(node.others)
    assert not set(targets) & set(node.hint_backlog)
    assert [type(answer) for answer in responses(done)] == [Done]


def test_a_fallback_without_room_for_a_hint_takes_nothing() -> None:
    node = NodeOfFive(owning=False, down=3, limits=NodeLimits(hint_count_max=0))

    begun = node.submit(put(1, node.name))

    (refused,) = responses(begun)
    assert isinstance(refused, Refused) and refused.retry
    assert (hint_targets(begun), node.store.get(node.key), node.hint_backlog) == ({}, None, {})


def test_a_fallback_hands_a_write_on_while_an_owner_is_there() -> None:
    node = NodeOfFive(owning=False, down=2)

    begun = node.submit(put(1, node.name))

    assert [(to, type(message)) for to, message in sent(begun, Forward)] == [(node.others[0], Forward)]
    assert node.store.get(node.key) is None


def test_a_node_outside_the_layout_hands_a_write_on_to_a_fallback_where_no_owner_is_left() -> None:
    node = LoneNode(view(others="bcdef", layout="bcdef"))
    owners = node.node.placement.readers_of(node.key(b"k"))  # type: ignore[union-attr]
    node.step(ViewChanged(view(others="bcdef", layout="bcdef", number=2, down="".join(owners))))

    begun = node.submit(put(1, b"k"))

    ((to, _),) = sent(begun, Forward)
    assert to in set("bcdef") - set(owners)


def silent_owners(node: NodeOfFive, request: Put | Delete) -> list[Effect]:
    """Ask this, and let each owner be silent until the node takes it over itself."""
    node.submit(request)
    for _ in node.others:
        effects = node.advance(PATIENCE * TIMEOUT_MS)
    return effects


def test_a_fallback_takes_over_what_no_owner_answers_as_a_further_attempt() -> None:
    node = NodeOfFive(owning=False)
    node.store_hint(node.others[0])

    taken_over = silent_owners(node, put(1, node.name, b"w", deadline_ms=9000))

    ((_, message), *_) = sent(taken_over, StoreReplica)
    assert set(replica_recipients(taken_over)) == set(node.others)
    assert set(node.hint_backlog) == set(node.others)
    assert [(each.value, each.gone) for each in decode_record(message.record).siblings] == [(b"w", (request_id(1),))]


@pytest.mark.parametrize("limits", [NodeLimits(hint_count_max=0), NodeLimits(peer_bytes_max=1)])
def test_what_cannot_be_taken_over_has_an_unknown_outcome(limits: NodeLimits) -> None:
    """An owner may have done it: *refused* would say that nobody has."""
    node = NodeOfFive(owning=False, limits=limits)

    effects = silent_owners(node, put(1, node.name, b"w", deadline_ms=9000))
    effects += node.advance(9000)

    assert [type(answer) for answer in responses(effects)] == [OutcomeUnknown]


def test_a_delete_that_cannot_be_taken_over_has_an_unknown_outcome() -> None:
    node = NodeOfFive(owning=False)

    effects = silent_owners(node, delete(1, node.name, deadline_ms=5000))
    effects += node.advance(5000)

    assert [type(answer) for answer in responses(effects)] == [OutcomeUnknown]


def test_what_owners_have_no_room_for_in_their_queues_is_not_taken_over() -> None:
    """They have too much to do, which is no reason to write it for them once more."""
    node = NodeOfFive(owning=False)
    node.submit(put(1, node.name))

    effects = [effect for owner in node.others * 3 for effect in node.step(PeerUnreachable(owner, full=True))]

    assert [type(answer) for answer in responses(effects)] == [OutcomeUnknown]
    assert (replica_recipients(effects), hint_targets(effects), node.hint_backlog) == ([], {}, {})


def test_what_was_on_its_way_to_owners_whose_connections_broke_is_taken_over() -> None:
    node = NodeOfFive(owning=False)
    node.submit(put(1, node.name))

    effects = [effect for owner in node.others * 3 for effect in node.step(PeerUnreachable(owner, full=False))]

    assert set(hint_targets(effects)) == {node.fallbacks[0]}
    assert responses(effects) == []


def test_silent_owners_that_nobody_suspects_have_a_tenth_of_their_writes_taken_over() -> None:
    """They are slow, not gone: to write once more, and to hold it for all of them, would load them further."""
    node = NodeOfFive(owning=False)
    puts = 200
    for number in range(puts):
        node.submit(put(number, node.name, b"w", deadline_ms=9000))

    effects = [effect for _ in node.others for effect in node.advance(PATIENCE * TIMEOUT_MS)]

    taken_over = len(sent(effects, StoreReplica)) // len(node.others)
    assert SAVED_MAX <= taken_over < SAVED_MAX + puts // 10


def test_nothing_is_left_in_memory_when_all_is_answered() -> None:
    node = NodeOfFive(down=1)
    for number in range(20):
        begun = node.submit(put(number, node.name))
        for peer in (node.others[0], node.fallbacks[0]):
            node.receive(peer, ReplicaStored(request_number(begun)))

    assert node.busy == {}


def test_the_answer_of_an_owner_that_was_replaced_may_come_at_any_time() -> None:
    node = NodeOfFive()
    begun = node.submit(put(1, node.name))
    node.advance(TIMEOUT_MS)
    for fallback in node.fallbacks:
        node.receive(fallback, ReplicaStored(request_number(begun)))

    late = [node.receive(owner, ReplicaStored(request_number(begun))) for owner in node.others]

    assert late == [[], []]
    assert node.busy == {}


def test_an_answer_forwarded_by_one_that_was_not_asked_is_nothing() -> None:
    node = NodeOfFive(owning=False)
    begun = node.submit(put(1, node.name))
    ((to, forward),) = sent(begun, Forward)

    other = next(owner for owner in node.others if owner != to)
    refused = node.receive(other, ReplicaRefused(forward.request, "disk"))  # type: ignore[attr-defined]

    assert refused == []
