"""Safeguards for the writes to which the rule for retries (`records/receipts.py`) does not apply.

A client before release 0.5 may return without a receipt, and a cluster below feature level 4 keeps only the latest
receipts. Requests of such clients lack `confirms_retries`. The safeguards make a harmful late attempt less likely.
"""

from zdynamo.core.records.receipts import UNDATED_MAX, Receipts
from zdynamo.core.records.record import Record, VersionVector, covers
from zdynamo.protocol.client import RETRY_MS_MIN, WRITE_WAIT_MS_MAX, ClientRequest, WriteRequest
from zdynamo.protocol.levels import RECEIPTS_LEVEL


def has_waited_too_long(request: ClientRequest, waited_ms: int, level: int = RECEIPTS_LEVEL) -> bool:
    """Return True if a write must be refused after a pause of this node. A client that is still waiting retries."""
    if waited_ms < WRITE_WAIT_MS_MAX or not isinstance(request, WriteRequest):
        return False
    return level < RECEIPTS_LEVEL or not getattr(request, "confirms_retries", False)


def may_be_forgotten(record: Record, running_ms: int) -> bool:
    """Return True if a first attempt has run long enough to be retried, and the record may have dropped the receipt."""
    return running_ms >= RETRY_MS_MIN and any(len(sibling.gone) >= UNDATED_MAX for sibling in record.siblings)


def is_redundant(record: Record, replaced: VersionVector, request: bytes) -> bool:
    """Return True if a retry would add only a twin to its first attempt, with which its call may have returned."""
    return all(sibling.request == request for sibling in record.siblings if covers(replaced, sibling.dot))


def unconfirmed(receipt: Receipts, request: bytes, level: int) -> Receipts:
    """Return a receipt as an undated ID, which release 0.4 understands, and in its dated form if that is allowed."""
    return (request, *receipt) if level >= RECEIPTS_LEVEL else (request,)
