"""Bulk requests: unordered gets, puts, deletes and updates with one result each. They are not transactions."""

from collections.abc import AsyncGenerator
from contextlib import aclosing
from functools import partial
from typing import Annotated, Any, Literal

import msgspec
from msgspec import UNSET, Meta, Struct, UnsetType
from msgspec.structs import replace
from starlette.responses import Response

from zdynamo.admin.json_values import version_fields
from zdynamo.client.api.convergent import NO_CHANGES
from zdynamo.client.api.linearizable import make_compare_and_delete, make_compare_and_set
from zdynamo.client.api.validation import copies_or_default, make_delete, make_get, make_put
from zdynamo.client.base import DEADLINE_MS
from zdynamo.client.engine.outcomes import NO_TTL_TO_KEEP, NOT_STARTED, Outcome, answer_of, lacks_ttl_to_keep
from zdynamo.common.system.monotonic import now_ms
from zdynamo.errors import Overloaded, ZdynamoError
from zdynamo.gateways.http.app_state import SMALL_BYTES_MAX
from zdynamo.gateways.http.framework.media import json_of, stored_json, warning_for
from zdynamo.gateways.http.framework.openapi import COMMON_RESPONSES
from zdynamo.gateways.http.framework.operation import Answer, Body, operation
from zdynamo.gateways.http.framework.parameters import EXACT, KEEP_TTL, PR, PW, TIMEOUT, TTL, R, W
from zdynamo.gateways.http.framework.problems import (
    Problem,
    busy,
    condition_failed,
    malformed,
    not_found,
    problem_of,
    retry_headers,
)
from zdynamo.gateways.http.framework.request import SHED, Request, parse_context
from zdynamo.gateways.http.framework.responses import JSON, stream_if_large
from zdynamo.gateways.http.routes.conditions import keeps_ttl
from zdynamo.gateways.http.routes.siblings import merge_siblings, sibling_document
from zdynamo.gateways.http.routes.updates import KeyUpdate, data_type_of, make_modify
from zdynamo.protocol.client import Absent, ClientRequest, Done, Found, Get, Modified, Modify, Mutated, Put
from zdynamo.protocol.linearizable import INTEGER_MAX

OPERATIONS_MAX = 1_000  # Per request.
BATCH_BYTES = 64 * 2**20  # Keys are read in batches that have this size if every value is as large as allowed.
SMALL_VALUES_FACTOR = 4  # A batch that follows one of small values has this many times the keys, to save round trips.
CONDITIONS = {"context", "if_version"}
FIELDS = {"get": set(), "put": {"value", *CONDITIONS}, "delete": CONDITIONS, "update": {"update"}}  # By `op`.
EXAMPLE = {"operations": [{"op": "put", "key": "a", "value": 1}, {"op": "get", "key": "b"}]}


class KeyOperation(Struct, forbid_unknown_fields=True, omit_defaults=True):
    """An operation on one key. A put has a `value`, and an update has the body of a PATCH as its `update`.

    A put or delete may have a `context`, or an `if_version` in a linearizable bucket.
    """

    op: Literal["get", "put", "delete", "update"]
    key: str
    value: Any = UNSET
    context: str | UnsetType = UNSET
    if_version: Annotated[int, Meta(ge=0, le=INTEGER_MAX)] | UnsetType = UNSET
    update: KeyUpdate | UnsetType = UNSET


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
    warning: str | UnsetType = UNSET


ANSWERS = {
    200: Answer("The results. A get that fails after the response has begun aborts it.", {JSON: BulkAnswer}),
    **{
        status: Answer(f"{COMMON_RESPONSES[status]} If the operations ran, the body has `answers`.", {JSON: BulkAnswer})
        for status in (400, 401, 403, 406, 429, 500, 503)
    },
    409: Answer("An operation does not fit the bucket's type; nothing was written.", {JSON: BulkAnswer}),
    412: Answer("A condition is false; nothing was written.", {JSON: BulkAnswer}),
    504: Answer("An operation failed or timed out, and writes may be stored. See `answers`.", {JSON: BulkAnswer}),
}


