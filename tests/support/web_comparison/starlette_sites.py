"""The starsessions middleware that FastAPI uses, with zdynamo or with its Redis store."""

import json
from contextvars import ContextVar

import starsessions
from starlette.requests import Request
from starsessions.stores.redis import RedisStore

from support.web_comparison.browser import ACTIONS, PageHistory, SessionSite, VirtualRedis
from zdynamo import AsyncClient
from zdynamo.errors import RequestError
from zdynamo.web.starlette import SessionStore

handler = ContextVar("the session handler of the current page")


def complete(coroutine):
    """Run a coroutine that never suspends. An event loop would not allow a second page inside a view."""
    try:
        coroutine.send(None)
    except StopIteration as ended:
        return ended.value
    raise AssertionError("the coroutine needs an event loop")


class VirtualAsyncClient(AsyncClient):
    """Runs its calls on a client of a simulated cluster."""

    def __init__(self, client):
        super().__init__("inproc://simulation")
        self._virtual_client = client
        self._cluster_time_ms = client._cluster_time_ms

    async def _run(self, steps):
        return self._virtual_client._run(steps)


class AsyncVirtualRedis(VirtualRedis):
    async def get(self, name):
        return super().get(name)

    async def set(self, name, value, ex):
        super().set(name, value, ex)

    async def delete(self, name):
        super().delete(name)


class Reference(RedisStore):
    def __init__(self, site):
        super().__init__(connection=site.redis, gc_ttl=site.settings["gc_ttl"])
        self.rules = site.rules
        self.history = PageHistory(site)
        self.has_read = False
        self.unknown_id = None
        self.loaded_id = None

    async def read(self, session_id, lifetime):
        self.has_read = True
        if data := await super().read(session_id, lifetime):
            self.loaded_id = session_id
            self.history.record(session_id, _without_metadata(data))
        else:
            self.unknown_id = session_id
        return data

    async def write(self, session_id, data, lifetime, ttl):
        if session_id == self.unknown_id and "unknown-id" in self.rules:
            session_id = starsessions.generate_session_id()
        is_stored = await super().read(session_id, lifetime)
        if self.has_read and self.history.would_recreate(session_id, is_stored=is_stored):
            return session_id
        save = session_id, _without_metadata(data), ttl if lifetime else self.gc_ttl
        if not self.history.skips_save(*save) and self.history.admit_save(*save):
            await super().write(session_id, data, lifetime, ttl)
            if lifetime and ttl <= 0 and "ended-lifetime" in self.rules:
                await super().remove(session_id)
        await self.remove_replaced(session_id)
        return session_id

    async def remove(self, session_id):
        await super().remove(session_id)
        await self.remove_replaced(session_id)

    async def remove_replaced(self, session_id):
        if self.loaded_id not in (None, session_id) and "replaced-id" in self.rules:
            await super().remove(self.loaded_id)


def _without_metadata(data):
    return {key: value for key, value in json.loads(data).items() if key != "__metadata__"}


class StarletteSite(SessionSite):
    actions = ACTIONS | {
        "new ID": lambda _: handler.get().regenerate_id(),
        "log out": lambda session: session.clear(),
        "save": lambda _: complete(handler.get().save(remaining_time=3)),
        "delete": lambda _: complete(handler.get().destroy()),
    }
    choices = {"lifetime": [5, 2, 10, 90, 0], "rolling": [False, True], "gc_ttl": [6, 3]}

    def run(self, steps):
        if self.cluster:
            client = VirtualAsyncClient(self.cluster.client)
            self.stores = {gc_ttl: SessionStore(client=client, gc_ttl=gc_ttl) for gc_ttl in self.choices["gc_ttl"]}
        else:
            self.redis = AsyncVirtualRedis(self.clock)
        return super().run(steps)

    def page(self, cookie, view):
        async def respond(scope, receive, send):
            request = Request(scope)
            await starsessions.load_session(request)
            handler.set(starsessions.get_session_handler(request))
            view(request.session)
            await send({"type": "http.response.start", "status": 200, "headers": []})

        async def send(message):
            headers.update(message["headers"])

        headers = {}
        store = self.stores[self.settings["gc_ttl"]] if self.cluster else Reference(self)
        app = starsessions.SessionMiddleware(respond, store, self.settings["lifetime"], self.settings["rolling"])
        scope = {"type": "http", "path": "/", "headers": [(b"cookie", f"session={cookie}".encode())]}
        try:
            complete(app(scope, receive=None, send=send))
        except RequestError as error:
            return type(error).__name__, ""
        return 200, headers.get(b"set-cookie", b"").decode()
