"""Batched puts and gets share one message per owner, and have the same results as single requests."""

import pytest
from msgspec.structs import replace
from support.nodes import (
    PARTITIONS,
    LoneNode,
    delete,
    get,
    layout_changing,
    layout_owned_by,
    put,
    request_id,
    responses,
    sent,
    stored_beside,
    view,
)

from zdynamo.core.coordinator.batch import BATCH_BYTES_MAX
from zdynamo.core.events import Effect, PeerUnreachable, Send, Tick, ViewChanged
from zdynamo.core.records.record import EMPTY, Record, Sibling, decode_record, digest_of, encode_record, write
from zdynamo.core.settings import NodeLimits
from zdynamo.protocol.client import Absent, ClientRequest, Done, Found, OutcomeUnknown, Overloaded, Refused
from zdynamo.protocol.peer import (
    BatchedKey,
    FetchReplica,
    FetchReplicas,
    ReplicaFetched,
    ReplicaRefused,
    ReplicasAgreed,
    ReplicaStored,
    StoreHint,
    StoreReplica,
    StoreReplicas,
)
from zdynamo.protocol.traces import packed

TIMEOUT_MS = 100
ANOTHER_CLIENT = 1 << 64
TRACED = packed(1, 2, 1)


def puts(*names: bytes, **fields: object) -> list[ClientRequest]:
    return [put(number, name, name.upper(), **fields) for number, name in enumerate(names, 1)]  # type: ignore[arg-type]


def gets(*names: bytes, **fields: object) -> list[ClientRequest]:
    return [get(number, name, **fields) for number, name in enumerate(names, 100)]  # type: ignore[arg-type]


def grouped(effects: list[Effect], kind: type[StoreReplicas] | type[FetchReplicas] = StoreReplicas) -> StoreReplicas:
    """Return the batch message sent to both peers."""
    (first, message), (second, same) = sent(effects, kind)
    assert {first, second} == {"b", "c"} and message is same
    return message  # type: ignore[return-value]


def response_types(effects: list[Effect]) -> dict[int, type]:
    """Return the client responses by request number."""
    return {int.from_bytes(answer.request, "big"): type(answer) for answer in responses(effects)}


def written(node: LoneNode, *names: bytes) -> None:
    """Write these keys to all replicas."""
    group = grouped(node.submit(*puts(*names)))
    for peer in "bc":
        node.receive(peer, ReplicasAgreed(group.request))


def concurrent(name: bytes, node: LoneNode) -> tuple[bytes, Record]:
    """Return a concurrent write of the key through another coordinator."""
    dot = (77, 1, 1)
    sibling = Sibling(dot, node.wall_ms << 16, 0, False, "", b"other", request_id(ANOTHER_CLIENT))
    return node.key(name), write(EMPTY, EMPTY.clock, sibling)


def test_batched_puts_share_one_message_and_response_per_owner() -> None:
    node = LoneNode()

    begun = node.submit(*puts(b"one", b"two", b"three"))
    first = node.receive("b", ReplicasAgreed(grouped(begun).request))
    second = node.receive("c", ReplicasAgreed(grouped(begun).request))

    assert [one.key for one in grouped(begun).group] == [node.key(name) for name in (b"one", b"two", b"three")]
    assert [decode_record(one.record).siblings[0].value for one in grouped(begun).group] == [b"ONE", b"TWO", b"THREE"]
    assert (response_types(begun), response_types(first), second) == ({}, {1: Done, 2: Done, 3: Done}, [])
    assert node.busy == {}


def test_batched_gets_complete_when_another_owner_has_matching_records() -> None:
    node = LoneNode()
    written(node, b"one", b"two")

    begun = node.submit(*gets(b"one", b"two", b"none"))
    first = node.receive("b", ReplicasAgreed(grouped(begun, FetchReplicas).request))
    second = node.receive("c", ReplicasAgreed(grouped(begun, FetchReplicas).request))

    found = {int.from_bytes(answer.request, "big"): answer for answer in responses(first)}
    assert {number: type(answer) for number, answer in found.items()} == {100: Found, 101: Found, 102: Absent}
    assert found[101].siblings[0].value == b"TWO"  # type: ignore[union-attr]
    assert (response_types(begun), second, node.busy) == ({}, [], {})


def test_the_context_of_a_batched_put_covers_it() -> None:
    node = LoneNode()
    begun = node.submit(*puts(b"one", b"two"))
    first, _ = responses(node.receive("b", ReplicasAgreed(grouped(begun).request)))
    assert isinstance(first, Done)

    node.submit(put(9, b"one", b"over", context=first.context))

    (left,) = decode_record(node.record(node.key(b"one"))).siblings
    assert left.value == b"over"


