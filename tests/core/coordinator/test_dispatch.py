"""Forwarding client requests to a coordinator, or rejecting them."""

from functools import partial
from unittest.mock import ANY

import pytest
from support import nodes
from support.nodes import CLUSTER, LoneNode, delete, request_id, responses, sent, view

from zdynamo.core.coordinator.forwarding import CONDITIONAL_PATIENCE, HOPS_MAX, PATIENCE, REMEMBERED, Arrivals
from zdynamo.core.events import Effect, FromPeer, PeerUnreachable, Reply, Send, Tick, ViewChanged
from zdynamo.core.records.context import encode_context
from zdynamo.core.settings import NodeLimits
from zdynamo.core.store import OWN_KEYS
from zdynamo.protocol import codec
from zdynamo.protocol.client import (
    Absent,
    ConditionFailed,
    Delete,
    Done,
    Found,
    Get,
    ListKeys,
    OutcomeUnknown,
    Overloaded,
    Put,
    QuorumNotMet,
    Refused,
)
from zdynamo.protocol.peer import FetchReplica, Forward, Forwarded, Frame, StoreReplica

LIMITS = NodeLimits(replica_timeout_ms=100)
PATIENCE_MS = PATIENCE * LIMITS.replica_timeout_ms
put = partial(nodes.put, deadline_ms=5000)
get = partial(nodes.get, deadline_ms=5000)


def one_of_five() -> tuple[LoneNode, bytes]:
    """Return one node of five, and a key that it does not own."""
    node = LoneNode(view(me="a", others="bcde", layout="abcde"), limits=LIMITS)
    key = next(name for name in (b"%d" % number for number in range(99)) if "a" not in owners(node, name))
    return node, key


def owners(node: LoneNode, key: bytes) -> tuple[str, ...]:
    return node.node.placement.readers_of(node.key(key))  # type: ignore[union-attr]


def forwards(effects: list[Effect]) -> list[tuple[str, Forward]]:
    return sent(effects, Forward)  # type: ignore[return-value]


def after(node: LoneNode, ms: int) -> list[Effect]:
    node.monotonic_ms += ms
    return node.step(Tick())


def test_a_non_owner_forwards_a_put_to_one_owner_and_relays_the_response() -> None:
    node, key = one_of_five()

    ((owner, forward),) = forwards(node.submit(put(key=key)))
    effects = node.receive(owner, Forwarded(forward.request, Done(request_id(1), b"context")))

    assert owner in owners(node, key)
    assert (forward.hops, forward.deadline_ms, forward.message) == (1, 5000, put(key=key))
    assert effects == [Reply(b"client", Done(request_id(1), b"context"), after=0)]
    assert node.node.idle


def test_a_get_is_coordinated_where_it_arrives() -> None:
    node, key = one_of_five()

    assert forwards(node.submit(get(key=key))) == []


def test_requests_are_spread_over_the_owners() -> None:
    node, key = one_of_five()

    asked = {forwards(node.submit(put(number, key, context=b"seen")))[0][0] for number in range(30)}

    assert asked == set(owners(node, key))


def test_conditional_puts_of_a_key_are_forwarded_to_the_same_owner() -> None:
    node, key = one_of_five()

    asked = {forwards(node.submit(put(number, key, condition="absent")))[0][0] for number in range(30)}

    assert asked == {owners(node, key)[0]}


def test_a_slow_owner_is_skipped_and_the_next_receives_a_retry() -> None:
    node, key = one_of_five()

    asked = forwards(node.submit(put(key=key)))
    too_soon = after(node, PATIENCE_MS - 1)
    asked += forwards(after(node, 1))
    asked += forwards(after(node, PATIENCE_MS))
    nobody_left = forwards(after(node, PATIENCE_MS))

    assert (too_soon, nobody_left) == ([], [])
    assert {owner for owner, _ in asked} == set(owners(node, key))
    assert [forward.message.attempt for _, forward in asked] == [1, 2, 3]  # type: ignore[union-attr]
    assert [forward.deadline_ms for _, forward in asked] == [5000, 5000 - PATIENCE_MS, 5000 - 2 * PATIENCE_MS]


def test_the_first_success_of_several_is_the_answer_and_later_ones_are_dropped() -> None:
    node, key = one_of_five()
    ((first, forward),) = forwards(node.submit(put(key=key)))
    ((second, _),) = forwards(after(node, PATIENCE_MS))

    answered = node.receive(second, Forwarded(forward.request, Done(request_id(1), b"second")))
    late = node.receive(first, Forwarded(forward.request, Done(request_id(1), b"first")))

    assert responses(answered) == [Done(request_id(1), b"second")]
    assert late == []


