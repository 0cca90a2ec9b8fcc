"""The plain lane produces the same stores, messages and responses as the general path."""

from random import Random

import pytest
from msgspec.structs import replace
from support.nodes import WALL_MS, LoneNode, confirmed_node, delete, get, put, request_id, responses, sent, view

from zdynamo.core.congestion import CONNECTION_BYTES_MAX, SMALL_BYTES
from zdynamo.core.coordinator.batch import BATCH_ENTRIES_MAX
from zdynamo.core.coordinator.plain_writes import BATCHED_VALUE_BYTES_MAX
from zdynamo.core.events import FromClients
from zdynamo.core.records.context import encode_context
from zdynamo.core.records.record import RECEIPT, Record, Sibling, VersionVector, decode_record, encode_record
from zdynamo.core.recovery_causes import RecoveryCause
from zdynamo.core.settings import NodeLimits
from zdynamo.protocol.client import Refused, Vote
from zdynamo.protocol.cluster import Bucket
from zdynamo.protocol.peer import FetchReplicas, ReplicasAgreed, ReplicaStored, StoreReplica, StoreReplicas
from zdynamo.protocol.traces import SAMPLED, packed
from zdynamo.server.storage.compaction_plan import END

BUCKETS = (Bucket("latest", conflict="lww"), Bucket("short", expiry_ms=40), Bucket("strict", pr=2, pw=2))
NAMES = ["default", "default", *(bucket.name for bucket in BUCKETS)]
KEYS = [b"%d" % number for number in range(12)]
LIMITS = [
    {},
    {"requests_max": 7},
    {"siblings_warn": 1},
    {"siblings_max": 2, "record_bytes_max": 60},
    {"siblings_max": 1},
    {"value_bytes_max": 20, "key_bytes_max": 1},
    {"value_warn_bytes": 20},
]


def turn_of_requests(random, node, number):
    """Return requests that mostly share their options, with duplicates, delayed attempts and stale contexts."""
    requests, bucket, ttl_ms = [], random.choice(NAMES), random.choice((-1, -1, 0, 30))
    for index in range(number, number + 20):
        key, value = random.choice([*KEYS, b""]), b"v" * random.choice((1, 1, 1, 30))
        record = node.record(node.key(key, bucket))
        current = encode_context(decode_record(record).clock, node.key(key, bucket)) if record else b""
        stale = (
            encode_context(replace(decode_record(record).clock, entries=()), node.key(key, bucket)) if record else b""
        )
        context = random.choice((b"", b"", b"", current, current, stale, b"damaged"))
        id = random.choice((index, index, index, index, index - 1, max(0, index - 30)))
        requests += random.choices(
            [put(id, key, value, bucket=bucket, context=context, ttl_ms=ttl_ms), get(id, key, bucket=bucket),
             delete(id, key, bucket=bucket, context=current)],
            (12, 7, 1),
        )  # fmt: skip
    return requests


def without_lane(requests):
    """Give each request its own options, by means of a token, which the core ignores."""
    return [replace(request, token=b"%d" % index) for index, request in enumerate(requests)]


class Pair:
    """A coordinator, and a replica that merges its records and has some concurrent versions."""

    def __init__(self, limits):
        self.node = LoneNode(limits=NodeLimits(**limits), buckets=BUCKETS)
        self.replica = LoneNode(view(me="b", others="ac"), buckets=BUCKETS)

    def exchange(self, requests, concurrent):
        """Return all effects of the coordinator until its requests are answered."""
        self.replica.submit(concurrent)
        effects = unsent = self.node.submit(*requests)
        while messages := [message for to, message in sent(unsent, object) if to == "b"]:
            answers = [message for _, message in sent(self.replica.receive("a", *messages), object)]
            unsent = self.node.receive("b", *answers)
            effects = effects + unsent
        self.node.wall_ms += 10
        return effects

    def state(self):
        roots = {number: each.tree.root for number, each in self.node.node.replica.partitions.items()}
        counters = {name: count for name, count in self.node.node.counters.items() if name != "requests.plain_lane"}
        return list(self.node.store.scan(b"", END)), roots, counters, self.node.busy


@pytest.mark.parametrize("limits", LIMITS, ids=str)
def test_the_lane_has_the_same_results_as_the_general_path(limits):
    random = Random(LIMITS.index(limits))
    lane = Pair(limits)
    general = Pair(limits)
    for number in range(1, 400, 20):
        requests = turn_of_requests(random, lane.node, number)
        concurrent = put((1 << 64) + number, random.choice(KEYS), bucket=requests[0].bucket)
        assert lane.exchange(requests, concurrent) == general.exchange(without_lane(requests), concurrent)
        assert lane.state() == general.state()
    assert lane.node.counter("requests.plain_lane") > 10
    assert general.node.counter("requests.plain_lane") == 0


