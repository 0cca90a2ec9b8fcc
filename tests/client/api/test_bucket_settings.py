"""A listing of buckets combines the cluster's settings, a node's configuration and the changes in progress."""

from msgspec.structs import replace
from support.nodes import layout_of
from support.topologies import topology

from zdynamo import Client
from zdynamo.client.api.buckets.settings import BucketInfo, buckets, create_bucket
from zdynamo.protocol.client import AwaitedBucket
from zdynamo.protocol.cluster import Bucket, BucketDrop, ClusterBucket


def test_each_bucket_is_listed_once_with_its_source_and_state():
    creating = ClusterBucket(Bucket("creating"), "linearizable", "creating")
    entries = (ClusterBucket(Bucket("both", r=3), grouped=True), creating, ClusterBucket(Bucket("dropped", w=1)))
    reported = topology(
        layout=replace(layout_of("abc"), buckets=entries, drops=(BucketDrop("bare", 1), BucketDrop("dropped", 1))),
        buckets=(Bucket("both", r=1), Bucket("file", expiry_ms=70)),
        awaited=(AwaitedBucket(creating, "c is down"), AwaitedBucket(replace(creating, settings=Bucket("a")), "later")),
    )

    with Client("ipc://unused") as client:
        listed = buckets(client).read(reported)

    assert listed == [
        BucketInfo("a", "linearizable", "creating", source="file", obstacle="later"),
        BucketInfo("bare", state="dropping", source="defaults"),
        BucketInfo("both", r=3, grouped=True),
        BucketInfo("creating", "linearizable", "creating", obstacle="c is down"),
        BucketInfo("dropped", state="dropping", w=1),
        BucketInfo("file", source="file", expiry_ms=70),
    ]


def test_exist_ok_joins_a_creation_in_progress_by_repeating_its_settings():
    with Client("ipc://unused") as client:
        steps = create_bucket(client, "b", r=1, exist_ok=True)
        next(steps)

        request = steps.send([BucketInfo("b", state="creating", r=3, expiry_ms=70, grouped=True)]).request

    assert (request.action, request.r, request.expiry_ms, request.grouped) == ("create", 3, 70, True)