def test_an_unreachable_node_is_skipped_immediately() -> None:
    node, key = one_of_five()
    ((first, _),) = forwards(node.submit(put(key=key)))

    ((second, forward),) = forwards(node.step(PeerUnreachable(first)))

    assert second != first
    assert forward.message.attempt == 2  # type: ignore[union-attr]


def test_an_unreachable_node_is_tried_last_until_it_responds() -> None:
    node, key = one_of_five()
    gone = owners(node, key)[0]
    node.step(PeerUnreachable(gone))

    asked = {forwards(node.submit(put(number, key, context=b"seen")))[0][0] for number in range(20)}
    node.reconnect(gone)
    again = {forwards(node.submit(put(number, key, context=b"seen")))[0][0] for number in range(30, 60)}

    assert asked == set(owners(node, key)) - {gone}
    assert again == set(owners(node, key))


def test_a_member_that_is_down_is_not_asked() -> None:
    node, key = one_of_five()
    down = owners(node, key)[0]
    node.step(ViewChanged(view(me="a", others="bcde", layout="abcde", number=2, down=down)))

    asked = {forwards(node.submit(put(number, key, context=b"seen")))[0][0] for number in range(30)}

    assert asked == set(owners(node, key)) - {down}


def test_an_unanswered_put_has_an_unknown_outcome_at_its_deadline() -> None:
    node, key = one_of_five()
    node.submit(put(key=key))

    effects = [effect for _ in range(60) for effect in after(node, 100)]

    assert [(type(each), each.needed, each.got) for each in responses(effects)] == [(OutcomeUnknown, 2, 0)]
    assert node.node.idle


def test_a_put_that_no_owner_answers_is_coordinated_locally_as_a_retry() -> None:
    node, key = one_of_five()
    node.submit(put(key=key))

    for _ in owners(node, key):
        taken_over = node.answer_reads(after(node, PATIENCE_MS))

    assert {to for to, _ in sent(taken_over, StoreReplica)} == set(owners(node, key))
    assert set(node.node.replica.hints.backlogs) == set(owners(node, key))


def test_with_all_owners_down_a_node_outside_the_layout_refuses_a_put_and_names_them() -> None:
    node = LoneNode(view(me="a", others="bcde", layout="bcd"), limits=LIMITS)
    node.step(ViewChanged(view(me="a", others="bcde", layout="bcd", number=2, down="bcd")))

    (refused,) = responses(node.submit(put()))

    assert isinstance(refused, Refused)
    assert refused.retry
    assert all(owner in refused.reason for owner in "bcd")


def test_a_request_is_forwarded_no_further_than_the_limit() -> None:
    node, key = one_of_five()

    below = node.receive("b", Forward(7, 5000, HOPS_MAX - 1, put(1, key)))
    beyond = node.receive("b", Forward(8, 5000, HOPS_MAX, put(2, key)))

    assert [forward.hops for _, forward in forwards(below)] == [HOPS_MAX]
    assert beyond == [Send("b", Forwarded(8, Refused(request_id(2), ANY, retry=True)))]


def test_a_late_forwarded_request_is_rejected_as_retryable() -> None:
    node = LoneNode()

    late = node.receive("b", Forward(7, 0, 1, put()))

    assert late == [Send("b", Forwarded(7, Refused.late(request_id(1))))]
    assert not node.store.has_records()


@pytest.mark.parametrize(
    ("confirmed", "late_ms", "expected"),
    [
        ({"sender", "receiver"}, 2 * LIMITS.clock_skew_ms + 10, Refused),
        ({"sender", "receiver"}, 2 * LIMITS.clock_skew_ms - 10, Done),
        ({"sender"}, 3_600_000, Done),
        ({"receiver"}, 3_600_000, Done),
    ],
)
def test_a_forward_that_a_link_has_held_past_its_deadline_is_refused_if_both_clocks_are_confirmed(
    confirmed, late_ms, expected
) -> None:
    sender, key = one_of_five()
    receiver = LoneNode()
    request = put(key=key, w=1)
    receiver.wall_ms += request.deadline_ms + late_ms
    for role in confirmed:
        {"sender": sender, "receiver": receiver}[role].confirm_clock()
    ((_, forward),) = forwards(sender.submit(request))

    ((_, forwarded),) = sent(receiver.receive("b", forward), Forwarded)

    assert type(forwarded.answer) is expected
    assert receiver.store.has_records() == (expected is Done)