def test_a_duplicate_request_is_written_once() -> None:
    node = LoneNode()
    written(node, b"one", b"two")
    before = node.record(node.key(b"one"))

    node.submit(*puts(b"one", b"two"))

    assert node.record(node.key(b"one")) == before


def test_a_delayed_put_in_a_batch_keeps_a_later_write_of_its_client() -> None:
    node = LoneNode()
    node.submit(put(7, b"one", b"later"))

    begun = node.submit(put(3, b"one", b"late"), put(ANOTHER_CLIENT, b"two"))

    assert {sibling.value for sibling in decode_record(grouped(begun).group[0].record).siblings} == {b"later", b"late"}


def test_puts_with_different_quorums_are_batched_separately() -> None:
    node = LoneNode()

    begun = node.submit(*puts(b"one", b"two"), *[put(number, b"%d" % number, w=3) for number in (8, 9)])
    agreed = [
        node.receive("b", ReplicasAgreed(message.request)) for to, message in sent(begun, StoreReplicas) if to == "b"
    ]  # type: ignore[attr-defined]
    rest = [
        node.receive("c", ReplicasAgreed(message.request)) for to, message in sent(begun, StoreReplicas) if to == "c"
    ]  # type: ignore[attr-defined]

    assert [response_types(effects) for effects in agreed] == [{1: Done, 2: Done}, {}]
    assert [response_types(effects) for effects in rest] == [{}, {8: Done, 9: Done}]


def test_an_individual_replica_response_does_not_delay_the_batch() -> None:
    """The replica has a sibling unknown to the coordinator, so that put is rewritten to cover both."""
    node = LoneNode()
    begun = node.submit(*puts(b"one", b"two", b"three"))
    request = grouped(begun).request

    first = node.receive("b", ReplicasAgreed(request, (1,)), stored_beside(request + 2, (77, 1, 1), write=2))
    ((_, again), _) = sent(first, StoreReplica)
    last = node.receive("c", ReplicaStored(again.request))  # type: ignore[attr-defined]

    node.receive("b", ReplicaStored(again.request))  # type: ignore[attr-defined]
    node.receive("c", ReplicasAgreed(request))

    assert response_types(first) == {1: Done, 3: Done}
    assert (77, 1, 1) in decode_record(again.record).clock.entries  # type: ignore[attr-defined]
    assert response_types(last) == {2: Done}
    assert node.busy == {}


def test_a_rejected_put_continues_individually_and_the_others_complete() -> None:
    node = LoneNode()
    request = grouped(node.submit(*puts(b"one", b"two"))).request

    first = node.receive("b", ReplicasAgreed(request, (0,)), ReplicaRefused(request + 1, "disk"))
    second = node.receive("c", ReplicasAgreed(request))

    assert (response_types(first), response_types(second)) == ({2: Done}, {1: Done})


def test_a_read_of_divergent_replicas_returns_both_values_and_repairs_them() -> None:
    node = LoneNode()
    written(node, b"one", b"two")
    key, other = concurrent(b"one", node)
    request = grouped(node.submit(*gets(b"one", b"two")), FetchReplicas).request

    answer = ReplicaFetched(request + 1, True, 0, encode_record(other))
    first = node.receive("b", ReplicasAgreed(request, (0,)), answer)
    second = node.receive("c", ReplicasAgreed(request))

    (one,) = [answer for answer in responses(first) if answer.request == request_id(100)]
    assert isinstance(one, Found) and {sibling.value for sibling in one.siblings} == {b"ONE", b"other"}
    assert response_types(first)[101] is Found
    assert {to for to, repair in sent(second, StoreReplica) if repair.key == key} == {"b", "c"}  # type: ignore[attr-defined]


@pytest.mark.parametrize("late", ["agrees", "is gone"])
def test_a_request_split_from_a_slow_batch_still_accepts_its_response(late: str) -> None:
    node = LoneNode(limits=NodeLimits(w=3, replica_timeout_ms=TIMEOUT_MS))
    request = grouped(node.submit(*puts(b"one", b"two"))).request
    node.receive("b", ReplicasAgreed(request))
    node.monotonic_ms += TIMEOUT_MS
    waits = node.step(Tick())

    ended = node.receive("c", ReplicasAgreed(request)) if late == "agrees" else node.step(PeerUnreachable("c"))

    assert response_types(waits) == {}
    assert set(response_types(ended)) == {1, 2}
    assert (set(response_types(ended).values()) == {Done}) is (late == "agrees")


