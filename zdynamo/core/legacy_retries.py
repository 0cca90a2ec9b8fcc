"""Safeguards for the writes to which the rule for retries (`records/receipts.py`) does not apply.

A client before release 0.5 may return without a receipt, and a cluster below feature level 4 keeps only the latest
receipts. Requests lack `confirms_retries` in both cases. These safeguards make harm from a late attempt less likely.
"""

from zdynamo.core.records.receipts import UNDATED_MAX
from zdynamo.core.records.record import Record, VersionVector, covers
from zdynamo.protocol.client import RETRY_MS_MIN, WRITE_WAIT_MS_MAX, ClientRequest, WriteRequest


def has_waited_too_long(request: ClientRequest, waited_ms: int) -> bool:
    """Return True if a write must be refused after a pause of this node. A client that is still waiting retries."""
    if waited_ms < WRITE_WAIT_MS_MAX or not isinstance(request, WriteRequest):
        return False
    return not getattr(request, "confirms_retries", False)


def may_be_forgotten(record: Record, running_ms: int) -> bool:
    """Return True if a first attempt has run long enough to be retried, and the record may have dropped the receipt."""
    return running_ms >= RETRY_MS_MIN and any(len(sibling.gone) >= UNDATED_MAX for sibling in record.siblings)


def would_only_replace_itself(record: Record, replaced: VersionVector, request: bytes) -> bool:
    """Return True if a retry should keep its first attempt, whose context the client may already have returned."""
    return {sibling.request for sibling in record.siblings if covers(replaced, sibling.dot)} == {request}
