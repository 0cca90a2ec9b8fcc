"""The calls of a latency run, in every type of bucket.

Three production clients together start 200 calls per second: gets, writes and deletes.
"""

from collections.abc import Callable
from functools import partial
from typing import NamedTuple

from zdynamo.client.api.convergent import make_counter_add, make_map_update, make_set_update
from zdynamo.client.api.linearizable import make_increment
from zdynamo.client.api.validation import make_delete, make_get, make_put
from zdynamo.client.values import encode_value
from zdynamo.protocol.client import DataRequest
from zdynamo.protocol.cluster import Bucket, ClusterBucket

KEYS = 40  # In each bucket.
VALUE = encode_value(0)

BUCKETS = (
    Bucket("lww", conflict="lww"),
    ClusterBucket(Bucket("linearizable"), "linearizable", state="creating"),
    ClusterBucket(Bucket("counter", conflict="counter"), state="creating"),
    ClusterBucket(Bucket("set", conflict="set"), state="creating"),
    ClusterBucket(Bucket("map", conflict="map"), state="creating"),
)


class CallKind(NamedTuple):
    """A kind of call. `make` receives a key that other calls share, and a name that is unique to the call."""

    name: str
    make: Callable[[str, str], DataRequest]
    is_hedged: bool = True


def _get(bucket: str, key: str, unique: str) -> DataRequest:
    return make_get(key, bucket)


def _put(bucket: str, key: str, unique: str) -> DataRequest:
    return make_put(key, VALUE, bucket)


def _delete(bucket: str, key: str, unique: str) -> DataRequest:
    return make_delete(key, bucket)


def _create(bucket: str, key: str, unique: str) -> DataRequest:
    return make_put(unique, VALUE, bucket, if_absent=True)


VALUE_BUCKETS = ("default", "lww", "linearizable")
CALL_KINDS = (
    *(CallKind(f"{bucket} get", partial(_get, bucket)) for bucket in (*VALUE_BUCKETS, "counter", "set", "map")),
    *(CallKind(f"{bucket} put", partial(_put, bucket)) for bucket in VALUE_BUCKETS),
    *(CallKind(f"{bucket} delete", partial(_delete, bucket)) for bucket in (*VALUE_BUCKETS, "set")),
    CallKind("default conditional put", partial(_create, "default"), is_hedged=False),
    CallKind("linearizable conditional put", partial(_create, "linearizable")),
    CallKind("linearizable increment", lambda key, _: make_increment(key, "linearizable")),
    CallKind("counter increment", lambda key, unique: make_counter_add(key, "counter", id=unique)),
    CallKind("set addition", lambda key, unique: make_set_update(key, "set", add=[unique])),
    CallKind("set removal", lambda key, unique: make_set_update(key, "set", remove=[unique])),
    CallKind("map update", lambda key, unique: make_map_update(key, "map", fields={"field": unique})),
)
