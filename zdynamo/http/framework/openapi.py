"""The OpenAPI document at `/openapi.json`, made from the same descriptions by which requests are checked."""

import functools
from collections.abc import Iterable
from typing import Any

import msgspec
from msgspec import UNSET, Struct, UnsetType
from starlette.responses import Response

from zdynamo import __version__
from zdynamo.http.framework.operation import Answer, Body, Header, Operation, Schema, by_path, operation
from zdynamo.http.framework.parameters import PLACEHOLDER, Query
from zdynamo.http.framework.request import Request
from zdynamo.http.framework.responses import JSON

ABOUT = (
    "A client of the cluster like any other. A status says what is known of a write: 4xx and 503, nothing was written; "
    "504, it may or may not be kept."
)
EVERYWHERE = {
    400: "The request is malformed or refused; nothing was written.",
    401: "Where the cluster has a key: no token, or none that it takes. A bearer, or the password of any user.",
    403: "The token does not allow it; or a write from a page of another site.",
    404: "There is nothing.",
    406: "The value is too complex to convert to JSON.",
    413: "The body is too large.",
    415: "The content type or encoding is not supported.",
    429: "Overloaded; nothing was done. `Retry-After` says when to try again.",
    500: "Unexpected, or stored bytes are not what they claim to be.",
    503: "Quorum not met (`needed`, `got`), refused for now (`Retry-After`), or no node reached; nothing was written.",
    504: "No answer in time, or fewer than W confirmed (`outcome_unknown`): a write may or may not be kept.",
}
PLACES = {  # of paths
    "key": {"type": "string", "minLength": 1, "maxLength": 4096},
    "bucket": {"type": "string", "minLength": 1, "maxLength": 255},
}


class ErrorDetails(Struct):
    """What went wrong, for programs and for people."""

    code: str
    message: str
    needed: int | UnsetType = UNSET
    got: int | UnsetType = UNSET
    retry_after_ms: int | UnsetType = UNSET
    context: str | UnsetType = UNSET


class ErrorAnswer(Struct):
    """The answer to every request that fails."""

    error: ErrorDetails


def documentation(operations: Iterable[Operation]) -> Operation:
    """The route that describes these operations; its document is made when it is first asked for."""
    described = functools.cache(lambda: document(operations))

    @operation("GET", "/openapi.json", {200: Answer("OpenAPI 3.1.", {JSON: {}})})
    async def openapi(request: Request) -> Response:
        """This document."""
        return Response(described(), 200, None, JSON)

    return openapi


def document(operations: Iterable[Operation]) -> bytes:
    """The OpenAPI document, as JSON."""
    components: dict[str, Any] = {}
    paths = {
        path: {
            "parameters": [
                {"name": name, "in": "path", "required": True, "schema": PLACES[name]}
                for name in PLACEHOLDER.findall(path)
            ],
            **{each.method.lower(): _operation(each, components) for each in of_path},
        }
        for path, of_path in by_path(operations).items()
    }
    info = {"title": "zdynamo", "version": __version__, "description": ABOUT}
    servers = [{"url": "."}]  # Relative to this document, so that it is also right behind a path prefix.
    return msgspec.json.encode(
        {"openapi": "3.1.0", "info": info, "servers": servers, "paths": paths, "components": {"schemas": components}}
    )


def _operation(described: Operation, components: dict[str, Any]) -> dict[str, Any]:
    responses: dict[str, Any] = {str(status): {"description": about} for status, about in EVERYWHERE.items()}
    responses |= {str(status): _answer(answer, components) for status, answer in described.answers.items()}
    for status, response in responses.items():
        if status >= "400":
            response["content"] = {JSON: {"schema": _schema(ErrorAnswer, components)}}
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
        "headers": {name: {"schema": {"type": "string"}} for name in answer.headers},
    }


def _body(body: Body, components: dict[str, Any]) -> dict[str, Any]:
    media = {"schema": _schema(body.schema, components)} | ({"example": body.example} if body.example else {})
    kinds = body.types or ("application/octet-stream", "text/plain")
    return {"description": body.about, "required": bool(body.types), "content": dict.fromkeys(kinds, media)}


def _query(query: Query) -> dict[str, Any]:
    number = {"type": "integer", "minimum": query.least, "maximum": query.most}
    schema = number if query.kind == "number" else {"type": "string"}
    return {"name": query.name, "in": "query", "description": query.about, "schema": schema}


def _header(header: Header) -> dict[str, Any]:
    return {"name": header.name, "in": "header", "description": header.about, "schema": header.schema}


def _schema(shape: Schema | type, components: dict[str, Any]) -> Schema:
    """The schema of a shape; that of a type is added to the components, and referred to."""
    if isinstance(shape, dict):
        return shape
    [schema], found = msgspec.json.schema_components([shape], ref_template="#/components/schemas/{name}")
    components |= found
    return schema
