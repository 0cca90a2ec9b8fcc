"""Writes with unavailable owners: fallbacks, quorum counting and hints (paper 4.6)."""

import pytest
from msgspec.structs import replace
from support.fallbacks import (
    LIMITS,
    NodeOfFive,
    hint_targets,
    path_losses,
    replica_recipients,
    request_number,
)
from support.nodes import (
    CLUSTER,
    PARTITIONS,
    LoneNode,
    delete,
    layout_owned_by,
    member,
    put,
    request_id,
    responses,
    sent,
    stored_beside,
    view,
)

from zdynamo.core.coordinator.forwarding import PATIENCE
from zdynamo.core.coordinator.selection.writes import HINT_LIMIT
from zdynamo.core.events import Effect, FromPeer, PeerUnreachable, Tick, ViewChanged
from zdynamo.core.peers.timeouts import FALLBACK_BURST, TIMEOUTS_MAX
from zdynamo.core.pending import SCAN_MS
from zdynamo.core.records.record import decode_record
from zdynamo.core.replica.hints import HintBacklog
from zdynamo.core.settings import NodeLimits
from zdynamo.protocol.client import Delete, Done, OutcomeUnknown, Overloaded, Put, QuorumNotMet, Refused
from zdynamo.protocol.cluster import MemberView
from zdynamo.protocol.internal import PathLost
from zdynamo.protocol.peer import Forward, Frame, ReplayHint, ReplicaRefused, ReplicaStored, StoreHint, StoreReplica

TIMEOUT_MS = LIMITS.replica_timeout_ms


# Choice of replicas


def test_the_next_node_in_the_preference_list_immediately_replaces_a_down_owner() -> None:
    node = NodeOfFive(down=1)
    up, down = node.others

    begun = node.submit(put(1, node.name))

    assert replica_recipients(begun) == [up]
    assert hint_targets(begun) == {node.fallbacks[0]: (down,)}


def test_a_fallback_receives_the_same_record_with_a_hint_for_the_owner() -> None:
    node = NodeOfFive(down=1)

    begun = node.submit(put(1, node.name))

    ((_, stored),) = sent(begun, StoreReplica)
    ((_, held),) = sent(begun, StoreHint)
    assert held == StoreHint(
        stored.request, stored.deadline_ms, stored.layout, stored.round, node.key, stored.record, (node.others[1],)
    )


def test_the_pause_of_a_backup_does_not_make_the_owners_late() -> None:
    node = NodeOfFive()
    node.store.syncs.pause(limit_ms=1_000)
    node.submit(put(1, node.name))

    paused = [effect for _ in range(6) for effect in node.advance(50)]
    node.store.syncs.now_ms = node.monotonic_ms
    node.store.syncs.resume()
    in_time, late = node.advance(90), node.advance(30)

    assert (hint_targets(paused + in_time), len(hint_targets(late))) == ({}, 2)


def test_two_owners_that_are_down_have_one_fallback_each() -> None:
    node = NodeOfFive(down=2)

    begun = node.submit(put(1, node.name))

    assert replica_recipients(begun) == []
    assert hint_targets(begun) == {node.fallbacks[0]: (node.others[0],), node.fallbacks[1]: (node.others[1],)}


def test_a_single_fallback_stores_hints_for_two_owners() -> None:
    node = NodeOfFive()
    node.mark_down(*node.others, node.fallbacks[0])

    begun = node.submit(put(1, node.name))
    done = node.receive(node.fallbacks[1], ReplicaStored(request_number(begun)))

    assert hint_targets(begun) == {node.fallbacks[1]: node.others}
    assert [type(answer) for answer in responses(done)] == [Done]


def test_a_fallback_for_two_owners_counts_once() -> None:
    node = NodeOfFive()
    node.mark_down(*node.others, node.fallbacks[0])

    begun = node.submit(put(1, node.name, w=3))

    assert responses(begun) == [QuorumNotMet(request_id(1), 3, 2, f"down: {', '.join(node.others)}")]


def test_no_fallback_is_used_when_all_owners_are_up() -> None:
    node = NodeOfFive()

    begun = node.submit(put(1, node.name))

    assert (replica_recipients(begun), hint_targets(begun), node.hint_backlog) == ([*node.others], {}, {})