def test_a_duplicated_forward_is_executed_once() -> None:
    """Otherwise the client could receive the duplicate's rejection while the original is written."""
    node = LoneNode()
    forward = Forward(7, 5000, 1, put(w=1))

    once = node.receive("b", forward)
    again = node.receive("b", forward)
    of_another = node.receive("c", forward)

    assert (len(sent(once, Forwarded)), again) == (1, [])
    assert len(sent(of_another, Forwarded)) == 1


def test_forwards_are_remembered_for_a_limited_time() -> None:
    arrivals = Arrivals()

    assert all(arrivals.is_new(("b", number)) for number in range(3 * REMEMBERED))
    assert not arrivals.is_new(("b", 3 * REMEMBERED - 1))
    assert not arrivals.is_new(("b", 2 * REMEMBERED))
    assert arrivals.is_new(("b", 0))


def test_an_owner_responds_to_the_forwarding_node() -> None:
    node = LoneNode()

    effects = node.receive("b", Forward(7, 5000, 1, put(w=1)))

    ((to, forwarded),) = sent(effects, Forwarded)
    assert to == "b"
    assert isinstance(forwarded.answer, Done)  # type: ignore[attr-defined]


def test_a_forward_can_be_encoded_for_any_attempt_number() -> None:
    node, key = one_of_five()
    effects = node.submit(put(key=key, attempt=1_000_000))

    effects += after(node, PATIENCE_MS)
    effects += after(node, PATIENCE_MS)

    assert len(forwards(effects)) == 3
    assert all(codec.encode(forward) for _, forward in forwards(effects))


@pytest.mark.parametrize("request_", [put(), get(), delete(1), ListKeys(request_id(1), "", 1000, "default", 0)])
def test_until_enough_members_have_joined_data_is_refused(request_: Put | Get | Delete | ListKeys) -> None:
    node = LoneNode(view(layout="a", min_members=4))

    effects = node.submit(request_)

    reason = "the cluster is forming: 3 of 4 members have joined, start the others"
    assert effects == [Reply(b"client", Refused(request_id(1), reason, retry=True))]


def test_over_its_limit_of_requests_a_node_is_overloaded_and_stages_nothing() -> None:
    node = LoneNode(limits=NodeLimits(requests_max=2))
    for number in range(2):
        node.submit(put(number, w=3))
    stored = list(node.store.scan(b"", OWN_KEYS))

    effects = node.submit(put(9, b"other", w=3))

    assert responses(effects) == [Overloaded(request_id(9), 50)]
    assert list(node.store.scan(b"", OWN_KEYS)) == stored


def test_a_replica_that_refuses_counts_as_missing() -> None:
    node = LoneNode(view(down="c"))
    effects = node.submit(put())
    ((_, message),) = sent(effects, StoreReplica)

    lost = node.step(PeerUnreachable("b"))

    assert responses(lost) == [OutcomeUnknown(request_id(1), 2, 1, "down: c; unavailable: b")]
    assert message.request  # type: ignore[attr-defined]


def test_with_too_few_replicas_up_nothing_is_written() -> None:
    node = LoneNode(view(down="bc"))

    effects = node.submit(put())

    assert responses(effects) == [QuorumNotMet(request_id(1), 2, 1, "down: b, c")] or responses(effects) == [
        QuorumNotMet(request_id(1), 2, 1, "down: c, b")
    ]
    assert not node.store.has_records()


def test_queueing_time_counts_against_a_forwarded_request() -> None:
    node = LoneNode()
    request = put(deadline_ms=400)
    first, second = (Frame(CLUSTER, "b", 1, "a", 1, (Forward(number, 300, 1, request),)) for number in (7, 8))

    in_time = node.step(FromPeer(first, waited_ms=299))
    late = node.step(FromPeer(second, waited_ms=300))

    assert len(sent(in_time, StoreReplica)) == 2
    assert sent(late, Forwarded) == [("b", Forwarded(8, Refused.late(request_id(1))))]


def test_a_write_whose_owner_reports_an_unknown_outcome_is_coordinated_by_the_forwarding_node() -> None:
    node, key = one_of_five()
    ((owner, forward),) = sent(node.submit(put(key=key)), Forward)

    effects = node.receive(owner, Forwarded(forward.request, OutcomeUnknown(forward.message.request, 2, 1)))

    assert responses(effects) == []
    assert sorted(to for to, _ in sent(effects, FetchReplica)) == sorted(owners(node, key))


