from msgspec.structs import replace
from support.nodes import request_id
from support.owners import BUCKET
from support.transactions import Coordinators, puts

from zdynamo.core.admin.slowlog import SAMPLE_MS
from zdynamo.core.transactions.resolver import FINISH_DELAY_MS
from zdynamo.protocol.client import DescribeNode, Explain, Get, GetDigest, ReadSlowLog, Refused, SampleTraffic
from zdynamo.protocol.cluster import Bucket, BucketDrop, ClusterBucket
from zdynamo.protocol.keyspace import RECORDS_BUCKET
from zdynamo.protocol.peer import Inspect, Inspected
from zdynamo.protocol.steps import Decide, Decided, Finish, Hold, Release

ID = request_id(10**9)


def amend(owners, names="abc", **changes):
    owners.layout = replace(owners.layout, number=owners.layout.number + 1, **changes)
    owners.adopt(names)


def unfinished_record(owners):
    """Commit a transaction whose coordinator does not learn of it, and return its record."""
    owners.withheld = Decided
    owners.begin(puts(b"1"))
    return owners.sent(Decide)[0].record


def conclude_on_b(owners, record):
    key = b"\0\0\0" + owners.sent(Hold)[0].record_key
    owners.apply("b", owners.nodes["b"]._proposer.waiting.resolver.conclude(key, record))
    owners.settle()
    owners.wait(FINISH_DELAY_MS)


def test_a_key_in_a_dropped_bucket_counts_as_released():
    owners = Coordinators()
    record = unfinished_record(owners)
    amend(owners, drops=(BucketDrop(BUCKET, 3),))

    conclude_on_b(owners, record)

    assert (owners.sent(Release), len(owners.sent(Finish))) == ([], 1)


def test_a_node_that_has_yet_to_see_the_creation_of_a_bucket_does_not_finish_a_record():
    owners = Coordinators()
    record = unfinished_record(owners)
    amend(owners, "b", buckets=(ClusterBucket(Bucket(BUCKET), "linearizable", "creating"),))

    conclude_on_b(owners, replace(record, layout=owners.layout.number + 1))

    assert owners.sent(Finish) == []


def test_a_transaction_gives_up_if_a_drop_begins_before_its_decision():
    owners = Coordinators()
    owners.withheld = Hold
    request = owners.begin(puts(b"1"))
    amend(owners, "b", drops=(BucketDrop(BUCKET, 3),))
    owners.adopt("b")

    owners.resume()

    assert (type(owners.response(request)), owners.sent(Decide)) == (Refused, [])


def test_no_client_can_use_the_bucket_of_the_records():
    owners = Coordinators()
    owners.transact(puts(b"1"))
    key, layout = owners.sent(Hold)[0].record_key, owners.layout.number
    requests = Get(ID, "", 100, RECORDS_BUCKET, key), GetDigest(ID, "", RECORDS_BUCKET, key, layout)

    assert [type(owners.response(owners.send("a", each))) for each in requests] == [Refused, Refused]


def test_a_request_that_waits_for_a_held_key_appears_in_the_gauges_and_the_slow_log():
    owners = Coordinators()
    unfinished_record(owners)
    owners.send("a", Get(owners.next_id(), "", 5_000, BUCKET, b"x"))
    owners.settle()

    for _ in range(10):
        owners.advance(SAMPLE_MS)
        owners.nodes["a"].slowlog.sample(owners.time_ms, busy_ms=0)

    stalls = owners.response(owners.send("a", ReadSlowLog(ID, "", 10))).entries
    assert [each.duration_ms for each in stalls if each.waited_for == ("transaction",)] == [200]
    assert owners.response(owners.send("a", DescribeNode(ID, ""))).counters["transactions.waiting"] == 1


def test_explain_shows_a_held_key_and_what_it_waits_for():
    owners = Coordinators()
    unfinished_record(owners)

    def held(key):
        owners.send("a", Explain(ID, "", 1_000, BUCKET, key))
        owners.flow("abc", (Inspect, Inspected))
        return owners.responses[ID].replicas[0].held

    assert (held(b"warm"), held(b"x")) == ("", "for 0 ms, waiting for the transaction's coordinator")
    owners.advance(700)
    owners.adopt("a", down="c")
    assert held(b"x") == "for 700 ms, waiting for its record in partition 0, on a, b, c (down: c)"


def test_each_key_of_a_transaction_counts_in_a_traffic_sample():
    owners = Coordinators()
    owners.send("a", SampleTraffic(ID, "", 100))

    owners.nodes["a"].traffic.on_requests([owners.transaction(puts(b"1"))], "", lambda _: "", 0)
    owners.wait(100)

    assert [(each.name[1], each.puts) for each in owners.responses[ID].keys] == [(b"x", 1), (b"y", 1)]
