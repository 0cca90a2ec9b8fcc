"""The OpenAPI document at `/openapi.json`, generated from the declarations that also validate requests."""

import functools
from collections.abc import Iterable
from typing import Any

import msgspec
from msgspec import UNSET, Struct, UnsetType
from starlette.responses import Response

from zdynamo import __version__
from zdynamo.gateways.http.framework.operation import Answer, Body, Header, Operation, Schema, by_path, operation
from zdynamo.gateways.http.framework.parameters import PLACEHOLDER, Query
from zdynamo.gateways.http.framework.request import Request
from zdynamo.gateways.http.framework.responses import JSON

DESCRIPTION = (
    "The HTTP API of a zdynamo cluster. After a 4xx or 503 response, nothing was written. After a 504 response, "
    "the write may or may not have been stored."
)
COMMON_RESPONSES = {
    400: "The request is malformed or refused; nothing was written.",
    401: "The token is missing or invalid. Send it as a bearer token, or as the Basic password with any user name.",
    403: "The token lacks permission, or the request's origin or host is not allowed.",
    404: "Not found.",
    406: "The value is too complex to convert to JSON.",
    413: "The body is too large.",
    415: "The content type or encoding is not supported.",
    429: "Overloaded; the request had no effect. Retry after the delay in `Retry-After`.",
    500: "An internal error occurred, or the stored value does not match its content type.",
    503: "Quorum not met (`needed`, `got`), temporarily refused (`Retry-After`) or unreachable; nothing was written.",
    504: "Timed out, or too few replicas acknowledged (`outcome_unknown`). A write may be stored, even later.",
    505: "The response must be streamed, which needs HTTP/1.1; nothing was written.",
}
COMMON_HEADERS = {401: ("WWW-Authenticate",), 429: ("Retry-After",), 503: ("Retry-After",)}
PLACES = {  # Schemas of path parameters.
    "key": {"type": "string", "minLength": 1, "maxLength": 4096},
    "bucket": {"type": "string", "minLength": 1, "maxLength": 255},
}


class ErrorDetails(Struct):
    """A machine-readable error code, a human-readable message and optional details."""

    code: str
    message: str
    needed: int | UnsetType = UNSET
    got: int | UnsetType = UNSET
    reason: str | UnsetType = UNSET
    holder: dict[str, Any] | UnsetType | None = UNSET
    problems: list[str] | UnsetType = UNSET
    retry_after_ms: int | UnsetType = UNSET
    context: str | UnsetType = UNSET
    version: int | UnsetType = UNSET
    index: int | UnsetType = UNSET
    bucket: str | UnsetType = UNSET
    key: str | UnsetType = UNSET


class ErrorAnswer(Struct):
    """The body of an error response, unless it reports the results of a bulk request."""

    error: ErrorDetails


def documentation(operations: Iterable[Operation]) -> Operation:
    """Create the `/openapi.json` route. The document is generated on the first request."""
    described = functools.cache(lambda: document(operations))

    @operation("GET", "/openapi.json", {200: Answer("OpenAPI 3.1.", {JSON: {}})})
    async def openapi(request: Request) -> Response:
        """Return the OpenAPI document."""
        return Response(described(), 200, None, JSON)

    return openapi


def document(operations: Iterable[Operation]) -> bytes:
    """Generate the OpenAPI document as JSON."""
    components: dict[str, Any] = {}
    paths = {
        path: {
            "parameters": [
                {"name": name, "in": "path", "required": True, "schema": PLACES[name]}
                for name in PLACEHOLDER.findall(path)
            ],
            **{each.method.lower(): _operation(each, components) for each in path_operations},
        }
        for path, path_operations in by_path(operations).items()
    }
    info = {"title": "zdynamo", "version": __version__, "description": DESCRIPTION}
    servers = [{"url": "."}]  # Relative to this document, so that it is also right behind a path prefix.
    return msgspec.json.encode(
        {"openapi": "3.1.0", "info": info, "servers": servers, "paths": paths, "components": {"schemas": components}}
    )


def _operation(described: Operation, components: dict[str, Any]) -> dict[str, Any]:
    responses: dict[str, Any] = {str(status): {"description": about} for status, about in COMMON_RESPONSES.items()}
    responses |= {str(status): _answer(answer, components) for status, answer in described.answers.items()}
    for status, response in responses.items():
        if status >= "400":
            error, results = _schema(ErrorAnswer, components), response.get("content", {}).get(JSON)
            response["content"] = {JSON: {"schema": {"anyOf": [error, results["schema"]]} if results else error}}
    for code, names in COMMON_HEADERS.items():
        responses[str(code)].setdefault("headers", {}).update(_response_headers(names))
    return {
        "operationId": described.name,
        "summary": described.about,
        "parameters": [*map(_query, described.query), *map(_header, described.headers)],
        "responses": responses,
        **({"requestBody": _body(described.body, components)} if described.body else {}),
    }


def _answer(answer: Answer, components: dict[str, Any]) -> dict[str, Any]:
    return {
        "description": answer.about,
        "content": {kind: {"schema": _schema(shape, components)} for kind, shape in answer.content.items()},
        "headers": _response_headers(answer.headers),
    }


def _response_headers(names: Iterable[str]) -> dict[str, Any]:
    return {name: {"schema": {"type": "string"}} for name in names}


def _body(body: Body, components: dict[str, Any]) -> dict[str, Any]:
    used: dict[str, Any] = {}
    media = {"schema": _schema(body.schema, used)} | ({"example": body.example} if body.example else {})
    for name, schema in used.items():
        _describe_defaults(schema)
        components[name] = schema
    kinds = body.types or ("application/octet-stream", "text/plain")
    return {"description": body.about, "required": bool(body.types), "content": dict.fromkeys(kinds, media)}


def _describe_defaults(schema: Schema) -> None:
    """Move each default to its description, because openapi-typescript makes a property with a default required."""
    for field in schema.get("properties", {}).values():
        if "default" in field:
            default = msgspec.json.encode(field.pop("default")).decode()
            field["description"] = f"{field.get('description', '')} Default: `{default}`.".lstrip()


def _query(query: Query) -> dict[str, Any]:
    number = {"type": "integer", "minimum": query.least, "maximum": query.most}
    schema = number if query.kind == "number" else {"type": "string"}
    return {
        "name": query.name,
        "in": "query",
        "description": query.about,
        "required": query.is_required,
        "schema": schema,
    }


def _header(header: Header) -> dict[str, Any]:
    return {"name": header.name, "in": "header", "description": header.about, "schema": header.schema}


def _schema(shape: Schema | type, components: dict[str, Any]) -> Schema:
    """Return a schema unchanged, or add a type's schema to `components` and return a reference to it."""
    if isinstance(shape, dict):
        return shape
    [schema], found = msgspec.json.schema_components([shape], ref_template="#/components/schemas/{name}")
    components |= found
    return schema
