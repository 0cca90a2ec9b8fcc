"""A watch rejects invalid arguments itself, because it may read nothing for a long time."""

import pytest
from msgspec.structs import replace
from support.nodes import layout_of
from support.topologies import topology

from zdynamo.client.api.watching.scope import scope_of
from zdynamo.protocol.client import ClientLimits
from zdynamo.protocol.cluster import Bucket, ClusterBucket

CLUSTER = topology(
    layout=replace(layout_of("abc"), buckets=(ClusterBucket(Bucket("locks"), "linearizable"),)),
    limits=ClientLimits(key_bytes_max=3, value_bytes_max=9),
)


@pytest.mark.parametrize(
    ("arguments", "reason"),
    [
        ({"key": "abc", "r": 3, "pr": 3}, ""),
        ({"key": "a", "r": 4}, "r is 4"),
        ({"key": "a", "pr": 4}, "pr is 4"),
        ({"prefix": "abcd"}, "the prefix has 4 bytes"),
        ({"key": "a", "bucket": "locks"}, ""),
        ({"key": "a", "bucket": "locks", "r": 1}, "a linearizable bucket always uses a majority"),
        ({"key": "a", "bucket": "locks", "pr": 1}, "a linearizable bucket always uses a majority"),
    ],
)
def test_a_watch_is_refused_if_the_cluster_would_refuse_its_reads(arguments, reason):
    assert scope_of(**arguments).refusal(CLUSTER).partition(":")[0] == reason


def test_saved_versions_must_belong_to_the_watched_keys():
    assert scope_of(prefix="a").check_known({"ab": "1"}) == {b"ab": "1"}
    with pytest.raises(ValueError, match="which is not watched"):
        scope_of(key="a").check_known({"ab": "1"})
