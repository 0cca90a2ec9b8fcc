"""The plain lane produces the same stores, messages and responses as the general path."""

from random import Random

import pytest
from msgspec.structs import replace
from support.nodes import LoneNode, delete, get, put, responses, sent, view

from zdynamo.core.records.context import encode_context
from zdynamo.core.records.record import decode_record
from zdynamo.core.settings import NodeLimits
from zdynamo.protocol.cluster import Bucket
from zdynamo.protocol.peer import FetchReplicas, ReplicasAgreed, StoreReplica, StoreReplicas
from zdynamo.storage.compaction_plan import END

BUCKETS = (Bucket("latest", conflict="lww"), Bucket("short", expiry_ms=40), Bucket("strict", pr=2, pw=2))
NAMES = ["default", "default", *(bucket.name for bucket in BUCKETS)]
KEYS = [b"%d" % number for number in range(12)]
LIMITS = [
    {},
    {"requests_max": 7},
    {"siblings_warn": 1},
    {"siblings_max": 2, "record_bytes_max": 60},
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


@pytest.mark.parametrize("seed", range(len(LIMITS)))
def test_the_lane_has_the_same_results_as_the_general_path(seed):
    random, lane, general = Random(seed), Pair(LIMITS[seed]), Pair(LIMITS[seed])
    for number in range(1, 400, 20):
        requests = turn_of_requests(random, lane.node, number)
        concurrent = put((1 << 64) + number, random.choice(KEYS), bucket=requests[0].bucket)
        # The core ignores tokens, but requests with different tokens have different options.
        distinct = [replace(request, token=b"%d" % index) for index, request in enumerate(requests)]
        assert lane.exchange(requests, concurrent) == general.exchange(distinct, concurrent)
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