@pytest.mark.parametrize(("requests", "kind"), [(puts, StoreReplicas), (gets, FetchReplicas)])
def test_a_batch_stays_whole_until_it_is_later_than_its_replicas_have_been(requests, kind) -> None:
    node = LoneNode(limits=NodeLimits(replica_timeout_ms=TIMEOUT_MS))
    earlier = grouped(node.submit(*puts(b"one", b"two")))
    node.monotonic_ms += 2 * TIMEOUT_MS
    for peer in "bc":
        node.receive(peer, ReplicasAgreed(earlier.request))
    grouped(node.submit(*requests(b"three", b"four")), kind)

    operations = []
    for _ in range(4):
        node.monotonic_ms += TIMEOUT_MS
        node.step(Tick())
        operations.append(node.busy["operations"])

    assert operations == [1, 1, 1, 3]  # At twice the earlier latency, each request continues alone.


def test_a_peer_lost_after_the_response_gets_hints_for_the_whole_batch() -> None:
    node = LoneNode()
    request = grouped(node.submit(*puts(b"one", b"two"))).request
    node.receive("b", ReplicasAgreed(request))

    node.step(PeerUnreachable("c"))

    assert node.node.replica.hints.backlogs["c"].count == 2


def test_a_peer_that_is_lost_before_the_answer_is_replaced_for_each_key() -> None:
    node = LoneNode(view(others="bcd", layout="abcd"))
    names = [name for name in (b"%d" % number for number in range(50)) if node.node.placement.peers[node.key(name)[1]]]  # type: ignore[union-attr]
    begun = node.submit(*[put(number, name) for number, name in enumerate(names, 1)])
    with_b = {one.key for to, message in sent(begun, StoreReplicas) if to == "b" for one in message.group}  # type: ignore[attr-defined]

    lost = node.step(PeerUnreachable("b"))

    assert with_b and {hint.key for _, hint in sent(lost, StoreHint)} == with_b  # type: ignore[attr-defined]
    assert {hint.targets for _, hint in sent(lost, StoreHint)} == {("b",)}  # type: ignore[attr-defined]


def test_a_batch_acknowledgement_is_void_when_its_process_exits() -> None:
    node = LoneNode(limits=NodeLimits(w=3))
    request = grouped(node.submit(*puts(b"one", b"two"))).request
    node.receive("b", ReplicasAgreed(request))

    node.receive("b", node.hello("b", generation=2))
    short = node.receive("c", ReplicasAgreed(request))

    assert response_types(short) == {}


@pytest.mark.parametrize("hellos", [0, 1])
def test_a_late_acknowledgement_is_void_once_gossip_has_reported_a_restart(hellos) -> None:
    node = LoneNode()
    greeting = [node.hello("b")] * hellos
    request = grouped(node.submit(*puts(b"one", b"two"))).request
    a, b, c = node.view.members
    restarted = replace(b, record=replace(b.record, generation=2, version=2))

    node.step(ViewChanged(replace(node.view, number=2, members=(a, restarted, c))))
    late = node.receive("b", *greeting, ReplicasAgreed(request))

    assert response_types(late) == {}


def test_an_acknowledgement_under_the_old_layout_does_not_count_for_new_owners() -> None:
    """One partition or more goes from `c` to `d`."""
    node = LoneNode(view(others="bcd", layout="abc"), limits=NodeLimits(w=2))
    request = grouped(node.submit(*puts(b"one", b"two", b"three", b"four"))).request

    again = node.step(ViewChanged(view(others="bcd", layout=layout_changing("abc", "abd"), number=2)))
    changing = {message.request for _, message in sent(again, StoreReplica)}  # type: ignore[attr-defined]
    late = node.receive("b", ReplicasAgreed(request))

    assert changing and len(response_types(late)) == 4 - len(changing)


@pytest.mark.parametrize(
    "other",
    [
        delete(9, b"one"),
        put(9, b"one", attempt=2),
        put(9, b"one", condition="absent"),
        put(9, b"one", trace=TRACED),
        put(9, b"one", b"x" * 2**15),
    ],
    ids=["a delete", "a second attempt", "a condition", "traced", "large"],
)
def test_an_unbatchable_request_is_sent_individually_and_in_order(other: ClientRequest) -> None:
    node = LoneNode(view(layout=layout_owned_by(*["abc"] * PARTITIONS)))

    begun = node.submit(*puts(b"one", b"two"), other)

    assert len(grouped(begun).group) == 2
    kinds = [type(effect.message) for effect in begun if hasattr(effect, "message")]
    assert kinds[:2] == [StoreReplicas, StoreReplicas]