def test_a_disconnected_owner_is_replaced_until_it_responds() -> None:
    node = NodeOfFive()
    up, lost = node.others
    node.step(PeerUnreachable(lost))

    away = node.submit(put(1, node.name))
    node.reconnect(lost)
    back = node.submit(put(2, node.name))

    assert (replica_recipients(away), hint_targets(away)) == ([up], {node.fallbacks[0]: (lost,)})
    assert (replica_recipients(back), hint_targets(back)) == ([up, lost], {})


def test_a_backlogged_owner_is_skipped_without_a_fallback() -> None:
    node = NodeOfFive(limits=replace(LIMITS, peer_bytes_max=100))
    slow, other = node.others
    begun = node.submit(put(1, node.name))
    node.receive(other, ReplicaStored(request_number(begun)))

    behind = node.submit(put(2, node.name))
    node.step(PeerUnreachable(slow, full=True))

    assert (replica_recipients(behind), hint_targets(behind)) == ([other], {})


def test_if_all_peers_are_backlogged_the_write_is_overloaded_and_not_stored() -> None:
    node = NodeOfFive(limits=replace(LIMITS, peer_bytes_max=100))
    node.submit(put(1, node.name))

    behind = node.submit(put(2, node.name))

    assert [type(answer) for answer in responses(behind)] == [Overloaded]
    assert (replica_recipients(behind), hint_targets(behind), node.hint_backlog) == ([], {}, {})


def test_in_a_cluster_of_three_the_coordinator_stores_the_hint() -> None:
    node = LoneNode(view(down="c"))

    begun = node.submit(put(1, b"k"))
    done = node.receive("b", ReplicaStored(request_number(begun)))

    ((_, stored),) = sent(begun, StoreReplica)
    assert (replica_recipients(begun), hint_targets(begun)) == (["b"], {})
    assert node.node.replica.hints.backlogs == {"c": HintBacklog(1, len(stored.record))}  # type: ignore[attr-defined]
    assert [type(answer) for answer in responses(done)] == [Done]


def test_a_hint_on_the_coordinator_is_not_a_second_replica() -> None:
    node = LoneNode(view(down="bc"))

    begun = node.submit(put(1, b"k"))

    assert responses(begun)[0].got == 1  # type: ignore[union-attr]
    assert node.node.replica.hints.backlogs == {}


def test_without_a_fallback_a_just_disconnected_owner_is_still_contacted() -> None:
    node = LoneNode()
    node.step(PeerUnreachable("c"))

    assert sorted(replica_recipients(node.submit(put(1, b"k")))) == ["b", "c"]


# Unresponsive owners


def test_an_unresponsive_owner_is_replaced_after_its_timeout() -> None:
    node = NodeOfFive()
    begun = node.submit(put(1, node.name))

    early = node.advance(TIMEOUT_MS - 1)
    late = node.advance(1)
    done = node.receive(node.fallbacks[1], ReplicaStored(request_number(begun)))

    assert early == []
    assert hint_targets(late) == {node.fallbacks[0]: (node.others[0],), node.fallbacks[1]: (node.others[1],)}
    assert [type(answer) for answer in responses(done)] == [Done]


def test_a_completed_write_uses_no_fallback() -> None:
    node = NodeOfFive()
    begun = node.submit(put(1, node.name))
    node.receive(node.others[0], ReplicaStored(request_number(begun)))

    assert node.advance(TIMEOUT_MS) == []


@pytest.mark.parametrize("first", [0, 1])
def test_an_owner_and_its_fallback_count_once(first: int) -> None:
    """Handoff deletes the fallback's copy, leaving only the owner's."""
    node = NodeOfFive()
    begun = node.submit(put(1, node.name, w=3))
    node.advance(TIMEOUT_MS)
    pair = (node.others[0], node.fallbacks[0])

    effects = [node.receive(peer, ReplicaStored(request_number(begun))) for peer in (pair[first], pair[1 - first])]
    done = node.receive(node.fallbacks[1], ReplicaStored(request_number(begun)))

    assert [[type(answer) for answer in responses(each)] for each in (*effects, done)] == [[], [], [Done]]


def test_a_fallback_counts_once() -> None:
    node = NodeOfFive(down=2)
    begun = node.submit(put(1, node.name, w=3))

    effects = [node.receive(node.fallbacks[0], ReplicaStored(request_number(begun))) for _ in range(3)]

    assert [responses(each) for each in effects] == [[], [], []]


