"""The pages of a group: direction, values, budgets and changes of the bucket."""

from msgspec.structs import replace
from support.nodes import PARTITIONS, confirmed_node, layout_of, request_id, responses, sent, view
from support.records import record

from zdynamo.core.congestion import CONNECTION_BYTES_MAX, SMALL_BYTES
from zdynamo.core.events import ViewChanged
from zdynamo.core.records.dots import BIRTH_BYTES
from zdynamo.core.ring.placement import REGROUPED
from zdynamo.protocol.client import GROUP, ListKeys, Overloaded, PollChanges, Refused
from zdynamo.protocol.cluster import Bucket, BucketDrop, ClusterBucket
from zdynamo.protocol.keyspace import partition_of_storage_key, storage_key
from zdynamo.protocol.peer import FetchReplica, ListReplica, ReplicaFetched, ReplicaListed, ReplicaRefused, StoreReplica

GROUPED = replace(layout_of("abc"), buckets=(ClusterBucket(Bucket("g"), grouped=True),))
RANGE = ListKeys(request_id(1), "", 1000, "g", GROUP, b"u/", with_values=True)


def stored(name):
    return storage_key(b"g", name, PARTITIONS, GROUPED.grouped)


def node_with(*names, value=b"v"):
    node = confirmed_node(view(layout=GROUPED))
    node.receive("b", *[StoreReplica(0, 1000, 1, 0, stored(name), record(value=value)) for name in names])
    return node


def begin(node, request):
    """Submit a request, and return the list of an owner that has the node's records."""
    (_, query), _ = sent(node.submit(request), ListReplica)
    ((_, listed),) = sent(node.receive("c", replace(query, known=0)), ReplicaListed)
    return listed


def test_a_reverse_page_ends_at_the_highest_position_of_the_incomplete_lists():
    node = node_with(b"u/1", b"u/2", b"u/3", b"u/4")
    own = begin(node, replace(RANGE, reverse=True, limit=3))

    (page,) = responses(node.receive("b", replace(own, entries=own.entries[:1], reached=stored(b"u/35"))))

    assert (page.keys, page.last, page.more) == ((b"u/4",), b"u/35", True)


def test_a_value_that_changes_after_the_lists_were_made_is_read_from_a_quorum():
    node = node_with(b"u/1")
    own = begin(node, RANGE)
    newer = record(value=b"new", counter=2)
    node.receive("c", StoreReplica(0, 1000, 1, 0, stored(b"u/1"), newer))

    (_, fetch), _ = sent(node.receive("b", own), FetchReplica)
    (page,) = responses(node.receive("b", ReplicaFetched(fetch.request, True, 0, newer)))

    assert [found.siblings[0].value for found in page.values] == [b"new"]


def test_a_range_is_shed_while_its_connection_has_too_many_unsent_bytes():
    node = node_with(b"u/1", value=bytes(2 * SMALL_BYTES))
    node.node.congestion.clients.queued[b"client"] = CONNECTION_BYTES_MAX

    assert [type(each) for each in responses(node.submit(replace(RANGE, r=1)))] == [Overloaded]
    assert node.busy == {}


def test_a_range_is_not_restarted_in_a_bucket_that_is_no_longer_grouped():
    node = node_with(b"u/1")
    node.submit(RANGE)

    effects = node.step(ViewChanged(view(number=2, layout=replace(GROUPED, number=2, amendments=1, buckets=()))))

    assert responses(effects) == [Refused(RANGE.request, REGROUPED, retry=True)]


def test_a_record_in_the_wrong_partition_is_not_listed():
    node = confirmed_node()
    node.store.put(stored(b"u/1"), bytes(BIRTH_BYTES) + record())

    (page,) = responses(
        node.submit(ListKeys(request_id(1), "", 1000, "g", partition_of_storage_key(stored(b"u/1")), r=1))
    )

    assert page.keys == ()


def test_a_node_refuses_to_watch_a_key_of_a_group_that_it_does_not_own():
    node = confirmed_node(view(me="d", others="abc", layout=GROUPED))
    poll = PollChanges(request_id(1), "", "g", b"u/1", False, request_id(2), 0, 0)

    assert [type(each) for each in responses(node.submit(poll))] == [Refused]
    assert responses(node.submit(replace(poll, is_prefix=True))) == []


def test_a_bucket_that_is_being_dropped_is_listed_neither_for_clients_nor_for_peers():
    node = confirmed_node(view(layout=replace(GROUPED, drops=(BucketDrop("g", 1),))))

    (refusal,) = responses(node.submit(RANGE))
    effects = node.receive("b", ListReplica(7, 1000, stored(b"u/"), stored(b"u/z"), 10, 1))

    assert refusal.retry and refusal.reason.startswith("bucket 'g' is being dropped")
    assert sent(effects, ReplicaRefused) == [("b", ReplicaRefused(7, "stale layout", layout=1))]
