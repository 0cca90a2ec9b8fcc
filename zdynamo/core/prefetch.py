"""Predicts the records that a turn will read, so that the store can overlap their disk reads.

A missing or superfluous key costs only time. The input has not been validated yet.
"""

from collections.abc import Iterator, Sequence
from typing import Any

from msgspec import Struct

from zdynamo.core.ring.placement import Placement
from zdynamo.protocol.client import ClientRequest, GetDigest
from zdynamo.protocol.keyspace import (
    BUCKET_BYTES_MAX,
    looks_like_storage_key,
    partition_of_storage_key,
    storage_key,
    storage_keys,
)
from zdynamo.protocol.linearizable import Accept, Ballots, Prepare
from zdynamo.protocol.peer import (
    FetchReplica,
    FetchReplicas,
    Forward,
    Frame,
    ReplayHint,
    StoreHint,
    StoreHints,
    StoreReplica,
    StoreReplicas,
)
from zdynamo.protocol.request_types import CHUNK_REQUESTS, KEYED_REQUESTS

REQUESTS_WITH_KEY = KEYED_REQUESTS | {GetDigest}


class KeysToRead(Struct, gc=False):
    """The storage keys that the node will probably read for some input, in that order.

    Most turns never iterate over them, and creating this object costs much less than creating a generator.
    """

    frames: Sequence[Frame]
    requests: Sequence[tuple[bytes, list[ClientRequest]]]
    placement: Placement

    def __iter__(self) -> Iterator[bytes]:
        for frame in self.frames:
            for message in frame.messages:
                if isinstance(message, StoreReplica | FetchReplica | StoreHint | ReplayHint | Prepare | Accept):
                    yield from _valid([message.key], self.placement)
                elif isinstance(message, StoreReplicas | StoreHints | FetchReplicas | Ballots):
                    yield from _valid([entry.key for entry in message.group], self.placement)
                elif isinstance(message, Forward):
                    yield from _owned([message.message], self.placement)
        for _, batch in self.requests:
            yield from _owned(batch, self.placement)


def _valid(keys: list[bytes], placement: Placement) -> Iterator[bytes]:
    return (key for key in keys if looks_like_storage_key(key, placement.partitions))


def _owned(requests: Sequence[Any], placement: Placement) -> Iterator[bytes]:
    """Yield the storage keys of the requests for keys that this node owns, as it does those of a chunk."""
    for request in requests:
        if type(request) in REQUESTS_WITH_KEY and len(bucket := request.bucket.encode()) <= BUCKET_BYTES_MAX:
            key = storage_key(bucket, request.key, placement.partitions, placement.grouped)
            if placement.me in placement.writers[partition_of_storage_key(key)]:
                yield key
        elif type(request) in CHUNK_REQUESTS and len(bucket := request.bucket.encode()) <= BUCKET_BYTES_MAX:
            yield from storage_keys(bucket, request.keys, placement.partitions, placement.grouped)