def test_an_unsolicited_fallback_does_not_count() -> None:
    node = NodeOfFive()
    begun = node.submit(put(1, node.name))

    assert responses(node.receive(node.fallbacks[0], ReplicaStored(request_number(begun)))) == []


def test_the_timeout_of_a_slow_peer_follows_its_usual_latency() -> None:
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


def test_fallback_latency_is_measured_from_its_own_request() -> None:
    """Otherwise one unresponsive owner would raise the other peers' timeouts up to tenfold."""
    node = NodeOfFive()
    begun = node.submit(put(1, node.name))
    node.advance(TIMEOUT_MS)

    node.receive(node.fallbacks[0], ReplicaStored(request_number(begun)))

    assert node.node._peer_timeouts.timeout_ms(node.fallbacks, 0) == TIMEOUT_MS


def test_unresponsive_unsuspected_owners_are_replaced_in_a_tenth_of_requests() -> None:
    """Under overload all owners are slow, and fallbacks would add more load."""
    node = NodeOfFive()
    puts = 200
    for number in range(puts):
        node.submit(put(number, node.name))

    effects = node.advance(TIMEOUT_MS)

    assert len(sent(effects, StoreHint)) == FALLBACK_BURST
    for number in range(puts):
        node.submit(put(puts + number, node.name))
    assert len(sent(node.advance(TIMEOUT_MS), StoreHint)) == puts // 10


def test_unresponsive_suspects_are_replaced_in_all_requests() -> None:
    node = NodeOfFive()
    for number in range(200):
        node.submit(put(number, node.name))
    seen = view(others="bcde", layout="abcde", number=2)
    suspected = tuple(
        type(each)(each.record, "suspect" if each.record.id in node.others else "alive", 0.0) for each in seen.members
    )
    node.step(ViewChanged(type(seen)(seen.number, seen.cluster, seen.constants, seen.me, suspected, seen.layout, 0)))

    assert len(sent(node.advance(TIMEOUT_MS), StoreHint)) == 400


def test_consecutive_write_timeouts_raise_a_suspicion_even_if_the_writes_succeed() -> None:
    node = NodeOfFive()
    responsive, silent = node.others

    reported = []
    for number in range(TIMEOUTS_MAX):
        begun = node.submit(put(number, node.name))
        node.receive(responsive, ReplicaStored(request_number(begun)))
        reported.append(path_losses(node.advance(TIMEOUT_MS)))

    assert reported == [[]] * (TIMEOUTS_MAX - 1) + [[PathLost(silent, "timeouts")]]


def test_concurrent_write_timeouts_raise_no_suspicion() -> None:
    node = NodeOfFive()
    for number in range(100):
        node.submit(put(number, node.name))

    assert path_losses(node.advance(TIMEOUT_MS)) == []


def test_an_owner_whose_answers_come_late_is_not_suspected_for_it() -> None:
    node = NodeOfFive()

    reported = []
    for number in range(2 * TIMEOUTS_MAX):
        begun = node.submit(put(number, node.name))
        reported += path_losses(node.advance(TIMEOUT_MS))
        for owner in node.others:
            node.receive(owner, ReplicaStored(request_number(begun)))

    assert reported == []


# Failed replicas


@pytest.mark.parametrize("reason", ["disk", "limit", "stale layout"])
def test_an_owner_that_rejects_a_write_is_replaced(reason: str) -> None:
    node = NodeOfFive()
    begun = node.submit(put(1, node.name))

    effects = node.receive(node.others[0], ReplicaRefused(request_number(begun), reason))

    assert hint_targets(effects) == {node.fallbacks[0]: (node.others[0],)}


def test_a_duplicate_rejection_counts_once() -> None:
    node = NodeOfFive()
    begun = node.submit(put(1, node.name))
    refusal = ReplicaRefused(request_number(begun), "disk")

    first, second = (node.receive(node.others[0], refusal) for _ in range(2))

    assert len(hint_targets(first)) == 1
    assert second == []


def test_an_unsolicited_rejection_is_ignored() -> None:
    node = NodeOfFive()
    begun = node.submit(put(1, node.name))

    assert node.receive(node.fallbacks[0], ReplicaRefused(request_number(begun), "disk")) == []


