"""Tells whether two different contexts of a key describe the same writes.

A duplicate of a request can add a twin or a receipt to a record (`core/records/record.py`). That changes the context,
but is not a new write. A context has no request IDs, so they are taken from the replicas' states.
"""

from functools import reduce

from zdynamo.core.records.context import clock_in, decode_context
from zdynamo.core.records.record import EMPTY, Record, Sibling, VersionVector, covers, is_receipt, merge, reaches
from zdynamo.errors import Malformed, Refused
from zdynamo.protocol.client import Absent, Explained, Found, ReplicaState


def has_seen(context: bytes, current: Found | Absent, explained: Explained, storage_key: bytes) -> bool:
    """Return True if a context includes, for each value of a read and each delete, a version of the same request.

    `explained` must be newer than the read. Raises: Refused if the replicas that responded lack part of the read.
    """
    try:
        seen = decode_context(context, storage_key)
    except Malformed:
        return False
    record = reduce(merge, map(_record_of, explained.replicas), EMPTY)
    if not reaches(record.clock, clock_in(current.context)):
        raise Refused("too few replicas responded to evaluate the condition: retry", retry=True)
    versions = [each for each in record.siblings if not is_receipt(each)]
    known = {each.request for each in versions if covers(seen, each.dot)}
    unknown = [each for each in versions if each.request not in known]
    if isinstance(current, Absent):
        return bool(known) and not unknown
    # A value that the read does not show may be the late duplicate of an older write, which a receipt hides.
    shown = {value.written_ms for value in current.siblings}
    is_complete = shown <= {each.time for each in versions}
    # Such a duplicate can have the time of its successor, so the time alone does not prove that the read shows it.
    hidden = {each.request for replica in explained.replicas for each in replica.siblings if each.is_hidden}
    known_times = {each.time for each in versions if each.request in known - hidden}
    candidates = [each for each in unknown if not (each.request in hidden and each.time in known_times)]
    is_new = any(each.tombstone for each in unknown) or any(each.time in shown for each in candidates)
    return is_complete and not is_new


def _record_of(replica: ReplicaState) -> Record:
    """Return a replica's record without values and receipts, and with times in milliseconds."""
    siblings = [
        Sibling(each.dot, each.time_ms, 0, each.tombstone, each.content_type, b"", each.request)
        for each in replica.siblings
    ]
    return Record(VersionVector(replica.clock, replica.cloud), tuple(siblings))
