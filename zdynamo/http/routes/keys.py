"""The `/v1` routes for a single key, with raw bodies, contexts, siblings, quorums and conditions."""

from msgspec import Struct
from starlette.responses import Response

from zdynamo.admin.explanations import KeyExplanation, explanation
from zdynamo.admin.json_values import encode_context
from zdynamo.client.api.validation import make_delete, make_explain, make_get, make_touch
from zdynamo.client.engine.outcomes import answer_of
from zdynamo.http.framework.media import stored_body, stored_json
from zdynamo.http.framework.operation import CONTEXT_HEADER, Answer, Body, Header, operation
from zdynamo.http.framework.parameters import PR, PW, TIMEOUT, TTL, Query, R, W
from zdynamo.http.framework.problems import CONTEXT, EXPIRES, malformed, not_found
from zdynamo.http.framework.request import Request
from zdynamo.http.framework.responses import JSON, JsonResponse
from zdynamo.http.routes.conditions import (
    READ_ANSWERS,
    READ_HEADERS,
    WRITE_ANSWERS,
    WRITE_HEADERS,
    change_value,
    entity_tag,
    evaluate_read,
    put_value,
)
from zdynamo.http.routes.siblings import MULTIPART, Siblings, choices_response, merge_siblings, value_response
from zdynamo.protocol.client import Absent, Explained, Found

PATH = "/v1/buckets/{bucket}/keys/{key}"
CONTEXT_HEADERS = (CONTEXT_HEADER.name,)  # Response headers.
ACCEPT = Header(
    "Accept",
    "MessagePack is converted if only JSON is accepted. Siblings are `multipart/mixed` if that is preferred to JSON.",
    {"type": "string", "enum": [JSON, MULTIPART]},
)
CONVERT = Query("convert", "If 1, parse the body as JSON and store it as structured data, as /kvstore does.", most=1)


class Touched(Struct):
    """The result of a touch."""

    touched: bool


@operation(
    "GET",
    PATH,
    {
        200: Answer("The value, with its content type.", {"*/*": {}}, (*CONTEXT_HEADERS, "ETag", EXPIRES)),
        300: Answer(
            "Siblings. Resolve them with a PUT that has this context.", {JSON: Siblings, MULTIPART: {}}, CONTEXT_HEADERS
        ),
        404: Answer("The key has no value. The context includes its tombstone, if any.", {}, CONTEXT_HEADERS),
        **READ_ANSWERS,
    },
    query=(R, PR, TIMEOUT),
    headers=(ACCEPT, *READ_HEADERS),
)
async def get(request: Request) -> Response:
    """Return the value of a key."""
    bucket, query = request.bucket, request.query
    message = make_get(request.key, bucket, r=query.get("r"), pr=query.get("pr"))
    outcome = await request.client.ask(message, request.deadline_ms)
    if isinstance(outcome, Absent):
        raise not_found(outcome.context)
    found = answer_of(outcome, Found)
    value = merge_siblings(request.client, bucket, found.siblings)
    accept = ",".join(request.header_list("accept"))
    if value is None:
        return choices_response(found, accept)
    return evaluate_read(request, found, value_response(value, found, accept))


@operation(
    "PUT",
    PATH,
    {204: Answer("Stored by W replicas.", {}, CONTEXT_HEADERS), **WRITE_ANSWERS},
    query=(W, PW, TTL, TIMEOUT, CONVERT),
    headers=WRITE_HEADERS,
    body=Body("The value, of any media type. JSON, UTF-8 text and MessagePack are validated.", {}),
)
async def put(request: Request) -> Response:
    """Store the body. Without a context or condition, overwrite the current value."""
    if request.query.get("convert"):
        body, stored = None, stored_json(await request.json(object))
    else:
        body = await request.body()
        stored = stored_body(request.header("content-type"), body)
    context = encode_context(await put_value(request, request.bucket, request.key, stored, request.query.get("ttl_ms")))
    if stored[1] != body:  # An ETag would claim that the client has the stored bytes (RFC 9110, 9.3.4).
        return Response(None, 204, {CONTEXT: context})
    return Response(None, 204, {CONTEXT: context, "etag": entity_tag(context)})


@operation(
    "POST",
    "/v1/buckets/{bucket}/touch/{key}",
    {200: Answer("Whether a value now has at least this TTL.", {JSON: Touched}), **WRITE_ANSWERS},
    query=(R, W, TTL, TIMEOUT),
    headers=WRITE_HEADERS,
)
async def touch(request: Request) -> Response:
    """Extend the TTL of a value. The TTL is never shortened."""
    if await request.body():
        raise malformed("a touch request must not have a body: pass ttl_ms in the query string")
    r, w, ttl_ms = map(request.query.get, ("r", "w", "ttl_ms"))
    message = make_touch(request.key, request.bucket, ttl_ms=ttl_ms, context=request.context, r=r, w=w)
    return JsonResponse(Touched((await change_value(request, message)).changed))


@operation(
    "DELETE",
    PATH,
    {204: Answer("Deleted.", {}, CONTEXT_HEADERS), 404: Answer("The key had no value."), **WRITE_ANSWERS},
    query=(R, W, TIMEOUT),
    headers=WRITE_HEADERS,
)
async def delete(request: Request) -> Response:
    """Delete a key, or with a context only the versions that the context includes."""
    r, w = request.query.get("r"), request.query.get("w")
    done = await change_value(request, make_delete(request.key, request.bucket, context=request.context, r=r, w=w))
    if not done.changed:
        raise not_found(done.context)
    return Response(None, 204, {CONTEXT: encode_context(done.context)})


@operation(
    "GET",
    "/v1/buckets/{bucket}/explain/{key}",
    {200: Answer("The key's placement and replicas, even if it has no value.", {JSON: KeyExplanation})},
    query=(TIMEOUT,),
)
async def explain(request: Request) -> Response:
    """Show a key's partition and the state of each owner's copy."""
    message = make_explain(request.key, request.bucket)
    explained = answer_of(await request.client.ask(message, request.deadline_ms), Explained)
    topology = request.client.topology_known or await request.client.topology()
    return JsonResponse(explanation(request.key, explained, topology))


OPERATIONS = (get, put, delete, touch, explain)
