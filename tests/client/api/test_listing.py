"""A listing fetches only the partitions that can have its keys, and its cursor fits no other listing."""

import pytest
from msgspec.structs import replace
from support.nodes import PARTITIONS, layout_of
from support.topologies import topology

from zdynamo.client.api.listing import Listing, PartitionListing
from zdynamo.errors import Malformed, Refused
from zdynamo.protocol.client import GROUP, KeysListed
from zdynamo.protocol.cluster import Bucket, ClusterBucket

CLUSTER = topology(layout=replace(layout_of("abc"), buckets=(ClusterBucket(Bucket("shop"), grouped=True),)))


def started(*, bucket="shop", prefix="g/", after=None, cluster=CLUSTER):
    listing = Listing(bucket, prefix, after, r=3, deadline_ms=50)
    listing.fetch().read(cluster)
    return listing


def test_a_cursor_resumes_after_the_last_returned_key_and_not_after_its_page():
    listing = started()
    listing.fetch().read([KeysListed(bytes(16), (b"g/a", b"g/b"), b"g/c", more=True)])
    listing.fetch()
    listing.next_key()

    fetch = started(after=listing.cursor).fetch()

    (request,) = fetch.requests
    assert (request.partition, request.prefix, request.after, request.r) == (GROUP, b"g/", b"g/a", 3)
    assert fetch.deadline_ms == 50


@pytest.mark.parametrize("other", [{"bucket": "b"}, {"prefix": "h/"}, {"cluster": replace(CLUSTER, cluster="other")}])
def test_a_cursor_of_another_listing_is_refused(other):
    with pytest.raises(Refused, match="belongs to another"):
        started(after=started().cursor, **other)


def test_a_page_that_does_not_advance_fails_the_listing():
    with pytest.raises(Malformed, match="without advancing"):
        started().fetch().read([KeysListed(bytes(16), (), b"", more=True)])


@pytest.mark.parametrize(("key_hash", "partition"), [(0, 0), (2**63, PARTITIONS // 2), (2**64 - 1, PARTITIONS - 1)])
def test_a_listing_by_hash_reads_one_partition(key_hash, partition):
    listing = PartitionListing("plain", key_hash, r=3, deadline_ms=50)

    listing.fetch().read(CLUSTER)

    assert [(request.partition, request.r) for request in listing.fetch().requests] == [(partition, 3)]
