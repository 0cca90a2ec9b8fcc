import tracemalloc

import pytest
from msgspec.structs import replace
from support.nodes import A_FIRST, WALL_MS, LoneNode, request_id, responses, view
from support.owners import Owners

from zdynamo.core.buckets.catalog import _drop_slot
from zdynamo.core.coordinator import plain_chunks
from zdynamo.core.coordinator.admission import ATTEMPT_AGE_MS_MAX
from zdynamo.core.events import Reply, Send, Tick, ViewChanged
from zdynamo.core.settings import NodeLimits
from zdynamo.protocol.chunks import key_requests, requests_of
from zdynamo.protocol.client import (
    CONTEXT_BYTES_MAX,
    Absent,
    Done,
    Found,
    GetKeys,
    KeysServed,
    OutcomeUnknown,
    Put,
    Refused,
    WriteKeys,
)
from zdynamo.protocol.levels import NEWEST, OLDEST
from zdynamo.protocol.peer import FetchReplica, FetchReplicas, ReplicaFetched, ReplicasAgreed, StoreReplicas
from zdynamo.protocol.refusals import RefusalCause

GETS = GetKeys(request_id(1), "", 1_000, "default", (b"a", b"b"))
PUTS = WriteKeys(request_id(1), "", 1_000, "default", (b"a", b"b"), "put", (b"1", b"2"), ("", ""))
DELETES = WriteKeys(request_id(10), "", 1_000, "default", (b"a", b"b"), "delete")
UNDECIDED = KeysServed(request_id(1), (None, None))


def test_the_keys_have_the_request_ids_that_follow_the_chunk():
    assert key_requests(request_id(255), 2) == [request_id(256), request_id(257)]


def node_at(level, **limits):
    node = LoneNode(limits=NodeLimits(**limits))
    node.step(ViewChanged(replace(view(layout=A_FIRST, number=2), level=level)))
    return node


def sent(effects, kind):
    return [each for each in effects if type(each) is Send and type(each.message) is kind]


def agreed(node, effects, kind):
    """Let the first peer acknowledge a batch, and return the effects."""
    send = sent(effects, kind)[0]
    return node.receive(send.to, ReplicasAgreed(send.message.request, ()))


@pytest.mark.parametrize("chunk", [GETS, PUTS])
def test_a_chunk_is_undecided_below_level_7(chunk):
    assert responses(node_at(OLDEST).submit(chunk)) == [UNDECIDED]


def test_a_key_replaces_only_the_versions_in_its_context():
    node = node_at(NEWEST)
    [absent] = responses(agreed(node, node.submit(GETS), FetchReplicas))
    [written] = responses(agreed(node, node.submit(replace(PUTS, request=request_id(10))), StoreReplicas))
    contexts = written.results[0].context, absent.results[1].context

    agreed(node, node.submit(replace(PUTS, request=request_id(20), contexts=contexts)), StoreReplicas)

    [read] = responses(agreed(node, node.submit(GETS), FetchReplicas))
    assert [len(found.siblings) for found in read.results] == [1, 2]


@pytest.mark.parametrize(
    "fields",
    [
        {"contexts": (b"one",)},
        {"contexts": (b"", bytes(CONTEXT_BYTES_MAX + 1))},
        {"contexts": (b"", b""), "condition": "absent"},
        {"operation": "delete", "values": (), "content_types": (), "condition": "absent"},
    ],
)
def test_a_chunk_with_invalid_contexts_or_a_misplaced_condition_is_refused(fields):
    [refusal] = responses(node_at(NEWEST).submit(replace(PUTS, **fields)))

    assert refusal.cause is RefusalCause.INVALID_ARGUMENT


def test_the_keys_of_a_chunk_share_one_batch_and_one_response():
    node = node_at(NEWEST)

    effects = node.submit(PUTS)
    [written] = responses(agreed(node, effects, StoreReplicas))
    [read] = responses(agreed(node, node.submit(GETS), FetchReplicas))

    assert responses(effects) == []
    assert [(type(each), each.request) for each in written.results] == [(Done, request_id(2)), (Done, request_id(3))]
    assert [found.siblings[0].value for found in read.results] == [b"1", b"2"]


def test_the_deletes_of_a_chunk_share_one_read_and_one_write():
    node = node_at(NEWEST)
    agreed(node, node.submit(PUTS), StoreReplicas)

    reading = node.submit(replace(DELETES, keys=(b"a", b"absent", b"b")))
    writing = agreed(node, reading, FetchReplicas)
    [deleted] = responses(agreed(node, writing, StoreReplicas))

    assert [len(each.message.group) for each in sent(reading, FetchReplicas)] == [3, 3]
    assert [len(each.message.group) for each in sent(writing, StoreReplicas)] == [2, 2]
    assert (responses(writing), [each.changed for each in deleted.results]) == ([], [True, False, True])


