"""Transactions and atomic reads across the keys of linearizable buckets."""

from contextlib import aclosing

from msgspec import UNSET
from starlette.responses import Response

from zdynamo import errors
from zdynamo.admin.json_transactions import JsonResult, JsonResults, JsonTransaction, failure_fields, results_of
from zdynamo.client.api.transactions.calls import State
from zdynamo.client.api.transactions.methods import calls_of
from zdynamo.client.api.validation import check_bucket, check_key, make_get
from zdynamo.client.engine.outcomes import Outcome
from zdynamo.gateways.http.framework.media import json_of
from zdynamo.gateways.http.framework.operation import Answer, Body, Header, operation
from zdynamo.gateways.http.framework.parameters import TIMEOUT, Query
from zdynamo.gateways.http.framework.problems import Problem, malformed
from zdynamo.gateways.http.framework.request import Request
from zdynamo.gateways.http.framework.responses import JSON, JsonResponse
from zdynamo.gateways.http.routes.bulk import BATCH_BYTES, read_in_batches
from zdynamo.protocol.client import TTL_MS_MAX, Found
from zdynamo.protocol.linearizable import version_in
from zdynamo.protocol.transactions import TRANSACTION_BYTES_MAX

IDEMPOTENCY_KEY = Header(
    "Idempotency-Key",
    "Makes it safe to repeat the request, which then returns the first outcome. Its scope is the bucket and token.",
)
RETENTION = Query(
    "retention_ms",
    "How long the idempotency key is kept, and at least one minute. Defaults to ten minutes.",
    least=1,
    most=TTL_MS_MAX,
)
EXAMPLE = {
    "operations": [
        {"op": "increment", "key": "stock:42", "by": -1, "minimum": 0},
        {"op": "put", "key": "order:17", "value": "tea", "if_version": 0},
    ]
}
TOO_LARGE = f"the values have more than {TRANSACTION_BYTES_MAX} bytes: read fewer keys, or use a bulk request"


@operation(
    "POST",
    "/v1/buckets/{bucket}/transactions",
    {
        200: Answer("All operations took effect at one moment.", {JSON: JsonResults}),
        409: Answer("The operation at `index` does not suit its value (`wrong_type`); nothing was written."),
        412: Answer("The version or a bound of the operation at `index` was not met; nothing was written."),
        413: Answer("The body, or the values that it reads, are too large."),
        422: Answer("An earlier request has used the idempotency key for other operations, and may have committed."),
    },
    query=(RETENTION, TIMEOUT),
    headers=(IDEMPOTENCY_KEY,),
    body=Body(
        "One operation per key. Those without a `bucket` use that of the path.", JsonTransaction, (JSON,), EXAMPLE
    ),
)
async def transact(request: Request) -> Response:
    """Change or read up to 1,250 keys of linearizable buckets atomically."""
    transaction, header = await request.json(JsonTransaction), request.header(IDEMPOTENCY_KEY.name)
    request.admit(len(transaction.operations))
    if header is None and RETENTION.name in request.query:
        raise malformed(f"{RETENTION.name} applies to an idempotency key: send {IDEMPOTENCY_KEY.name}, or omit it")
    if transaction.is_read and header is None:
        return JsonResponse(JsonResults(await _read(request, transaction.keys(request.bucket)), is_replay=False))
    try:
        results = await request.client.transact(
            transaction.client_operations(),
            bucket=request.bucket,
            idempotency_key=None if header is None else header.encode("latin-1"),
            retention_ms=request.query.get(RETENTION.name),
            deadline_ms=request.deadline_ms,
        )
    except errors.ConditionFailed as error:
        raise Problem(412, "condition_failed", str(error), **failure_fields(error)) from None
    except errors.WrongType as error:
        raise Problem(409, "wrong_type", str(error), **failure_fields(error)) from None
    except errors.IdempotencyKeyReused as error:
        raise Problem(422, "idempotency_key_reused", str(error)) from None
    except (TypeError, ValueError) as error:
        raise malformed(str(error)) from None
    return JsonResponse(results_of(transaction.operations, results))


async def _read(request: Request, keys: list[tuple[str, str]]) -> list[JsonResult]:
    """Return the values that the keys had at one moment. Raises: Problem, RequestError."""
    calls = calls_of(request.client, request.bucket, request.deadline_ms)
    if len(keys) * request.state.value_bytes_max > BATCH_BYTES:
        await _check_size_in_batches(request, keys)
    states = await request.client._run(calls.read_atomically([(check_bucket(at), check_key(key)) for at, key in keys]))
    _check_size(sum(map(_size_of, states)))
    return [_result_of(key, state) for (_, key), state in zip(keys, states, strict=True)]


async def _check_size_in_batches(request: Request, keys: list[tuple[str, str]]) -> None:
    """Refuse large values before an atomic read would keep them all in memory."""
    size = 0
    async with aclosing(read_in_batches(request, [make_get(key, bucket) for bucket, key in keys])) as outcomes:
        async for outcome in outcomes:
            if isinstance(outcome, Problem):
                raise outcome
            size += _size_of(outcome)
            _check_size(size)


def _size_of(outcome: Outcome) -> int:
    return len(outcome.siblings[0].value) if isinstance(outcome, Found) else 0


def _check_size(size: int) -> None:
    if size > TRANSACTION_BYTES_MAX:
        raise Problem(413, "too_large", TOO_LARGE)


def _result_of(key: str, state: State) -> JsonResult:
    if not isinstance(state, Found):
        return JsonResult(key, 0)
    [stored] = state.siblings
    return JsonResult(key, version_in(state.context) or 0, json_of(stored), expires_ms=stored.expires_ms or UNSET)


OPERATIONS = (transact,)