def test_a_traced_get_is_not_batched() -> None:
    begun = LoneNode().submit(*gets(b"one", b"two"), get(9, b"one", trace=TRACED))

    assert len(grouped(begun, FetchReplicas).group) == 2
    assert len(sent(begun, FetchReplica)) == 2


def test_batched_requests_count_as_in_progress() -> None:
    node = LoneNode(limits=NodeLimits(requests_max=2))

    begun = node.submit(*puts(b"one", b"two", b"three"))

    assert response_types(begun) == {3: Overloaded}


def test_a_batch_respects_the_backlog_limit_of_a_peer() -> None:
    node = LoneNode(limits=NodeLimits(peer_bytes_max=10_000))

    node.submit(*[put(number, b"%d" % number, bytes(1_000)) for number in range(100)])

    assert 10_000 <= node.busy["bytes sent to one peer"] < 12_000


def test_many_puts_form_several_batches_and_keep_their_own_deadlines() -> None:
    node = LoneNode(limits=NodeLimits(replica_timeout_ms=TIMEOUT_MS))
    many = [put(number, b"%d" % number, bytes(10_000), deadline_ms=149 - number) for number in range(100)]

    begun = node.submit(*many)
    sizes = [sum(len(one.record) for one in message.group) for to, message in sent(begun, StoreReplicas) if to == "b"]  # type: ignore[attr-defined]
    node.monotonic_ms += 60
    late = node.step(Tick())

    assert len(sizes) > 1 and max(sizes) < BATCH_BYTES_MAX + 2**14
    assert response_types(late) == dict.fromkeys(range(89, 100), OutcomeUnknown)


def test_a_late_acknowledgement_counts_until_the_last_deadline() -> None:
    node = LoneNode(limits=NodeLimits(replica_timeout_ms=TIMEOUT_MS))
    request = grouped(node.submit(put(1, b"one", deadline_ms=200), put(2, b"two", deadline_ms=1_000))).request
    for _ in range(5):
        node.monotonic_ms += TIMEOUT_MS
        node.step(Tick())

    assert response_types(node.receive("b", ReplicasAgreed(request))) == {2: Done}


def test_a_get_with_r_1_sends_no_message() -> None:
    node = LoneNode()

    begun = node.submit(*gets(b"one", b"two", r=1))

    assert (response_types(begun), sent(begun, FetchReplicas)) == ({100: Absent, 101: Absent}, [])


def test_a_strict_get_split_from_its_batch_counts_only_settled_owners() -> None:
    node = LoneNode()
    written(node, b"one", b"two")
    request = grouped(node.submit(*gets(b"one", b"two", pr=2)), FetchReplicas).request

    unsure = ReplicaFetched(request + 1, False, 0, node.record(node.key(b"one")))
    first = node.receive("b", ReplicasAgreed(request, (0,)), unsure)
    second = node.receive("c", ReplicasAgreed(request))

    assert (response_types(first), response_types(second)) == ({101: Found}, {100: Found})


def test_a_get_split_from_its_batch_keeps_the_responses_so_far() -> None:
    node = LoneNode()
    written(node, b"one", b"two")
    _, other = concurrent(b"one", node)
    request = grouped(node.submit(*gets(b"one", b"two", r=3)), FetchReplicas).request
    node.receive("b", ReplicasAgreed(request))

    last = node.receive("c", ReplicasAgreed(request, (0,)), ReplicaFetched(request + 1, True, 0, encode_record(other)))

    assert response_types(last) == {100: Found, 101: Found}


def test_a_batch_with_a_single_peer_leaves_no_state() -> None:
    node = LoneNode(view(others="b", layout="ab"))
    ((_, stores),) = sent(node.submit(*puts(b"one", b"two")), StoreReplicas)
    node.receive("b", ReplicasAgreed(stores.request))  # type: ignore[attr-defined]
    ((_, asks),) = sent(node.submit(*gets(b"one", b"two")), FetchReplicas)

    assert response_types(node.receive("b", ReplicasAgreed(asks.request))) == {100: Found, 101: Found}  # type: ignore[attr-defined]
    assert node.busy == {}


