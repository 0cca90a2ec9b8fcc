"""The limits of a `Transact` request. Each error states the cause and the remedy."""

from zdynamo.core.coordinator.admission import change_error
from zdynamo.core.settings import NodeLimits
from zdynamo.protocol.client import TTL_MS_MAX
from zdynamo.protocol.keyspace import BUCKET_BYTES_MAX
from zdynamo.protocol.linearizable import CONTENT_TYPE_MAX, TIME_MS_MAX
from zdynamo.protocol.transactions import (
    IDEMPOTENCY_KEY_BYTES_MAX,
    MEMO_BYTES_MAX,
    TICKET_BYTES,
    TRANSACTION_BYTES_MAX,
    TRANSACTION_KEYS_MAX,
    KeyOperation,
    Transact,
)


def transaction_error(request: Transact, limits: NodeLimits) -> str:
    """Return the reason why a request is invalid in any cluster with these limits, or an empty string."""
    operations = request.operations
    if len(operations) > TRANSACTION_KEYS_MAX or not (operations or request.idempotency_key):
        return f"the transaction has {len(operations)} operations: use 1 to {TRANSACTION_KEYS_MAX}"
    if (size := request.size) > TRANSACTION_BYTES_MAX:
        return f"the transaction has {size} bytes of keys and values: use at most {TRANSACTION_BYTES_MAX}"
    indexes: dict[tuple[str, bytes], int] = {}
    for index, operation in enumerate(operations):
        if error := _operation_error(operation, limits):
            return f"in operation {index}, {error}"
        if (first := indexes.setdefault((operation.bucket, operation.key), index)) != index:
            return f"operations {first} and {index} have the same key: combine them into one"
    if not request.is_locked_read and (request.reserves or any(each.operation == "get" for each in operations)):
        return "a get or a reservation cannot have writes or an idempotency key: read first, and check the versions"
    return _option_error(request)


def _operation_error(operation: KeyOperation, limits: NodeLimits) -> str:
    if not 0 < (size := len(operation.bucket.encode())) <= BUCKET_BYTES_MAX:
        return f"the bucket's name has {size} bytes: use 1 to {BUCKET_BYTES_MAX}"
    if not 0 < len(operation.key) <= limits.key_bytes_max:
        return f"the key has {len(operation.key)} bytes: use 1 to {limits.key_bytes_max}"
    if len(operation.content_type) > CONTENT_TYPE_MAX:
        return f"the content type has {len(operation.content_type)} characters: use at most {CONTENT_TYPE_MAX}"
    if (operation.minimum is not None or operation.maximum is not None) and operation.operation != "increment":
        return f"{operation.operation} accepts no minimum or maximum: use increment"
    return change_error(operation, limits)


def _option_error(request: Transact) -> str:
    if not request.is_locked_read and not 0 < request.issued_ms < TIME_MS_MAX:
        return f"issued_ms is {request.issued_ms}: use the Unix time in ms"
    if len(request.idempotency_key) > IDEMPOTENCY_KEY_BYTES_MAX:
        return f"the idempotency key has {len(request.idempotency_key)} bytes: use at most {IDEMPOTENCY_KEY_BYTES_MAX}"
    if not 0 < request.retention_ms <= TTL_MS_MAX:
        return f"retention_ms is {request.retention_ms}: use 1 to {TTL_MS_MAX}"
    if len(request.memo) > MEMO_BYTES_MAX:
        return f"the memo has {len(request.memo)} bytes: use at most {MEMO_BYTES_MAX}"
    if request.age_ms < 0:
        return f"age_ms is {request.age_ms}: use the time since the call began, or 0"
    if len(request.ticket) not in (0, TICKET_BYTES):
        return f"the ticket has {len(request.ticket)} bytes: pass the ticket of a response"
    return ""