@operation(
    "POST",
    "/v1/buckets/{bucket}/keys",
    ANSWERS,
    query=(R, PR, W, PW, TTL, KEEP_TTL, TIMEOUT, EXACT),
    body=Body("One operation per key.", BulkRequest, (JSON,), EXAMPLE),
)
async def bulk(request: Request) -> Response:
    """Get, put, delete or update up to 1,000 keys with JSON values. The status is an error if any key fails."""
    operations, bucket = (await request.json(BulkRequest)).operations, request.bucket
    if len(operations) > OPERATIONS_MAX:
        raise malformed(f"the request has {len(operations)} operations: send at most {OPERATIONS_MAX} at a time")
    if len({each.key for each in operations}) < len(operations):
        raise malformed("a key is repeated: operations are unordered, so send each key once")
    if request.state.shedder.should_shed(request.deadline_ms or DEADLINE_MS, now_ms()):
        raise busy(SHED)
    request.admit(len(operations))
    types = {each.key: await data_type_of(each.update, request) for each in operations if each.update is not UNSET}
    requests = await request.convert(
        lambda: [_request(each, request, bucket, types, f"operations[{at}]") for at, each in enumerate(operations)]
    )
    # Writes finish before the response starts, so that they do not depend on how fast the client reads.
    writes = {each.key: sent for each, sent in zip(operations, requests, strict=True) if each.op != "get"}
    written = await _write(request, writes)
    reads = read_in_batches(request, [each for each in requests if isinstance(each, Get)])
    failures = list(filter(_has_failed, written.values()))
    status = partial(_status_of, failures, has_written=any(each.error is UNSET for each in written.values()))
    refusal = request.stream_refusal
    if refusal and writes:
        refusal = Problem(504, "outcome_unknown", f"{refusal}; the writes may have been applied")
    parts = _encode_answers(request, operations, written, reads, failures)
    response = await stream_if_large(parts, JSON, refusal, status)
    if response.status_code in (429, 503):
        response.headers.update(retry_headers(max((each.error or {}).get("retry_after_ms", 0) for each in failures)))
    return response


def _has_failed(answer: KeyAnswer) -> bool:
    return answer.error is not UNSET and answer.status != 404


def _status_of(failures: list[KeyAnswer], *, has_written: bool) -> int:
    """Return the status of a bulk request: 200, or that of its gravest failure.

    After a successful write it is 504, because a 4xx or 503 would invite the client to repeat that write.
    """
    return 504 if failures and has_written else max((each.status for each in failures), default=200)


async def _write(request: Request, writes: dict[str, ClientRequest]) -> dict[str, KeyAnswer]:
    """Send the writes, except empty updates, and return the result of each."""
    sent = {key: each for key, each in writes.items() if not (isinstance(each, Modify) and each.value in NO_CHANGES)}
    outcomes = await request.client.ask_many(list(sent.values()), request.deadline_ms) if sent else []
    written = {key: KeyAnswer(key, 204) for key in writes.keys() - sent.keys()}
    for (key, write), outcome in zip(sent.items(), outcomes, strict=True):
        if isinstance(write, Modify) and isinstance(outcome, Modified):
            written[key] = KeyAnswer(key, 200, value=outcome.total) if write.kind == "counter" else KeyAnswer(key, 204)
        elif isinstance(write, Put) and lacks_ttl_to_keep(outcome, write):
            written[key] = key_answer(request, key, condition_failed(outcome.context, NO_TTL_TO_KEEP), is_write=True)
        else:
            written[key] = key_answer(request, key, outcome, is_write=True)
    return written