@pytest.mark.parametrize("together", [True, False])
def test_w_is_capped_at_the_number_of_owners(together: bool) -> None:
    """This also holds for split and unbatched requests."""
    node = LoneNode(view(others="b", layout="ab"), limits=NodeLimits(replica_timeout_ms=TIMEOUT_MS))
    begun = node.submit(put(1, b"one", w=3), put(2, b"two", w=3) if together else get(2, b"two", r=1))
    ((_, message),) = sent(begun, StoreReplicas if together else StoreReplica)
    node.monotonic_ms += TIMEOUT_MS
    node.step(Tick())

    agreed = ReplicasAgreed(message.request) if together else ReplicaStored(message.request)  # type: ignore[attr-defined]
    ended = node.receive("b", agreed)

    assert response_types(ended) == ({1: Done, 2: Done} if together else {1: Done})


def test_puts_of_one_key_stay_ordered_across_quorums() -> None:
    node = LoneNode()

    begun = node.submit(
        put(ANOTHER_CLIENT + 1, b"x"),
        put(1, b"k", b"first", w=3),
        put(ANOTHER_CLIENT + 2, b"k", b"second"),
        put(2, b"y", w=3),
    )

    to_b = [effect.message for effect in begun if isinstance(effect, Send) and effect.to == "b"]
    records = [
        one.record for message in to_b for one in getattr(message, "group", (message,)) if one.key == node.key(b"k")
    ]
    assert [decode_record(record).siblings[0].value for record in records] == [b"first", b"second"]


def test_a_get_compares_the_record_stored_when_it_is_sent() -> None:
    """A later put is sent first, so an earlier digest would cause a needless repair of all owners."""
    node = LoneNode()
    written(node, b"one", b"two")

    begun = node.submit(*gets(b"one", b"two"), put(7, b"one", b"new"), put(8, b"two", b"new"))

    known = [one.known for one in grouped(begun, FetchReplicas).group]  # type: ignore[attr-defined]
    assert known == [digest_of(node.record(node.key(name))) for name in (b"one", b"two")]


def test_reads_lingering_for_an_unresponsive_owner_are_counted_and_end() -> None:
    node = LoneNode(limits=NodeLimits(replica_timeout_ms=TIMEOUT_MS))
    written(node, b"one", b"two")
    request = grouped(node.submit(*gets(b"one", b"two", deadline_ms=60_000)), FetchReplicas).request
    node.receive("b", ReplicasAgreed(request))
    lingering = node.busy

    node.monotonic_ms += 10 * TIMEOUT_MS
    node.step(Tick())

    assert lingering["reads that linger"] == 2
    assert lingering["bytes in flight"] == sum(len(node.record(node.key(name))) for name in (b"one", b"two"))
    assert node.busy == {}


def test_a_recovering_coordinator_sends_no_digests() -> None:
    node = LoneNode(view(took_over=True))

    assert sent(node.submit(*gets(b"one", b"two")), FetchReplicas) == []


def test_a_full_disk_rejects_batched_puts() -> None:
    node = LoneNode()
    node.store.disk_space = "little"

    assert response_types(node.submit(*puts(b"one", b"two"))) == {1: Refused, 2: Refused}


def test_batched_puts_to_an_unconfigured_bucket_are_rejected() -> None:
    node = LoneNode(limits=NodeLimits(buckets="named"))

    assert response_types(node.submit(*puts(b"one", b"two", bucket="other"))) == {1: Refused, 2: Refused}


def test_a_stale_context_covers_nothing_that_came_later() -> None:
    node = LoneNode()
    begun = node.submit(*puts(b"one", b"two"))
    first, _ = responses(node.receive("b", ReplicasAgreed(grouped(begun).request)))
    assert isinstance(first, Done)
    node.submit(put(ANOTHER_CLIENT, b"one", b"later"))

    node.submit(put(9, b"one", b"stale", context=first.context), put(10, b"two"))

    assert {sibling.value for sibling in decode_record(node.record(node.key(b"one"))).siblings} == {b"later", b"stale"}


