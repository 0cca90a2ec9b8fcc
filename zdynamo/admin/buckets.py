"""The JSON form of a bucket and the validation of its settings, for the command line and HTTP."""

from typing import Any

from msgspec.structs import asdict

from zdynamo.client.api.buckets.settings import BucketInfo
from zdynamo.core.buckets.validation import settings_error
from zdynamo.protocol.cluster import Bucket, ClusterBucket, Consistency


def bucket_document(info: BucketInfo) -> dict[str, Any]:
    """Return the settings, state and any usage of a bucket, without `created`, which describes a call."""
    return {name: value for name, value in asdict(info).items() if name != "created" and value is not None}


def name_warning(name: str) -> str:
    """Return a warning if a bucket's name has characters that are easy to overlook, or an empty string."""
    if name == name.strip() and name.isprintable():
        return ""
    return f"the name {name!r} has surrounding spaces or invisible characters, which every request must repeat"


def are_valid_settings(name: str, consistency: Consistency, settings: dict[str, Any], n: int, *, grouped: bool) -> bool:
    """Return True if a bucket can have these settings in a cluster with `n` replicas."""
    return not settings_error(ClusterBucket(Bucket(name, **settings), consistency, grouped=grouped), n)
