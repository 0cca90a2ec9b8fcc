"""The context: an opaque token that a read returns and a write passes back. It is one key's clock with a checksum.

A clock gains an entry for each process that writes the key. A long clock yields a *short context*, which names only the
writers of the siblings. Omitting entries never loses a write, because a smaller context replaces fewer versions. The
omitted versions were superseded by those siblings, and a coordinator that lacks one of the siblings reads it before it
writes (`coordinator/overwrite.py`). If that read misses it too, its predecessor remains until replicas are repaired.

A context depends only on the record, so that ETags and watches can compare the contexts of different nodes. The context
of a put includes only the versions that its client has seen. With the record's whole clock, the next put could erase an
unseen sibling.
"""

import sys

import msgspec
import xxhash

from zdynamo.core.records.record import NOTHING_SEEN, Record, Sibling, VersionVector, covers, with_dots
from zdynamo.errors import Malformed

VERSION = b"\x01"

_encoder = msgspec.msgpack.Encoder()
_decoder = msgspec.msgpack.Decoder(VersionVector)


def encode_context(
    clock: VersionVector, key: bytes, siblings: tuple[Sibling, ...] = (), whole_bytes: int = sys.maxsize
) -> bytes:
    """Encode a clock as `[version: 1 byte][checksum: 4 bytes][msgpack clock]`.

    The checksum is the xxh32 of the encoded clock, seeded with the xxh32 of the storage key. A clock of more than
    `whole_bytes` is reduced to the part that covers the `siblings` of its record.
    """
    body = _encoder.encode(clock)
    if body[whole_bytes:]:
        body = _encoder.encode(_covering(clock, siblings))
    return VERSION + xxhash.xxh32_digest(body, xxhash.xxh32_intdigest(key)) + body


def encode_data_type_context(clock: VersionVector, key: bytes, whole_bytes: int) -> bytes:
    """Encode the context of a counter, set or map. No write accepts it, so a hash can replace a long clock."""
    body = _encoder.encode(clock)
    if len(body) > whole_bytes:
        clock = VersionVector(entries=((0, 0, xxhash.xxh3_64_intdigest(body)),))
    return encode_context(clock, key)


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


def _covering(clock: VersionVector, siblings: tuple[Sibling, ...]) -> VersionVector:
    """Return the clock's entries for the writers of the siblings, and the siblings' own dots in its cloud."""
    dots = {sibling.dot for sibling in siblings}
    writers = {dot[:2] for dot in dots}
    entries = tuple([entry for entry in clock.entries if entry[:2] in writers])
    return VersionVector(entries, tuple([dot for dot in clock.cloud if dot in dots]))