class TestReplica:
    """The replica's handling of batches."""

    def test_a_replica_stores_a_batch_and_responds_once(self) -> None:
        coordinator, replica = LoneNode(), LoneNode(view("b", "ac"))
        message = grouped(coordinator.submit(*puts(b"one", b"two")))

        (answer,) = sent(replica.receive("a", message), ReplicasAgreed)

        assert answer == ("a", ReplicasAgreed(message.request))
        for one in message.group:
            assert replica.record(one.key) == one.record

    def test_a_replica_with_additional_siblings_responds_individually(self) -> None:
        coordinator, replica = LoneNode(), LoneNode(view("b", "ac"))
        key, other = concurrent(b"two", replica)
        replica.receive("c", StoreReplica(1, 1000, 1, 0, key, encode_record(other)))
        message = grouped(coordinator.submit(*puts(b"one", b"two")))

        replies = replica.receive("a", message)

        assert sent(replies, ReplicasAgreed) == [("a", ReplicasAgreed(message.request, (1,)))]
        ((_, stored),) = sent(replies, ReplicaStored)
        assert stored.request == message.request + 2 and (77, 1, 1) in stored.beyond  # type: ignore[attr-defined]

    def test_a_replica_reports_matching_records(self) -> None:
        replica = LoneNode(view("b", "ac"))
        key, held = concurrent(b"one", replica)
        replica.receive("c", StoreReplica(1, 1000, 1, 0, key, encode_record(held)))
        same, other = BatchedKey(0, key, digest_of(encode_record(held))), BatchedKey(0, key, 5)
        nothing = BatchedKey(0, replica.key(b"no"), 0)

        replies = replica.receive("a", FetchReplicas(7, 1000, 1, (same, other, nothing)))

        assert sent(replies, ReplicasAgreed) == [("a", ReplicasAgreed(7, (1,)))]
        assert sent(replies, ReplicaFetched) == [("a", ReplicaFetched(9, True, 0, encode_record(held)))]

    def test_a_replica_that_an_interrupted_pass_left_one_round_behind_matches(self) -> None:
        replica = LoneNode(view("b", "ac"))

        replies = replica.receive("a", FetchReplicas(7, 1000, 1, (BatchedKey(1, replica.key(b"no"), 0),)))

        assert sent(replies, ReplicasAgreed) == [("a", ReplicasAgreed(7, ()))]

    @pytest.mark.parametrize(("round", "took_over"), [(2, False), (0, True)], ids=["an old copy", "recovering"])
    def test_a_recovering_replica_reports_no_match(self, round: int, took_over: bool) -> None:
        replica = LoneNode(view("b", "ac", took_over=took_over))

        replies = replica.receive("a", FetchReplicas(7, 1000, 1, (BatchedKey(round, replica.key(b"no"), 0),)))

        assert sent(replies, ReplicasAgreed) == [("a", ReplicasAgreed(7, (0,)))]
        assert sent(replies, ReplicaFetched) == [("a", ReplicaFetched(8, not took_over, 0, b"", False, took_over))]

    def test_a_non_owner_stores_nothing(self) -> None:
        coordinator, other = LoneNode(), LoneNode(view("d", "abc", layout="abc"))
        message = grouped(coordinator.submit(*puts(b"one", b"two")))

        replies = other.receive("a", message)

        assert sent(replies, ReplicasAgreed) == [("a", ReplicasAgreed(message.request, (0, 1)))]
        assert len(sent(replies, ReplicaRefused)) == 2
        assert not other.record(message.group[0].key)

    def test_an_invalid_storage_key_is_rejected_and_the_rest_are_stored(self) -> None:
        coordinator, replica = LoneNode(), LoneNode(view("b", "ac"))
        message = grouped(coordinator.submit(*puts(b"one", b"two")))
        broken = StoreReplicas(5, 1000, 1, (type(message.group[0])(0, b"", b""), message.group[1]))

        replies = replica.receive("a", broken)

        assert sent(replies, ReplicasAgreed) == [("a", ReplicasAgreed(5, (0,)))]
        assert sent(replies, ReplicaRefused) == [("a", ReplicaRefused(6, "malformed"))]
        assert replica.record(message.group[1].key)

    def test_items_from_another_layout_are_checked_individually(self) -> None:
        coordinator, replica = LoneNode(), LoneNode(view("b", "ac"))
        message = grouped(coordinator.submit(*puts(b"one", b"two")))
        newer = StoreReplicas(message.request, 1000, 2, message.group)

        waits = replica.receive("a", newer)

        assert sent(waits, ReplicasAgreed) == [("a", ReplicasAgreed(message.request, (0, 1)))]
        assert sent(waits, ReplicaStored) == []
        assert not replica.record(message.group[0].key)


def test_a_replica_that_agrees_twice_with_a_batch_of_gets_is_one_copy() -> None:
    node = LoneNode()
    (replica, fetch), _ = sent(node.submit(get(1, b"x", r=3), get(2, b"y", r=3)), FetchReplicas)
    agreed = ReplicasAgreed(fetch.request, ())

    assert responses(node.receive(replica, agreed, agreed)) == []
