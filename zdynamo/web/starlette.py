"""The starsessions store for FastAPI and Starlette. See docs/guide/applications.md.

starsessions writes the session after every page, and tells a store neither whether it is new nor whether it changed.
`read` therefore adds the baseline to the session's metadata, which the page passes on to `write`. It is never stored.
`write` cannot update that metadata, so the store remembers the new baseline in case the same page saves again.
The metadata also identifies the session that a page has loaded, which is deleted if the page regenerates its ID.
"""

import inspect
import traceback
from collections import OrderedDict
from typing import Any

import starsessions
from starsessions.session import SessionHandler

from zdynamo.client.aio import AsyncClient
from zdynamo.parsing.values import parse_integer
from zdynamo.protocol.client import ANY_VERSION
from zdynamo.web.bucket import parse_setting
from zdynamo.web.sessions import Baseline, Sessions, hash_id

__all__ = ["SessionStore"]

BASELINES_MAX = 10_000  # Beyond this, the page with the oldest change falls back to the baseline of its load.


class SessionStore(starsessions.SessionStore):
    """Stores sessions in a linearizable bucket.

    Args:
        serializer: The middleware's serializer, if it is not the default.
        gc_ttl: The number of seconds after which an unused session expires, if the middleware has no `lifetime`.

    Example:
        app.add_middleware(SessionMiddleware, store=SessionStore(), lifetime=86_400)
    """

    def __init__(
        self, *, serializer: starsessions.Serializer | None = None, gc_ttl: int | str = 30 * 86_400, **options: Any
    ) -> None:
        self._serializer = serializer or starsessions.JsonSerializer()
        self._gc_ttl = parse_setting("the option 'gc_ttl'", gc_ttl, parse_integer)
        self._baselines: OrderedDict[tuple[str, str], Baseline] = OrderedDict()  # By page ID and session ID.
        self._sessions = Sessions(
            AsyncClient,
            options,
            framework="starlette",
            encode=self._serializer.serialize,
            decode=self._serializer.deserialize,
        )

    async def read(self, session_id: str, lifetime: int) -> bytes:
        loaded = await self._sessions.client._run(self._sessions.load(session_id))
        data, baseline = loaded or ({}, Baseline(session_id))
        data.setdefault("__metadata__", {})["zdynamo"] = {
            "page": starsessions.generate_session_id(),
            hash_id(session_id): [baseline.version, baseline.digest, baseline.expires_ms],
        }
        return self._serializer.serialize(data)

    async def write(self, session_id: str, data: bytes, lifetime: int, ttl: int) -> str:
        session = self._serializer.deserialize(data)
        metadata = session["__metadata__"] = session.pop("__metadata__", {})  # Last, as an unchanged page passes it.
        metadata.pop("last_access", None)  # Every load replaces it, so it would only make every page a change.
        loaded = metadata.pop("zdynamo", {})
        state = loaded.get(hash_id(session_id), [ANY_VERSION])  # The default applies if this ID was not read.
        baseline = self._baselines.get((loaded.get("page"), session_id), Baseline(session_id, *state))
        if not baseline.version:  # The cookie named an absent session, whose ID must not become valid.
            baseline = Baseline(starsessions.generate_session_id())
        ttl_s = ttl if lifetime else self._gc_ttl
        if self._sessions.can_skip_save(baseline, session, ttl_s):
            return session_id  # starsessions sets the cookie after any save.
        saved = await self._sessions.client._run(self._sessions.save(baseline, session, ttl_s))
        if "page" in loaded and saved and saved != baseline:
            self._remember(loaded["page"], saved)
        await self._delete_replaced(loaded, session_id)
        return baseline.session_id

    async def remove(self, session_id: str) -> None:
        await self._sessions.client._run(self._sessions.delete(session_id))
        await self._delete_replaced(_metadata_of_caller().get("zdynamo", {}), session_id)

    async def _delete_replaced(self, loaded: dict[str, Any], session_id: str) -> None:
        """Delete the session that a page has loaded, if it existed and the page's ID has changed since."""
        for id_hash in loaded.keys() - {"page", hash_id(session_id)}:
            if loaded[id_hash][0]:
                await self._sessions.client._run(self._sessions.delete_hashed(id_hash))

    def _remember(self, page_id: str, baseline: Baseline) -> None:
        self._baselines[page_id, baseline.session_id] = baseline
        self._baselines.move_to_end((page_id, baseline.session_id))
        if len(self._baselines) > BASELINES_MAX:
            self._baselines.popitem(last=False)


def _metadata_of_caller() -> dict[str, Any]:
    """Return the metadata of the page whose session handler has called the store. It is empty for any other caller.

    starsessions passes `remove` only the page's current ID. A context variable could not carry the loaded one, because
    middleware such as `BaseHTTPMiddleware` lets the endpoint load its session in another task.
    """
    callers = (frame.f_locals.get("self") for frame, _ in traceback.walk_stack(inspect.currentframe()))
    return next((dict(each.metadata or {}) for each in callers if isinstance(each, SessionHandler)), {})
