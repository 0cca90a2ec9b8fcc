"""Bulk requests: unordered gets, puts and deletes with one result each. They are not transactions."""

from collections.abc import AsyncGenerator
from contextlib import aclosing
from typing import Any, Literal

import msgspec
from msgspec import UNSET, Struct, UnsetType
from starlette.responses import Response

from zdynamo.admin.json_values import version_fields
from zdynamo.client.api.validation import make_delete, make_get, make_put
from zdynamo.client.base import DEADLINE_MS
from zdynamo.client.engine.outcomes import NOT_STARTED, Outcome, answer_of
from zdynamo.errors import ZdynamoError
from zdynamo.http.app_state import SMALL_BYTES_MAX
from zdynamo.http.framework.media import json_of, stored_json
from zdynamo.http.framework.operation import Answer, Body, operation
from zdynamo.http.framework.parameters import EXACT, PR, PW, TIMEOUT, TTL, R, W
from zdynamo.http.framework.problems import Problem, malformed, not_found, problem_of
from zdynamo.http.framework.request import Request, parse_context
from zdynamo.http.framework.responses import JSON, stream_if_large
from zdynamo.http.routes.siblings import merge_siblings, sibling_document
from zdynamo.protocol.client import Absent, ClientRequest, Done, Found, Get
from zdynamo.system.monotonic import now_ms

OPERATIONS_MAX = 1_000  # Per request.
BATCH_BYTES = 64 * 2**20  # Keys are read in batches that have this size if every value is as large as allowed.
SMALL_VALUES_FACTOR = 4  # A batch that follows one of small values has this many times the keys, to save round trips.
EXAMPLE = {"operations": [{"op": "put", "key": "a", "value": 1}, {"op": "get", "key": "b"}]}


class KeyOperation(Struct, forbid_unknown_fields=True, omit_defaults=True):
    """An operation on one key. `value` applies to puts, and `context` to puts and deletes."""

    op: Literal["get", "put", "delete"]
    key: str
    value: Any = UNSET
    context: str | UnsetType = UNSET


class BulkRequest(Struct, forbid_unknown_fields=True):
    """Operations on distinct keys. They may run in any order."""

    operations: list[KeyOperation]


class KeyAnswer(Struct, omit_defaults=True):
    """The result of one operation, with the status that it would have as a separate request."""

    key: str
    status: int
    context: str | UnsetType = UNSET
    version: int | UnsetType = UNSET
    value: Any = UNSET
    siblings: list[Any] | UnsetType = UNSET
    error: dict[str, Any] | UnsetType = UNSET


class BulkAnswer(Struct):
    """The results, in request order."""

    answers: list[KeyAnswer]


@operation(
    "POST",
    "/v1/buckets/{bucket}/keys",
    {200: Answer("The result of each operation.", {JSON: BulkAnswer})},
    query=(R, PR, W, PW, TTL, TIMEOUT, EXACT),
    body=Body("One operation per key.", BulkRequest, (JSON,), EXAMPLE),
)
async def bulk(request: Request) -> Response:
    """Get, put or delete up to 1,000 keys with JSON values. Each key succeeds or fails separately."""
    operations, bucket = (await request.json(BulkRequest)).operations, request.bucket
    if len(operations) > OPERATIONS_MAX:
        raise malformed(f"the request has {len(operations)} operations: send at most {OPERATIONS_MAX} at a time")
    if len({each.key for each in operations}) < len(operations):
        raise malformed("a key is repeated: operations are unordered, so send each key once")
    requests = await request.convert(
        lambda: [_request(each, bucket, request.query, f"operations[{at}]") for at, each in enumerate(operations)]
    )
    # Writes finish before the response starts, so that they do not depend on how fast the client reads.
    writes: list[ClientRequest] = [each for each in requests if not isinstance(each, Get)]
    outcomes = await request.client.ask_many(writes, request.deadline_ms) if writes else []
    written = dict(zip((each.key for each in operations if each.op != "get"), outcomes, strict=True))
    reads = _read_in_batches(request, [each for each in requests if isinstance(each, Get)])
    return await stream_if_large(_encode_answers(request, [each.key for each in operations], written, reads), JSON)


