"""Competitors: writes of other coordinators that a conditional write, or a delete without a context, has not seen.

One coordinator checks such writes against its own copy, one at a time. During a failure, a key can have two
coordinators. Each replica then reports the write that it stored first to the coordinator of the other.

An acknowledgement that reports a competitor does not count for a conditional write. Two write quorums share an owner,
so at most one of the writes succeeds. A delete without a context replaces its competitors instead (`overwrite.py`).

To see why, suppose that both writes have passed their check, so neither has seen the other. The shared owner has stored
one of them first. If it coordinates the second write, its check fails. Otherwise it reports the first write or its
successor, and does not count. The indirect paths keep this argument:

- While a key moves, a write needs a quorum of both sets of owners, so two quorums still share an owner.
- A retry that finds an earlier attempt succeeds only if that is the key's only version, and then needs W
  acknowledgements without a competitor.
- A write is not resent from a copy that has gained a competitor, which no replica would report.
- A recovering owner may have lost the first write, so it counts only together with all other owners.

A write that has lost is not withdrawn. That would be safe only if all other owners confirmed the winner, and during a
failure one rarely can.
"""

from zdynamo.core.records.record import Record, covers
from zdynamo.protocol.peer import ReplicaStored

COMPETITOR = "another node has coordinated a write of the same key"


def known_requests(record: Record) -> set[bytes]:
    """Return the requests that a record has or has superseded, and the empty ID of a tombstone for receipts."""
    return {b""}.union(*((sibling.request, *sibling.gone) for sibling in record.siblings))


def has_competitor(report: ReplicaStored, staged: Record, actor: int) -> bool:
    """Return True if a replica has or has had a competitor of the write that the process `actor` has staged.

    Twins and receipts do not compete. Neither do the actor's later writes, provided that the report has the replica's
    clock, which shows any competitor that they have replaced.
    """
    known = known_requests(staged)
    is_harmless = {version.dot: version.request in known for version in report.siblings}
    return not all(
        is_harmless.get(dot) or covers(staged.clock, dot) or (report.beyond and dot[0] == actor)
        for dot in (*report.beyond, *is_harmless)
    )