def test_only_the_first_request_with_the_same_options_takes_the_general_path():
    node = LoneNode()
    effects = node.submit(*(put(number, key) for number, key in enumerate(KEYS)), get(20, b"0"), get(21, b"1"))
    assert node.counter("requests.plain_lane") == len(KEYS) - 1 + 1
    assert not sent(effects, StoreReplica)
    batches = [message for to, message in sent(effects, StoreReplicas | FetchReplicas) if to == "b"]
    answered = node.receive("b", *(ReplicasAgreed(batch.request, ()) for batch in batches))
    assert len(responses(answered)) == len(KEYS) + 2


def test_a_direct_read_gets_a_vote_although_that_of_another_client_was_batched():
    node = confirmed_node()
    store(node, b"0", version(1, value=bytes(SMALL_BYTES)))
    node.node.congestion.clients.queued[b"congested"] = CONNECTION_BYTES_MAX
    first, second = (get(number, KEYS[number], layout=node.view.layout.number) for number in range(2))

    effects = node.step(FromClients([(b"congested", [first]), (b"client", [second])]))

    assert [response.request for response in responses(effects) if type(response) is Vote] == [second.request]


def store(node, key, *siblings):
    record = Record(VersionVector(tuple(each.dot for each in siblings)), siblings)
    assert type(node.node.replica.merge(0, node.key(key), encode_record(record), 0)) is ReplicaStored


def version(number, **fields):
    """Return a value that another client has written through another node."""
    return replace(Sibling((number, 1, 1), 1, 0, False, "", b"old", request_id(number << 64)), **fields)


def recovering_copy(node):
    node.node.replica.partitions.of(node.key(b"1")).start_recovery(RecoveryCause.LOST_DISK)
    return [get(1, b"0"), get(2, b"1")]


def reads_after_votes(node):
    return [get(number, KEYS[number], follows_vote=True) for number in range(2)]


def exhausted_response_budget(node):
    store(node, b"1", version(1, value=bytes(SMALL_BYTES)))
    node.node.congestion.clients.queued[b"client"] = CONNECTION_BYTES_MAX
    return [get(1, b"0"), get(2, b"1", trace=packed(1, 1, SAMPLED)), get(3, b"2")]  # A traced get reads immediately.


def full_batch(node):
    return [get(number) for number in range(BATCH_ENTRIES_MAX + 1)]


def alternating_quorums(node):
    return [put(1, b"0", w=3), put(2, b"1", w=1), put(3, b"2", w=3)]


def conditions_after_a_plain_put(node):
    return [put(1), put(2, condition="absent"), put(3, condition="absent")]


def retries_that_read_only_the_local_copy(node):
    return [put(number, KEYS[number], attempt=2, w=1) for number in range(2)]


def large_value(node):
    return [put(1, b"0"), put(2, b"1", bytes(BATCHED_VALUE_BYTES_MAX + 1))]


def sibling_from_the_future(node):
    store(node, b"1", version(1, time=(node.wall_ms + 60_000) << 16), version(2))
    return [put(1, b"0"), put(2, b"1")]


def receipt_next_to_a_value(node):
    receipt = version(1, time=0, tombstone=True, content_type=RECEIPT, value=b"", request=b"", gone=(request_id(9),))
    store(node, b"1", receipt, version(2))
    return [put(1, b"0"), put(2, b"1")]


def superseded_attempt(node):
    store(node, b"1", version(1, gone=(request_id(2),)))
    return [put(1, b"0"), put(2, b"1")]


@pytest.mark.parametrize(
    "prepare",
    [
        recovering_copy,
        reads_after_votes,
        exhausted_response_budget,
        full_batch,
        alternating_quorums,
        conditions_after_a_plain_put,
        retries_that_read_only_the_local_copy,
        large_value,
        sibling_from_the_future,
        receipt_next_to_a_value,
        superseded_attempt,
    ],
)
def test_a_rare_case_has_the_same_results_as_in_the_general_path(prepare):
    lane = Pair({})
    general = Pair({})
    unrelated = put(99, b"unrelated")

    effects = lane.exchange(prepare(lane.node), unrelated)

    assert effects == general.exchange(without_lane(prepare(general.node)), unrelated)
    assert lane.state() == general.state()


def test_the_lane_overwrites_the_value_of_a_client_with_higher_request_ids():
    node = LoneNode()
    store(node, b"1", version(1))

    node.submit(put(1, b"0"), put(2, b"1"))

    assert node.counter("requests.plain_lane") == 1


def test_a_very_late_put_is_refused_although_it_shares_the_options_of_a_timely_one():
    node = LoneNode()
    timely = put(1, sent_at_ms=WALL_MS)
    requests = [timely, replace(timely, request=request_id(2)), put(3, sent_at_ms=WALL_MS - 60_000)]

    [refusal] = responses(node.step(FromClients([(b"client", requests)])))

    assert (type(refusal), refusal.request, refusal.retry) == (Refused, request_id(3), True)
    assert node.node.counters["requests.plain_lane"] == 1