def test_a_full_fallback_is_replaced_by_the_next() -> None:
    node = NodeOfFive(down=1)
    begun = node.submit(put(1, node.name, w=3))

    refused = node.receive(node.fallbacks[0], ReplicaRefused(request_number(begun), "limit"))
    node.receive(node.others[0], ReplicaStored(request_number(begun)))
    done = node.receive(node.fallbacks[1], ReplicaStored(request_number(begun)))

    assert hint_targets(refused) == {node.fallbacks[1]: (node.others[1],)}
    assert [type(answer) for answer in responses(done)] == [Done]


def test_without_fallbacks_the_coordinator_stores_a_hint_that_does_not_count() -> None:
    node = NodeOfFive(down=1)
    begun = node.submit(put(1, node.name, w=3))

    for fallback in node.fallbacks:
        effects = node.receive(fallback, ReplicaRefused(request_number(begun), "limit"))

    assert responses(effects) == [OutcomeUnknown(request_id(1), 3, 1, "down: c")]
    assert list(node.hint_backlog) == [node.others[1]]


def test_a_fallback_that_goes_down_is_replaced() -> None:
    node = NodeOfFive(down=1)
    node.submit(put(1, node.name))

    effects = node.mark_down(node.others[1], node.fallbacks[0])

    assert hint_targets(effects) == {node.fallbacks[1]: (node.others[1],)}


def test_the_coordinator_stores_a_hint_for_an_owner_that_fails_after_the_response() -> None:
    node = NodeOfFive()
    begun = node.submit(put(1, node.name))
    node.receive(node.others[0], ReplicaStored(request_number(begun)))

    effects = node.mark_down(node.others[1])

    assert hint_targets(effects) == {}
    assert list(node.hint_backlog) == [node.others[1]]


def test_a_write_in_flight_on_a_broken_connection_is_hinted() -> None:
    """The write is never acknowledged, and ends before the peer is marked down."""
    node = LoneNode()
    begun = node.submit(put(1, b"k"))
    node.receive("b", ReplicaStored(request_number(begun)))

    node.step(PeerUnreachable("c"))

    assert list(node.node.replica.hints.backlogs) == ["c"]


def test_a_lost_owner_that_is_unresponsive_until_the_deadline_is_hinted() -> None:
    node = LoneNode()
    node.step(PeerUnreachable("c"))
    begun = node.submit(put(1, b"k"))
    node.receive("b", ReplicaStored(request_number(begun)))

    node.monotonic_ms += 1000
    node.step(Tick())

    assert list(node.node.replica.hints.backlogs) == ["c"]
    assert node.busy == {"hints for one target": 1}


# pw


def test_a_strict_write_counts_only_owners() -> None:
    node = NodeOfFive(down=1)
    begun = node.submit(put(1, node.name, pw=2))

    held = node.receive(node.fallbacks[0], ReplicaStored(request_number(begun)))
    done = node.receive(node.others[0], ReplicaStored(request_number(begun)))

    assert responses(held) == []
    assert [type(answer) for answer in responses(done)] == [Done]


def restarted(node: LoneNode, peer: str) -> list[Effect]:
    """Deliver a view in which the peer has restarted, and return the effects."""
    members = tuple(
        MemberView(member(peer, generation=2, version=2), "alive", 0.0) if known.record.id == peer else known
        for known in node.view.members
    )
    return node.step(ViewChanged(replace(node.view, number=2, members=members)))


def test_a_restart_voids_an_acknowledgement_and_the_write_is_resent() -> None:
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


def test_a_hello_from_a_later_process_voids_earlier_acknowledgements() -> None:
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
    again = node.receive("b", node.hello("b"), ReplicaStored(number))

    assert replica_recipients(lost) == ["b"]
    assert responses(by_the_other) == []
    assert [type(answer) for answer in responses(again)] == [Done]


def test_an_owner_that_acknowledged_and_went_down_is_awaited_until_it_restarts() -> None:
    node = LoneNode(limits=NodeLimits(w=3))
    number = request_number(node.submit(put(1)))
    node.receive("b", ReplicaStored(number))

    node.step(PeerUnreachable("b"))
    down = node.step(ViewChanged(view(number=2, down="b")))

    assert responses(down) == []