def test_a_chunk_deletes_a_value_that_its_coordinator_has_missed():
    owners = Owners("abc", "abc")
    for key, reached in ((b"known", "abc"), (b"also known", "abc"), (b"missed", "bc")):
        owners.send("b", Put(owners.next_id(), "", 5_000, "default", key, b"value", ""))
        owners.flow(reached, object)
        owners.in_flight.clear()
    keys = (b"known", b"missed", b"also known")

    deleted = owners.send("a", replace(DELETES, request=request_id(100), keys=keys))
    owners.flow("abc", object)
    read = owners.send("c", replace(GETS, request=request_id(200), keys=keys))
    owners.flow("abc", object)

    assert [each.changed for each in owners.response(deleted).results] == [True] * 3
    assert [type(each) for each in owners.response(read).results] == [Absent] * 3


def test_the_retries_of_a_chunk_share_one_read_and_one_write():
    node = node_at(NEWEST)

    reading = node.submit(*[replace(put, attempt=2) for put in requests_of(PUTS)])
    writing = agreed(node, reading, FetchReplicas)

    assert responses(writing) == []
    assert list(map(type, responses(agreed(node, writing, StoreReplicas)))) == [Done] * 2


def test_each_key_that_misses_its_quorum_has_an_unknown_outcome():
    node = node_at(NEWEST)
    node.submit(PUTS)

    node.monotonic_ms += 1_000
    [served] = responses(node.step(Tick()))

    assert [type(each) for each in served.results] == [OutcomeUnknown] * 2


def test_the_keys_beyond_the_limit_on_requests_are_undecided():
    node = node_at(NEWEST, requests_max=2)
    chunk = replace(GETS, keys=(b"a", b"b", b"c"))

    [served] = responses(agreed(node, node.submit(chunk), FetchReplicas))

    assert [type(each) for each in served.results] == [Absent, Absent, type(None)]


def test_the_values_beyond_the_size_of_a_response_are_undecided(monkeypatch):
    monkeypatch.setattr(plain_chunks, "RESPONSE_BYTES_MAX", 0)
    node = node_at(NEWEST)
    node.submit(PUTS)

    [served] = responses(agreed(node, node.submit(GETS), FetchReplicas))

    assert [type(each) for each in served.results] == [Found, type(None)]


def test_a_chunk_that_waits_for_one_key_keeps_only_the_values_of_its_response():
    owners, keys = Owners("abc", "abcd"), tuple(bytes([each]) for each in range(12))
    for key in keys:
        owners.send("a", Put(owners.next_id(), "", 5_000, "default", key, bytes(2**20), ""))
        owners.flow("abc", object)
    request = owners.send("d", GetKeys(owners.next_id(), "", 5_000, "default", keys))
    delayed = [each for each in owners.in_flight if each[2].key.endswith(keys[0])]
    owners.in_flight = [each for each in owners.in_flight if each not in delayed]

    tracemalloc.start()
    try:
        owners.flow("abcd", (FetchReplica, ReplicaFetched))
        kept_bytes, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    owners.deliver(delayed)
    owners.flow("abcd", (ReplicaFetched,))

    assert kept_bytes < 4 * 2**20
    assert [type(each) for each in owners.response(request).results].count(Found) == 2


@pytest.mark.parametrize(("chunk", "kind"), [(PUTS, StoreReplicas), (GETS, FetchReplicas)])
def test_the_response_waits_for_the_fsync_of_its_keys(chunk, kind):
    node = node_at(NEWEST)
    node.store.durability = "always"
    node.store.syncs.pause(limit_ms=1_000)
    node.submit(replace(PUTS, request=request_id(10)))

    [reply] = [each for each in agreed(node, node.submit(chunk), kind) if type(each) is Reply]

    assert reply.after == node.store.syncs.requested > node.store.syncs.finished


def test_a_chunk_does_not_enter_the_next_bucket_of_a_dropped_name():
    node = node_at(NEWEST)
    node.node.buckets.last_drops = {_drop_slot("default"): 1}
    node.node.buckets._layout = 2

    assert responses(node.submit(replace(PUTS, known_layout=1))) == [UNDECIDED]
    assert sent(node.submit(replace(PUTS, known_layout=2)), StoreReplicas)


def test_a_chunk_that_was_sent_long_ago_is_refused():
    [refusal] = responses(node_at(NEWEST).submit(replace(PUTS, sent_at_ms=WALL_MS - 2 * ATTEMPT_AGE_MS_MAX)))

    assert refusal.cause is RefusalCause.LATE


@pytest.mark.parametrize(
    ("chunk", "detail"),
    [
        (replace(GETS, keys=(b"a", b"")), "a key has 0 bytes"),
        (replace(PUTS, keys=(b"a", bytes(4_097))), "a key has 4097 bytes"),
        (replace(PUTS, values=(b"1",)), "1 values and 2 content types"),
        (replace(PUTS, operation="delete"), "use 0"),
        (replace(PUTS, values=(b"1", bytes(2**23 + 1))), "a value has 8388609 bytes"),
        (replace(PUTS, ttl_ms=-2), "ttl_ms is -2"),
        (replace(PUTS, request=request_id(2**64 - 2)), "overflow"),
    ],
)
def test_an_invalid_chunk_is_refused(chunk, detail):
    [refusal] = responses(LoneNode().submit(chunk))

    assert (type(refusal), refusal.cause) == (Refused, RefusalCause.INVALID_ARGUMENT)
    assert detail in refusal.reason