async def _encode_answers(
    request: Request, keys: list[str], written: dict[str, Outcome], reads: AsyncGenerator[Outcome | Problem, None]
) -> AsyncGenerator[bytes, None]:
    """Yield a `BulkAnswer` as JSON, one key at a time."""
    async with aclosing(reads):
        yield b'{"answers":['
        for position, key in enumerate(keys):
            outcome = written[key] if key in written else await anext(reads)
            if position:
                yield b","
            yield msgspec.json.encode(_answer(request, key, outcome, is_write=key in written))
        yield b"]}\n"


async def _read_in_batches(request: Request, gets: list[ClientRequest]) -> AsyncGenerator[Outcome | Problem, None]:
    """Yield the outcome of each get, with one batch in memory at a time.

    Only batches with a failure use up the timeout: a large read may take long, but an outage is reported in time.
    """
    state, remaining_ms = request.state, request.deadline_ms or DEADLINE_MS
    count = usual_count = max(1, BATCH_BYTES // state.value_bytes_max)
    while gets:
        batch, gets = gets[:count], gets[count:]
        started_ms, reserved = now_ms(), 0
        outcomes: list[Outcome | Problem] = [NOT_STARTED] * len(batch)
        if remaining_ms > 0:
            outcomes = list(await request.client.ask_many(batch, remaining_ms))
        if not all(isinstance(each, Found | Absent) for each in outcomes):
            remaining_ms -= now_ms() - started_ms
        size = sum(len(sibling.value) for each in outcomes if isinstance(each, Found) for sibling in each.siblings)
        count = usual_count * SMALL_VALUES_FACTOR if size <= SMALL_BYTES_MAX else usual_count
        try:
            reserved = state.reserve_response(size)
        except Problem as problem:
            outcomes = [problem] * len(batch)
        try:
            for outcome in outcomes:
                yield outcome
        finally:
            state.release_response(reserved)


def _request(operation: KeyOperation, bucket: str, query: dict[str, Any], where: str) -> ClientRequest:
    """Build the request for an operation. Raises: Problem or Refused, which rejects the entire bulk request."""
    op, key, value = operation.op, operation.key, operation.value
    context = None if operation.context is UNSET else parse_context(operation.context, f"{where}.context")
    if op != "put" and value is not UNSET:
        raise malformed(f"{where} is a {op} with a value: omit the value")
    if op == "get" and context is not None:
        raise malformed(f"{where} is a get with a context: omit the context")
    if op == "put" and value is UNSET:
        raise malformed(f"{where} is a put without a value")
    r, pr, w, pw, ttl_ms = map(query.get, ("r", "pr", "w", "pw", "ttl_ms"))
    if op == "get":
        return make_get(key, bucket, r=r, pr=pr)
    if op == "delete":
        return make_delete(key, bucket, context=context, r=r, w=w)
    return make_put(key, stored_json(value), bucket, context=context, w=w, pw=pw, ttl_ms=ttl_ms)


def _answer(request: Request, key: str, outcome: Outcome | Problem, *, is_write: bool) -> KeyAnswer:
    try:
        if isinstance(outcome, Problem):
            raise outcome
        if isinstance(outcome, Absent) or (isinstance(outcome, Done) and not outcome.changed):
            raise not_found(outcome.context)
        if isinstance(outcome, Done):
            return KeyAnswer(key, 204, **version_fields(outcome.context))
        found = answer_of(outcome, Found)
        fields, value = version_fields(found.context), merge_siblings(request.client, request.bucket, found.siblings)
        if value is None:
            return KeyAnswer(key, 300, **fields, siblings=[sibling_document(sibling) for sibling in found.siblings])
        return KeyAnswer(key, 200, **fields, value=json_of(value, exact=bool(request.query.get("exact"))))
    except (Problem, ZdynamoError) as error:
        problem = error if isinstance(error, Problem) else problem_of(error, is_write=is_write)
        return KeyAnswer(key, problem.status, error=problem.error)


OPERATIONS = (bulk,)
