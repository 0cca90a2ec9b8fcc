"""A listing fetches only the partitions that can have its keys, and its cursor fits no other listing."""

import pytest
from msgspec.structs import replace
from support.nodes import PARTITIONS, layout_of
from support.topologies import topology

from zdynamo.client.api.listing import FOUND_BYTES_MAX, FOUND_BYTES_MIN, Listing, PageValues, PartitionListing
from zdynamo.client.engine.outcomes import DeadlinePassed
from zdynamo.errors import Malformed, Refused, RequestError
from zdynamo.protocol.client import GROUP, Found, KeysListed, ListKeys
from zdynamo.protocol.cluster import Bucket, ClusterBucket

CLUSTER = topology(layout=replace(layout_of("abc"), buckets=(ClusterBucket(Bucket("shop"), grouped=True),)))


def started(*, bucket="shop", prefix="g/", after=None, cluster=CLUSTER, with_values=False):
    listing = Listing(bucket, prefix, after, r=3, deadline_ms=50, with_values=with_values)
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


def test_a_listing_with_values_has_those_that_its_page_included():
    listing, found = started(with_values=True), Found(bytes(16), b"", ())

    listing.fetch().read([KeysListed(bytes(16), (b"g/a", b"g/b"), b"g/b", more=False, found=((b"g/b", found),))])

    assert listing.fetch() is None
    assert [listing.values.take(listing.next_key()) for _ in range(2)] == [None, found]


def test_a_page_that_times_out_with_values_is_fetched_once_more_without_them():
    listing, timeout = started(with_values=True), DeadlinePassed(50, 1, "")
    first = listing.fetch()

    first.read([timeout])
    second = listing.fetch()

    assert [fetch.requests[0].found_bytes for fetch in (first, second)] == [FOUND_BYTES_MIN, 0]
    with pytest.raises(RequestError):
        second.read([timeout])


@pytest.mark.parametrize(
    ("bytes_per_ms", "expected"),
    [
        (50, [FOUND_BYTES_MIN, 0, 0, 0]),
        (120, [FOUND_BYTES_MIN] * 4),
        (10**6, [FOUND_BYTES_MIN, 4 * FOUND_BYTES_MIN, 16 * FOUND_BYTES_MIN, FOUND_BYTES_MAX]),
    ],
)
def test_the_allowance_for_values_grows_in_steps_and_only_on_a_fast_link(bytes_per_ms, expected):
    values, allowances, now_ms = PageValues(is_enabled=True), [], 0

    for _ in expected:
        (request,) = values.request([ListKeys(bytes(16), "", 0, "shop", 0)], now_ms)
        allowances.append(request.found_bytes)
        now_ms += request.found_bytes // bytes_per_ms
        values.on_outcomes([KeysListed(bytes(16), (bytes(request.found_bytes),), b"", more=False)], now_ms)

    assert allowances == expected


@pytest.mark.parametrize(("key_hash", "partition"), [(0, 0), (2**63, PARTITIONS // 2), (2**64 - 1, PARTITIONS - 1)])
def test_a_listing_by_hash_reads_one_partition(key_hash, partition):
    listing = PartitionListing("plain", key_hash, r=3, deadline_ms=50)

    listing.fetch().read(CLUSTER)

    assert [(request.partition, request.r) for request in listing.fetch().requests] == [(partition, 3)]
