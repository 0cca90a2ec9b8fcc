"""The starsessions store for FastAPI and Starlette. See docs/guide/applications.md.

starsessions writes the session after every page, and tells a store neither whether it is new nor what has changed.
`read` therefore adds the ID of a `Page` to the session's metadata, which the page passes on to `write`. It is never
stored. The page's session handler keeps the `Page` alive. Any other caller gets the baseline in the metadata instead.
"""

import inspect
from collections import deque
from typing import Any
from weakref import WeakValueDictionary

import starsessions
from starsessions.session import SessionHandler

from zdynamo.client.aio import AsyncClient
from zdynamo.parsing.values import parse_integer
from zdynamo.protocol.client import ANY_VERSION
from zdynamo.web.bucket import parse_setting
from zdynamo.web.fields import CLEARED, Fields
from zdynamo.web.sessions import UNKNOWN_VERSION, Baseline, Sessions, hash_id

__all__ = ["SessionStore"]

METADATA = "__metadata__"
FORMER_IDS_MAX = 16  # Further cookies that look like session IDs are ignored.
DIRECT_PAGES_MAX = 10_000  # Beyond this, the oldest caller without a handler falls back to the baseline of its `read`.


class Page(Fields):
    """The session of one page, and the baseline for its next save."""

    def __init__(self, baseline: Baseline) -> None:
        super().__init__()
        self.baseline = baseline


class PageHandler(SessionHandler):
    """A handler whose `request.session` is a `Page`. starsessions has no setting for the class of either."""

    page: Page

    @property
    def is_empty(self) -> bool:
        """False if the page has merely removed its last field: a deletion would lose the changes of other pages."""
        return super().is_empty and (self.initially_empty or CLEARED in self.page.assigned)

    def __setattr__(self, name: str, value: Any) -> None:
        super().__setattr__(name, value)
        if name == "initially_empty":  # The last step of `load`, which has filled a plain dict.
            dict.update(self.page, self.connection.session)
            self.connection.scope["session"] = self.page