async def _encode_answers(
    request: Request,
    operations: list[KeyOperation],
    written: dict[str, KeyAnswer],
    reads: AsyncGenerator[Outcome | Problem, None],
    failures: list[KeyAnswer],
) -> AsyncGenerator[bytes, None]:
    """Yield a `BulkAnswer` as JSON, one key at a time, and add each failed get to `failures`."""
    async with aclosing(reads):
        yield b'{"answers":['
        for position, key in enumerate(each.key for each in operations):
            answer = written.get(key) or key_answer(request, key, await anext(reads), is_write=False)
            if key not in written and _has_failed(answer):
                failures.append(answer)
            if position:
                yield b","
            yield msgspec.json.encode(answer)
        warnings = (warning_for(each.value) for each in operations)
        warning = next((each for each in warnings if each is not UNSET), None)
        yield b'],"warning":%s}\n' % msgspec.json.encode(warning) if warning else b"]}\n"


async def read_in_batches(request: Request, gets: list[ClientRequest]) -> AsyncGenerator[Outcome | Problem, None]:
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


def _request(
    operation: KeyOperation, request: Request, bucket: str, data_types: dict[str, str], where: str
) -> ClientRequest:
    """Build the request for an operation. Raises: Problem or Refused, which rejects the entire bulk request."""
    op, key, version = operation.op, operation.key, operation.if_version
    _check_fields(operation, where)
    quorums: dict[str, Any] = {
        name: copies_or_default(name, request.query.get(name)) for name in ("r", "pr", "w", "pw")
    }
    if operation.update is not UNSET:
        try:
            return replace(make_modify(operation.update, data_types[key], key, request), **quorums)
        except (TypeError, ValueError) as error:
            raise malformed(f"{where}: {error}") from None
    context = None if operation.context is UNSET else parse_context(operation.context, f"{where}.context")
    r, pr, w, pw, ttl_ms = map(request.query.get, ("r", "pr", "w", "pw", "ttl_ms"))
    if op == "get":
        return make_get(key, bucket, r=r, pr=pr)
    if version is not UNSET and (context or r or w or pw):
        raise malformed(f"{where} has if_version, which always uses a majority: omit its context, and r, w and pw")
    if op == "delete" and version is not UNSET:
        return make_compare_and_delete(key, bucket, version=version)
    if op == "delete":
        return replace(make_delete(key, bucket, context=context), **quorums)
    stored, keep_ttl = stored_json(operation.value), keeps_ttl(request)
    if version is not UNSET:
        return make_compare_and_set(key, stored, bucket, version=version, ttl_ms=ttl_ms, keep_ttl=keep_ttl)
    return replace(make_put(key, stored, bucket, context=context, ttl_ms=ttl_ms, keep_ttl=keep_ttl), **quorums)


def _check_fields(operation: KeyOperation, where: str) -> None:
    op = operation.op
    for name in ("value", "context", "if_version", "update"):
        if getattr(operation, name) is not UNSET and name not in FIELDS[op]:
            raise malformed(f"{where} is {_indefinite(op)} with {_indefinite(name)}: omit the {name}")
    if (required := {"put": "value", "update": "update"}.get(op)) and getattr(operation, required) is UNSET:
        raise malformed(f"{where} is {_indefinite(op)} without {_indefinite(required)}")


def _indefinite(noun: str) -> str:
    return f"an {noun}" if noun[0] in "iu" else f"a {noun}"


def key_answer(request: Request, key: Any, outcome: Outcome | Problem, *, is_write: bool) -> KeyAnswer:
    """Return the result of one operation. `key` is its JSON form."""
    if isinstance(outcome, Mutated):
        return KeyAnswer(key, 204, version=outcome.version)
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
        if isinstance(error, Overloaded):
            request.state.shedder.on_refusal(now_ms())
        problem = error if isinstance(error, Problem) else problem_of(error, is_write=is_write)
        return KeyAnswer(key, problem.status, error=problem.error)


OPERATIONS = (bulk,)