def test_a_rewritten_put_does_not_wait_for_responses_to_its_first_write() -> None:
    node = LoneNode(view(others="bcde", layout="abcde", n=5), limits=NodeLimits(w=3))
    number = request_number(node.submit(put(1)))
    node.receive("b", ReplicaStored(number))
    node.step(PeerUnreachable("b"))
    node.receive("c", stored_beside(number, (8, 1, 2)))
    node.receive("d", ReplicaStored(number))

    lost = [responses(node.step(PeerUnreachable(peer))) for peer in "bcd"]

    assert lost == [[], [], [OutcomeUnknown(request_id(1), needed=3, got=1, reason="unavailable: d, b, c")]]


def test_the_fallback_of_one_owner_does_not_compensate_for_the_exit_of_another() -> None:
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


def test_a_strict_write_fails_once_too_few_owners_remain_despite_fallbacks() -> None:
    node = NodeOfFive()
    begun = node.submit(put(1, node.name, pw=2))
    number = request_number(begun)

    first = node.receive(node.others[0], ReplicaRefused(number, "disk"))
    second = node.receive(node.others[1], ReplicaRefused(number, "disk"))

    assert responses(first) == []
    assert responses(second) == [OutcomeUnknown(request_id(1), 2, 1, "unavailable: b, c")]


def test_a_fallback_cannot_coordinate_a_strict_write() -> None:
    node = NodeOfFive(owning=False, down=3)

    assert [type(answer) for answer in responses(node.submit(put(1, node.name, pw=1)))] == [QuorumNotMet]


# A fallback coordinates


def test_without_reachable_owners_a_fallback_coordinates_and_stores_hints() -> None:
    node = NodeOfFive(owning=False, down=3)

    begun = node.submit(put(1, node.name))
    done = node.receive(node.fallbacks[0], ReplicaStored(request_number(begun)))

    (targets,) = hint_targets(begun).values()
    assert {*targets, *node.hint_backlog} == set(node.others)
    assert not set(targets) & set(node.hint_backlog)
    assert [type(answer) for answer in responses(done)] == [Done]


def test_a_fallback_without_hint_capacity_rejects_a_write() -> None:
    node = NodeOfFive(owning=False, down=3, limits=replace(LIMITS, hint_count_max=0))

    begun = node.submit(put(1, node.name))

    (refused,) = responses(begun)
    assert isinstance(refused, Refused) and refused.retry
    assert (hint_targets(begun), node.store.get(node.key), node.hint_backlog) == ({}, None, {})


def test_a_fallback_at_its_hint_limit_coordinates_again_after_it_has_delivered_its_hints() -> None:
    node = NodeOfFive(owning=False, down=3, limits=replace(LIMITS, hint_count_max=1))
    node.store_hint(*node.others, key=node.more_keys(1)[0])

    (refused,) = responses(node.submit(put(1, node.name, w=1)))
    for owner, hint in sent(node.mark_down() + node.advance(0), ReplayHint):
        node.receive(owner, ReplicaStored(hint.request))
    node.mark_down(*node.others)
    (done,) = responses(node.submit(put(2, node.name, w=1)))

    assert refused.retry and refused.reason.startswith(HINT_LIMIT.partition("{}")[0])
    assert type(done) is Done


def test_a_fallback_forwards_a_write_while_an_owner_is_up() -> None:
    node = NodeOfFive(owning=False, down=2)

    begun = node.submit(put(1, node.name))

    assert [(to, type(message)) for to, message in sent(begun, Forward)] == [(node.others[0], Forward)]
    assert node.store.get(node.key) is None


def test_a_node_outside_the_layout_forwards_to_a_fallback_if_no_owner_is_up() -> None:
    node = LoneNode(view(others="bcdef", layout="bcdef"))
    owners = node.node.placement.readers_of(node.key(b"k"))  # type: ignore[union-attr]
    node.step(ViewChanged(view(others="bcdef", layout="bcdef", number=2, down="".join(owners))))

    begun = node.submit(put(1, b"k"))

    ((to, _),) = sent(begun, Forward)
    assert to in set("bcdef") - set(owners)


