"""The requests that each kind of bucket accepts, and the refusals of all others."""

import shlex

from zdynamo.core.buckets.catalog import BucketKind, Buckets
from zdynamo.protocol.client import Delete, Get, Modify, Mutate, Put, Refused, Touch, WrongType
from zdynamo.protocol.cluster import DATA_TYPES
from zdynamo.protocol.keyspace import DEFAULT_BUCKET
from zdynamo.protocol.refusals import RefusalCause
from zdynamo.protocol.request_types import REQUEST_TYPES
from zdynamo.protocol.steps import KeyStep, RoutedRequest

ACCEPTED: dict[str, set[type]] = {
    "plain": {Get, Put, Delete, Touch},
    "linearizable": {Get, Put, Delete, Touch, Mutate, KeyStep},
    **{data_type: {Get, Delete, Touch, Modify} for data_type in DATA_TYPES},
}
UPDATED_WITH = {
    "counter": "counter_add, zdynamo counter or HTTP PATCH",
    "set": "set_update, zdynamo set or HTTP PATCH",
    "map": "map_update, zdynamo map or HTTP PATCH",
}


def bucket_refusal(message: RoutedRequest, kind: BucketKind, buckets: Buckets) -> Refused | WrongType | None:
    """Return the refusal of a request that its bucket, which is of this kind, cannot serve."""
    name, request = message.bucket, message.request
    if (buckets.awaited or buckets.dropping) and (reason := buckets.unavailable(name)):
        return Refused(request, reason, retry=True)
    if buckets.last_drops and not isinstance(message, Get) and buckets.may_be_dropped_since(name, message.known_layout):
        return Refused(request, f"bucket {name!r} may have been dropped since the request was sent: retry", retry=True)
    if type(message) not in ACCEPTED[kind] or (type(message) is Modify and message.kind != kind):
        return _kind_refusal(message, kind, buckets)
    if kind in DATA_TYPES and isinstance(message, Delete | Touch) and message.context:
        operation = REQUEST_TYPES[type(message)].name
        return WrongType(request, f"bucket {name!r} is a {kind} bucket: {operation} without a context or condition")
    return None


def _kind_refusal(message: RoutedRequest, kind: BucketKind, buckets: Buckets) -> Refused | WrongType:
    name, request = message.bucket, message.request
    if type(message) in (Mutate, KeyStep):
        advice = f"; to add to a counter, use {UPDATED_WITH[kind]}" if kind == "counter" else ""
        remedy = _remedy(name, "--consistency linearizable", buckets)
        cause = RefusalCause.NOT_LINEARIZABLE
        return Refused(request, cause.reason(repr(name)) + remedy + advice, cause=cause)
    if type(message) is Modify and kind not in DATA_TYPES:
        remedy = _remedy(name, f"--conflict {message.kind}", buckets)
        return WrongType(request, f"bucket {name!r} is not a {message.kind} bucket{remedy}")
    return WrongType(request, f"bucket {name!r} is a {kind} bucket: change its keys with {UPDATED_WITH[kind]}")


def _remedy(name: str, flag: str, buckets: Buckets) -> str:
    new_name = "NAME" if buckets.definition(name) or name == DEFAULT_BUCKET else shlex.quote(name)
    return f", which this operation requires: run zdynamo bucket create {new_name} {flag}, and use that bucket"
