"""The route behind the page: what happens in the cluster, as server-sent events."""

from collections.abc import AsyncIterator, Awaitable, Callable
from functools import partial

from starlette.responses import Response, StreamingResponse
from starlette.types import Receive, Scope, Send

from zdynamo.errors import NotAllowed, RequestError
from zdynamo.http.broadcaster import Broadcaster, Subscriber
from zdynamo.http.framework.csrf import check_origin
from zdynamo.http.framework.operation import Answer, operation
from zdynamo.http.framework.parameters import Query
from zdynamo.http.framework.request import Request

EVENTS = "text/event-stream"
EVENTS_MAX = 1_000_000_000
HEADERS = {"cache-control": "no-store", "x-accel-buffering": "no"}  # proxies are not to hold events back
HELLO = b"retry: 1000\n\n"  # milliseconds until a browser connects again
Admit = Callable[[], Awaitable[None]]
LIMIT = Query("limit", "End after so many seconds.", least=1, most=EVENTS_MAX)


@operation("GET", "/v1/events", {200: Answer("A stream, until one side ends it.", {EVENTS: {}})}, query=(LIMIT,))
async def events(request: Request) -> Response:
    """What happens in the cluster, as server-sent events: `snapshot` each second, `layout` when it is another."""
    check_origin(request.headers)
    if request.method == "HEAD":
        return Response(None, 200, HEADERS, EVENTS)
    admit = partial(request.state.callers.admit, request.headers, is_open=False)
    return EventStream(request.state.broadcaster, request.peer, request.query.get("limit", EVENTS_MAX), admit)


class EventStream(StreamingResponse):
    """The events for one page, which unsubscribes however the response ends."""

    def __init__(self, broadcaster: Broadcaster, peer: str, limit: int, admit: Admit) -> None:
        """`admit`: raises as soon as the token that it was opened with is none any more. Raises: Problem."""
        self._broadcaster = broadcaster
        self._subscriber = broadcaster.subscribe(peer)
        super().__init__(_lines(self._subscriber, limit, admit), 200, HEADERS, EVENTS)

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        try:
            await super().__call__(scope, receive, send)
        finally:
            self._broadcaster.unsubscribe(self._subscriber)


async def _lines(subscriber: Subscriber, limit: int, admit: Admit) -> AsyncIterator[bytes]:
    yield HELLO
    async for event in subscriber:
        try:
            await admit()
        except NotAllowed:
            return
        except RequestError:  # nobody can be asked: that is what the event says
            pass
        yield event
        limit -= 1
        if not limit:
            return


OPERATIONS = (events,)
