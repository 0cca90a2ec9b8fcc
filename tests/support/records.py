"""Build records in their stored and wire form, without a node."""

from support.nodes import WALL_MS, request_id
from zdynamo.core.records.record import EMPTY, NOTHING_SEEN, Record, Sibling, VersionVector, encode_record, merge, write


def sibling(
    counter: int = 1,
    value: bytes = b"v",
    *,
    actor: int = 7,
    ahead_ms: int = 0,
    expires_ms: int = 0,
    tombstone: bool = False,
) -> Sibling:
    """Return a sibling written `ahead_ms` after `WALL_MS`, with a request ID derived from its dot."""
    dot, request = (actor, 1, counter), request_id(actor << 64 | counter)
    at = (WALL_MS + ahead_ms) << 16
    return Sibling(dot, at, expires_ms, tombstone, "", b"" if tombstone else value, request)


def record_of(*siblings: Sibling) -> bytes:
    return encode_record(Record(VersionVector((max(sibling.dot for sibling in siblings),)), siblings))


def record(value: bytes = b"v", counter: int = 1, **fields: object) -> bytes:
    """Return an encoded record with one sibling."""
    return record_of(sibling(counter, value, **fields))  # type: ignore[arg-type]


def merged(*siblings: Sibling) -> Record:
    """Return the record that results from writing the siblings concurrently."""
    together = EMPTY
    for one in siblings:
        together = merge(together, write(EMPTY, NOTHING_SEEN, one))
    return together
