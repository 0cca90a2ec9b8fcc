"""The starsessions store for FastAPI and Starlette. See docs/guide/applications.md.

starsessions writes the session after every page, and tells a store neither whether it is new nor whether it changed.
`read` therefore adds the baseline to the session's metadata, which the page passes on to `write`. It is never stored.
"""

from typing import Any

import starsessions

from zdynamo.client.aio import AsyncClient
from zdynamo.web.sessions import Baseline, Sessions, hash_id

__all__ = ["SessionStore"]


class SessionStore(starsessions.SessionStore):
    """Stores sessions in a linearizable bucket.

    Args:
        serializer: The middleware's serializer, if it is not the default.
        gc_ttl: The number of seconds after which an unused session expires, if the middleware has no `lifetime`.

    Example:
        app.add_middleware(SessionMiddleware, store=SessionStore(), lifetime=86_400)
    """

    def __init__(
        self, *, serializer: starsessions.Serializer | None = None, gc_ttl: int = 30 * 86_400, **options: Any
    ) -> None:
        self._serializer = serializer or starsessions.JsonSerializer()
        self._gc_ttl = gc_ttl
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
        data.setdefault("__metadata__", {})["zdynamo"] = {hash_id(session_id): [baseline.version, baseline.digest]}
        return self._serializer.serialize(data)

    async def write(self, session_id: str, data: bytes, lifetime: int, ttl: int) -> str:
        session = self._serializer.deserialize(data)
        metadata = session.setdefault("__metadata__", {})
        metadata.pop("last_access", None)  # Every load replaces it, so it would only make every page a change.
        loaded = metadata.pop("zdynamo", {}).get(hash_id(session_id), [])  # Empty if this page generated the ID.
        baseline = Baseline(session_id, *loaded)
        if loaded and not baseline.version:  # The cookie named an absent session, whose ID must not become valid.
            baseline = Baseline(starsessions.generate_session_id())
        await self._sessions.client._run(self._sessions.save(baseline, session, ttl if lifetime else self._gc_ttl))
        return baseline.session_id

    async def remove(self, session_id: str) -> None:
        await self._sessions.client._run(self._sessions.delete(session_id))
