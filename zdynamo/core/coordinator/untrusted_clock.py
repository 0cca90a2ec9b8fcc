"""A coordinator that has not checked its clock refuses the keys that have or would get an expiry.

A quorum of a key's owners can be a minority of the members, all with wrong clocks. Sloppy buckets and quorums of one
node prefer availability, and use the local clock. `linearizable/proposer.py` applies the rule to its buckets.
"""

from zdynamo.core.coordinator.batch import Entry
from zdynamo.core.events import Effect
from zdynamo.core.records.record import Record
from zdynamo.protocol.client import Refused

UNTRUSTED_CLOCK = (
    "expiry needs a confirmed clock, but this node has reached too few members: retry, or use another node"
)


def needs_clock(entry: Entry, record: Record, *, sets_expiry: bool = False) -> bool:
    """Return True if a strict request depends on the time, given the record of its key."""
    if entry.options.bucket.sloppy or entry.options.quorum.needed < 2:
        return False
    return sets_expiry or any(each.expires_ms > 0 and not each.tombstone for each in record.siblings)


def refuse(entry: Entry) -> list[Effect]:
    return entry.reject(Refused(entry.request, UNTRUSTED_CLOCK, retry=True))