def test_a_write_that_no_owner_has_a_quorum_for_is_coordinated_by_the_node_that_reaches_them() -> None:
    node, key = one_of_five()
    effects, tried = node.submit(put(key=key)), []

    while forwards := sent(effects, Forward):
        ((owner, forward),) = forwards
        tried.append(owner)
        effects = node.receive(owner, Forwarded(forward.request, QuorumNotMet(request_id(1), 2, 1)))

    assert sorted(tried) == sorted(to for to, _ in sent(effects, StoreReplica)) == sorted(owners(node, key))


def test_after_a_definite_failure_the_next_node_receives_a_first_attempt() -> None:
    node, key = one_of_five()
    ((first, forward),) = sent(node.submit(put(key=key)), Forward)

    again = node.receive(first, Forwarded(forward.request, Refused(request_id(1), "stopping", retry=True)))

    assert [message.message.attempt for _, message in sent(again, Forward)] == [1]


def test_a_condition_that_failed_at_the_only_node_asked_is_the_answer() -> None:
    node, key = one_of_five()
    ((owner, forward),) = forwards(node.submit(put(key=key, condition="absent")))

    effects = node.receive(owner, Forwarded(forward.request, ConditionFailed(request_id(1), b"context")))

    assert responses(effects) == [ConditionFailed(request_id(1), b"context")]
    assert node.node.idle


def test_a_condition_that_failed_after_an_attempt_that_may_have_been_written_leaves_the_outcome_unknown() -> None:
    node, key = one_of_five()
    ((first, _),) = forwards(node.submit(put(key=key, condition="absent")))
    ((second, forward),) = forwards(node.step(PeerUnreachable(first)))

    effects = node.receive(second, Forwarded(forward.request, ConditionFailed(request_id(1), b"context")))

    assert responses(effects) == [OutcomeUnknown(request_id(1), 1, 0, "unavailable: c")]


def test_a_condition_that_failed_because_a_slow_attempt_was_written_is_not_the_answer() -> None:
    node, key = one_of_five()
    ((first, _),) = forwards(node.submit(put(key=key, condition="absent")))
    ((second, forward),) = forwards(after(node, CONDITIONAL_PATIENCE * PATIENCE_MS))

    failed = node.receive(second, Forwarded(forward.request, ConditionFailed(request_id(1), b"context")))
    ((confirmer, retry),) = forwards(node.receive(first, Forwarded(forward.request, Done(request_id(1), b"first"))))
    done = node.receive(first, Forwarded(retry.request, Done(request_id(1), b"mine")))

    assert failed == []
    assert (confirmer, retry.message.attempt) == (first, 3)
    assert retry.request != forward.request
    assert responses(done) == [Done(request_id(1), b"mine")]


def test_a_callback_receives_the_response_of_a_get_without_expired_values():
    node = LoneNode(view(others="", layout="a"))
    node.submit(put(ttl_ms=100))
    received = []

    for _ in range(2):
        node.step(Tick())
        due_ms = node.monotonic_ms + 1_000
        effects = node.node._dispatcher.route(lambda each: received.append(each) or [], get(), due_ms)
        node.wall_ms += 1_000
        node.monotonic_ms += 1_000

    assert ([type(each) for each in received], effects) == ([Found, Absent], [])


def test_puts_without_a_context_are_all_forwarded_to_the_first_owner() -> None:
    node, key = one_of_five()

    targets = {to for number in range(3) for to, _ in forwards(node.submit(put(number, key)))}

    assert targets == {owners(node, key)[0]}


@pytest.mark.parametrize("has_context", [False, True])
def test_deletes_are_all_forwarded_to_the_first_owner(has_context: bool) -> None:
    node, key = one_of_five()
    context = encode_context(((1, 1, 1),), node.key(key)) if has_context else b""

    targets = {to for number in range(3) for to, _ in forwards(node.submit(delete(number, key, context=context)))}

    assert targets == {owners(node, key)[0]}


def test_a_write_that_an_owner_refuses_is_not_coordinated_by_the_forwarding_node() -> None:
    node, key = one_of_five()
    ((owner, forward),) = forwards(node.submit(put(key=key)))
    refusal = Refused(request_id(1), "the key has too many siblings")

    effects = node.receive(owner, Forwarded(forward.request, refusal))

    assert effects == [Reply(b"client", refusal)]


def test_the_forwarding_node_does_not_coordinate_a_write_after_its_deadline() -> None:
    node, key = one_of_five()
    ((owner, forward),) = forwards(node.submit(put(key=key)))
    node.monotonic_ms += 5000

    effects = node.receive(owner, Forwarded(forward.request, OutcomeUnknown(request_id(1), 2, 1)))

    assert effects == [Reply(b"client", OutcomeUnknown(request_id(1), 1, 0))]
