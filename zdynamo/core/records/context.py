"""The context: an opaque token that a read returns and a write passes back. It is one key's clock with a checksum."""

import msgspec
import xxhash

from zdynamo.core.records.record import NOTHING_SEEN, Record, Sibling, VersionVector, covers, with_dots
from zdynamo.errors import Malformed

VERSION = b"\x01"

_encoder = msgspec.msgpack.Encoder()
_decoder = msgspec.msgpack.Decoder(VersionVector)


def encode_context(clock: VersionVector, key: bytes) -> bytes:
    """Encode a clock as `[version: 1 byte][checksum: 4 bytes][msgpack clock]`.

    The checksum is the xxh32 of the encoded clock, seeded with the xxh32 of the storage key.
    """
    body = _encoder.encode(clock)
    return VERSION + xxhash.xxh32_digest(body, xxhash.xxh32_intdigest(key)) + body


def decode_context(token: bytes, key: bytes) -> VersionVector:
    """Return the clock in a context. Raises: Malformed if the context is damaged or belongs to another storage key."""
    if token[:1] != VERSION or xxhash.xxh32_digest(token[5:], xxhash.xxh32_intdigest(key)) != token[1:5]:
        raise Malformed("the context is not one that a read of this key has given, or part of it is missing")
    return clock_in(token)


def clock_in(token: bytes) -> VersionVector:
    """Return the clock in a context for inspection, without verifying its key or checksum. Raises: Malformed."""
    try:
        return _decoder.decode(token[5:])
    except msgspec.DecodeError as error:
        raise Malformed(f"the context is damaged: {error}") from None


def context_after(record: Record, sibling: Sibling, seen: VersionVector, request: bytes) -> VersionVector:
    """Return the writer's context after a write. It is the record's whole clock if no other sibling remains."""
    if sibling.request != request:
        return seen  # The writer has not seen the request that superseded its value.
    if len(record.siblings) == 1:
        return record.clock
    if any(covers(seen, other.dot) for other in record.siblings if other.dot != sibling.dot):
        return with_dots(NOTHING_SEEN, (sibling.dot,))  # A delayed attempt must not cover the siblings that it kept.
    return with_dots(seen, (sibling.dot,))