class SessionStore(starsessions.SessionStore):
    """Stores sessions in a linearizable bucket.

    The option `bucket` is required, because sites that share a bucket share their logins.

    Args:
        serializer: The middleware's serializer, if it is not the default.
        gc_ttl: The number of seconds after which an unused session expires, if the middleware has no `lifetime`.

    Example:
        app.add_middleware(SessionMiddleware, store=SessionStore(bucket="shop-sessions"), lifetime=86_400)
    """

    def __init__(
        self, *, serializer: starsessions.Serializer | None = None, gc_ttl: int | str = 30 * 86_400, **options: Any
    ) -> None:
        self._serializer = serializer or starsessions.JsonSerializer()
        self._gc_ttl = parse_setting("the option 'gc_ttl'", gc_ttl, parse_integer)
        self._pages: WeakValueDictionary[str, Page] = WeakValueDictionary()
        self._direct_pages: deque[Page] = deque(maxlen=DIRECT_PAGES_MAX)
        self._sessions = Sessions(
            AsyncClient,
            options,
            framework="starlette",
            encode=self._serializer.serialize,
            decode=self._serializer.deserialize,
            expiry_field=METADATA,
        )

    async def read(self, session_id: str, lifetime: int) -> bytes:
        id_hash = hash_id(session_id)
        loaded = await self._sessions.client._run(self._sessions.load(id_hash))
        data, baseline = loaded or ({}, Baseline(id_hash))
        page_id = starsessions.generate_session_id()
        handler = _calling_handler()
        if handler and handler.metadata is None:  # The handler is loading.
            handler.__class__ = PageHandler
            handler.page = self._pages[page_id] = Page(baseline)
            value = ""  # Serializing it with the session would slow down every page.
            cookies = handler.connection.cookies.values()
            if not loaded and session_id not in cookies:  # The page has regenerated its ID before this load.
                # Only the middleware knows which cookie has the former ID.
                for cookie in [each for each in cookies if len(each) == len(session_id)][:FORMER_IDS_MAX]:
                    await self._sessions.client._run(self._sessions.delete(hash_id(cookie)))
        else:
            value = baseline.value.hex()
        data.setdefault(METADATA, {})["zdynamo"] = [page_id, id_hash, baseline.version, baseline.expires_ms, value]
        return self._serializer.serialize(data)

    async def write(self, session_id: str, data: bytes, lifetime: int, ttl: int) -> str:
        session = self._serializer.deserialize(data)
        metadata = session[METADATA] = session.pop(METADATA, {})  # Last, as an unchanged page passes it.
        metadata.pop("last_access", None)  # Every load replaces it, so it would only make every page a change.
        id_hash = hash_id(session_id)
        page = self._page_for(metadata.pop("zdynamo", None), id_hash)
        page.assigned.discard(METADATA)  # The handler assigns it for every save.
        baseline = page.baseline
        is_merged = False
        unmerged = dict(session)
        if baseline.id_hash != id_hash:  # The page has regenerated its ID.
            is_merged = await self._sessions.client._run(self._sessions.take(baseline, session, page.assigned))
            await self._sessions.client._run(self._sessions.link(baseline, id_hash, page.assigned))
            baseline = Baseline(id_hash, ANY_VERSION)
        elif not baseline.version:  # The cookie named an absent session, whose ID must not become valid.
            session_id = starsessions.generate_session_id()
            baseline = Baseline(hash_id(session_id))
        ttl_s = ttl if lifetime else self._gc_ttl
        if self._sessions.can_skip_save(baseline, session, ttl_s) and (
            not page.assigned or await self._sessions.client._run(self._sessions.is_current(baseline))
        ):
            page.assigned.clear()
            return session_id  # starsessions sets the cookie after any save.
        saved = await self._sessions.client._run(self._sessions.save(baseline, session, ttl_s, page.assigned))
        page.baseline = saved or baseline
        if is_merged:  # The page itself lacks the changes of other pages, so its next save must merge too.
            page.baseline = Baseline(baseline.id_hash, UNKNOWN_VERSION, self._serializer.serialize(unmerged))
        return session_id

    async def remove(self, session_id: str) -> None:
        handler = _calling_handler()
        if isinstance(handler, PageHandler):  # Its ID may already be a new one, or the page may regenerate it next.
            page = handler.page
            if await self._sessions.client._run(self._sessions.take(page.baseline, page, page.assigned)):
                await self._sessions.client._run(self._sessions.delete(page.baseline.id_hash))  # Ends its link too.
            page.assigned.add(CLEARED)
            if page.baseline.id_hash == hash_id(session_id):
                return
        await self._sessions.client._run(self._sessions.delete(hash_id(session_id)))

    def _page_for(self, loaded: list[Any] | None, id_hash: str) -> Page:
        """Return the page that `read` has named in the metadata. Without a `read`, the write is unconditional."""
        if loaded is None:
            return Page(Baseline(id_hash, ANY_VERSION))
        page_id, loaded_hash, version, expires_ms, value = loaded
        page = self._pages.get(page_id)
        if page is None or page.baseline.id_hash != id_hash == loaded_hash:  # An ID never returns.
            page = self._pages[page_id] = Page(Baseline(loaded_hash, version, bytes.fromhex(value), expires_ms))
            self._direct_pages.append(page)
        return page


def _calling_handler() -> Any:
    """Return the session handler that has called the store, or None for any other caller.

    starsessions passes a store nothing that identifies the page. A context variable could not do so, because
    middleware such as `BaseHTTPMiddleware` lets the endpoint load its session in another task.
    """
    frame = inspect.currentframe()
    while frame := frame and frame.f_back:
        if isinstance(caller := frame.f_locals.get("self"), SessionHandler):
            return caller
    return None
