"""Key listing, streamed as JSON Lines with a resumable cursor after each page."""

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
AFTER = Query("after", "Resume after this cursor.", "text")
LIMIT = Query("limit", "The maximum number of keys to return.", least=1, most=LIMIT_MAX)


@operation(
    "GET",
    "/v1/buckets/{bucket}/keys",
    {200: Answer('Lines `{"key": ...}`, and after each page `{"cursor": ..., "done": ...}`.', {NDJSON: {}})},
    query=(PREFIX, AFTER, LIMIT, R, TIMEOUT),
)
async def list_keys(request: Request) -> Response:
    """List the keys that have a value, in partition order, as JSON Lines with a cursor after each page."""
    query = request.query
    limit = query.get("limit", LIMIT_MAX)
    keys = request.client.keys(
        query.get("prefix", b""),
        bucket=request.bucket,
        after=query.get("after") or None,
        r=query.get("r"),
        deadline_ms=request.deadline_ms,
    )
    first, done = await _page(keys, min(limit, PAGE_KEYS))  # Fetched first, so that a failure can set the status.
    return StreamingResponse(_lines(keys, first, limit, done), media_type=NDJSON)


async def _lines(keys: AsyncKeys, page: list[bytes], limit: int, done: bool) -> AsyncIterator[bytes]:
    """Yield each page as JSON Lines. A page's last line has the cursor, `done` and any error."""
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
    """Return up to `size` keys, and whether the listing is complete."""
    page: list[bytes] = []
    while len(page) < size:
        try:
            page.append(await anext(keys))
        except StopAsyncIteration:
            return page, True
        except ZdynamoError:
            if not page:
                raise
            break  # Return these keys first. The next page retries the fetch.
    return page, False


def _line(document: dict[str, Any]) -> bytes:
    return msgspec.json.encode(document) + b"\n"


OPERATIONS = (list_keys,)
