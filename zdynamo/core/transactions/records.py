"""The key of a transaction's record, and the outcome in it, from which every repetition gets its response."""

from hashlib import blake2b

from msgspec import Struct, msgpack

from zdynamo.core.linearizable.commands import REASONS, Status
from zdynamo.protocol.client import IdempotencyKeyReused, Transact, Transacted, TransactionFailed
from zdynamo.protocol.keyspace import RECORDS_BUCKET, key_in_partition
from zdynamo.protocol.steps import Failure, TransactionRecord

DIGEST_BYTES = 16
REUSED = "the idempotency key belongs to a transaction with other operations: use a new key for each transaction"


class Outcome(Struct, array_like=True, frozen=True):
    """The content of `TransactionRecord.outcome`."""

    digest: bytes  # Of the operations. Empty if repetitions are not compared.
    results: tuple[tuple[int, int], ...] = ()
    memo: bytes = b""
    failure: Failure | None = None


_decode_outcome = msgpack.Decoder(Outcome).decode


def idempotent_record_key(request: Transact) -> bytes:
    """Return the record key for an idempotency key. It depends on no state, so that every repetition finds it."""
    return _digest((request.token_name, request.bucket, request.idempotency_key))


def request_record_key(request: Transact, partition: int, partitions: int) -> bytes:
    """Return the record key for a request ID. It lies in the partition of the first key, which is needed anyway."""
    return key_in_partition(RECORDS_BUCKET.encode(), request.request, partition, partitions)


def digest_of_operations(request: Transact) -> bytes:
    return _digest(request.operations) if request.idempotency_key and not request.may_rerun else b""


def response_from(
    record: TransactionRecord, request: Transact
) -> Transacted | TransactionFailed | IdempotencyKeyReused:
    """Return the response to a request whose record key has this record."""
    outcome, is_replay = _decode_outcome(record.outcome), record.request != request.request
    if is_replay and outcome.digest != digest_of_operations(request):
        return IdempotencyKeyReused(request.request, REUSED)
    if outcome.failure:
        return failure_response(outcome.failure, request, is_replay=is_replay)
    return Transacted(request.request, outcome.results, (), is_replay, outcome.memo, request.ticket)


def failure_response(failure: Failure, request: Transact, *, is_replay: bool = False) -> TransactionFailed:
    reason = REASONS.get(Status(failure.status), "").format(result="its limit in")
    return TransactionFailed(request.request, failure.index, failure.version, reason, is_replay, request.ticket)


def _digest(fields: object) -> bytes:
    """Return a hash whose collisions no client can construct."""
    return blake2b(msgpack.encode(fields), digest_size=DIGEST_BYTES).digest()
