"""Listing the keys of a bucket: a line of JSON for each, streamed page by page, with cursors to go on from."""

from collections.abc import AsyncIterator
from typing import Any

import msgspec
from starlette.responses import Response, StreamingResponse

from zdynamo.admin.json_values import json_value
from zdynamo.client.aio import AsyncKeys
from zdynamo.client.api.listing import PAGE_KEYS
from zdynamo.errors import ZdynamoError
from zdynamo.http.framework.operation import Answer, operation
from zdynamo.http.framework.parameters import TIMEOUT, Query, R
from zdynamo.http.framework.problems import problem_of
from zdynamo.http.framework.request import Request

NDJSON = "application/x-ndjson"
LIMIT_MAX = 1_000_000_000
PREFIX = Query("prefix", "Only keys that begin with these bytes.", "octets")
AFTER = Query("after", "A cursor: go on behind it.", "text")
LIMIT = Query("limit", "End after so many keys.", least=1, most=LIMIT_MAX)


@operation(
    "GET",
    "/v1/buckets/{bucket}/keys",
    {200: Answer('Lines `{"key": ...}`, and after each page `{"cursor": ..., "done": ...}`.', {NDJSON: {}})},
    query=(PREFIX, AFTER, LIMIT, R, TIMEOUT),
)
async def list_keys(request: Request) -> Response:
    """The keys of a bucket that have a value, by partition: a JSON line for each, after each page a cursor."""
    query = request.query
    limit = query.get("limit", LIMIT_MAX)
    keys = request.client.keys(
        query.get("prefix", b""),
        bucket=request.bucket,
        after=query.get("after") or None,
        r=query.get("r"),
        deadline_ms=request.deadline_ms,
    )
    first, done = await _page(keys, min(limit, PAGE_KEYS))  # a failure has a status of its own here, later it is a line
    return StreamingResponse(_lines(keys, first, limit, done), media_type=NDJSON)


async def _lines(keys: AsyncKeys, page: list[bytes], limit: int, done: bool) -> AsyncIterator[bytes]:
    """The listing as lines: each page ends with a cursor, and the last line says whether that was all."""
    while True:
        limit -= len(page)
        lines = [_line({"key": json_value(key)}) for key in page]
        lines.append(_line({"cursor": keys.cursor, "done": done}))
        yield b"".join(lines)
        if done or limit <= 0:
            return
        try:
            page, done = await _page(keys, min(limit, PAGE_KEYS))
        except ZdynamoError as error:
            yield _line({"cursor": keys.cursor, "done": False, "error": problem_of(error).error})
            return


async def _page(keys: AsyncKeys, size: int) -> tuple[list[bytes], bool]:
    """The next keys, up to so many, and whether there are no more."""
    page: list[bytes] = []
    while len(page) < size:
        try:
            page.append(await anext(keys))
        except StopAsyncIteration:
            return page, True
        except ZdynamoError:
            if not page:
                raise
            break  # these first; the next page tells
    return page, False


def _line(document: dict[str, Any]) -> bytes:
    return msgspec.json.encode(document) + b"\n"


OPERATIONS = (list_keys,)