def silent_owners(node: NodeOfFive, request: Put | Delete) -> list[Effect]:
    """Submit a request, and let each owner time out until the node coordinates it locally."""
    node.submit(request)
    for _ in node.others:
        effects = node.advance(PATIENCE * TIMEOUT_MS)
    return effects


def test_a_fallback_takes_over_an_unanswered_write_as_a_retry() -> None:
    node = NodeOfFive(owning=False)
    node.store_hint(node.others[0])

    taken_over = node.answer_reads(silent_owners(node, put(1, node.name, b"w", deadline_ms=9000)))

    ((_, message), *_) = sent(taken_over, StoreReplica)
    assert set(replica_recipients(taken_over)) == set(node.others)
    assert set(node.hint_backlog) == set(node.others)
    assert [(each.value, each.gone[-1]) for each in decode_record(message.record).siblings] == [(b"w", request_id(1))]


@pytest.mark.parametrize("limits", [NodeLimits(hint_count_max=0), NodeLimits(peer_bytes_max=1)])
def test_a_write_that_cannot_be_taken_over_has_an_unknown_outcome(limits: NodeLimits) -> None:
    """An owner may have applied the write, which a rejection would deny."""
    node = NodeOfFive(owning=False, limits=limits)

    effects = silent_owners(node, put(1, node.name, b"w", deadline_ms=9000))
    effects += node.advance(9000)

    assert [type(answer) for answer in responses(effects)] == [OutcomeUnknown]


def test_a_delete_that_cannot_be_taken_over_has_an_unknown_outcome() -> None:
    node = NodeOfFive(owning=False)

    effects = silent_owners(node, delete(1, node.name, deadline_ms=5000))
    effects += node.advance(5000)

    assert [type(answer) for answer in responses(effects)] == [OutcomeUnknown]


def test_a_write_dropped_by_full_owner_queues_is_not_taken_over() -> None:
    """The owners are overloaded, and hints would add to their load."""
    node = NodeOfFive(owning=False)
    node.submit(put(1, node.name))

    effects = [effect for owner in node.others * 3 for effect in node.step(PeerUnreachable(owner, full=True))]

    assert [type(answer) for answer in responses(effects)] == [OutcomeUnknown]
    assert (replica_recipients(effects), hint_targets(effects), node.hint_backlog) == ([], {}, {})


def test_a_write_in_flight_on_broken_owner_connections_is_taken_over() -> None:
    node = NodeOfFive(owning=False)
    node.submit(put(1, node.name))

    effects = [effect for owner in node.others * 3 for effect in node.step(PeerUnreachable(owner, full=False))]

    assert set(hint_targets(node.answer_reads(effects))) == {node.fallbacks[0]}
    assert responses(effects) == []


def test_a_tenth_of_writes_to_unresponsive_unsuspected_owners_are_taken_over() -> None:
    """The owners are only slow, and a second write with hints would add to their load."""
    node = NodeOfFive(owning=False)
    puts = 200
    for number in range(puts):
        node.submit(put(number, node.name, b"w", deadline_ms=9000))

    effects = [effect for _ in node.others for effect in node.advance(PATIENCE * TIMEOUT_MS)]

    taken_over = len(sent(node.answer_reads(effects), StoreReplica)) // len(node.others)
    assert FALLBACK_BURST <= taken_over < FALLBACK_BURST + puts // 10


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


def test_an_unsolicited_forwarded_response_is_ignored() -> None:
    node = NodeOfFive(owning=False)
    begun = node.submit(put(1, node.name))
    ((to, forward),) = sent(begun, Forward)

    other = next(owner for owner in node.others if owner != to)
    refused = node.receive(other, ReplicaRefused(forward.request, "disk"))  # type: ignore[attr-defined]

    assert refused == []


@pytest.mark.parametrize(("owners", "targets"), [("abc", ["c"]), ("abd", [])])
def test_an_unreachable_replica_gets_a_hint_only_if_it_is_still_an_owner(owners, targets) -> None:
    node = LoneNode(view(others="bcd"))
    node.receive("b", ReplicaStored(request_number(node.submit(put()))))
    layout = layout_owned_by(*[owners] * PARTITIONS, number=2)
    node.step(ViewChanged(view(others="bcd", number=2, layout=layout)))

    node.step(PeerUnreachable("c"))

    assert list(node.node.replica.hints.backlogs) == targets
