"""The starsessions middleware that FastAPI uses, with zdynamo or with its Redis store."""

import json
from contextvars import ContextVar

import starsessions
from starlette.requests import Request
from starsessions.stores.redis import RedisStore

from support.web_comparison.browser import ACTIONS, EVERY_FIELD, PageHistory, SessionSite, VirtualRedis, assigned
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
        self.history = PageHistory(site, "__metadata__")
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
        own = moved = _without_metadata(data)
        if self.loaded_id not in (None, session_id):
            moved = await self.take(own)
            self.history.link(self.loaded_id, session_id)
        stored = await self.stored(session_id)
        if self.has_read and self.history.would_recreate(session_id, is_stored=stored is not None):
            self.history.discard_save(session_id, moved)
            return session_id
        save = session_id, moved, ttl if lifetime else self.gc_ttl
        if not self.history.skips_save(*save) and (planned := self.history.plan_save(*save, stored)):
            merged = json.dumps(planned[0] | {"__metadata__": json.loads(data)["__metadata__"]})
            await super().write(session_id, merged, lifetime, ttl)
            if lifetime and ttl <= 0 and "ended-lifetime" in self.rules:
                await super().remove(session_id)
        if moved is not own:
            self.history.record_outdated(session_id, own)
        if self.has_read:
            self.loaded_id = session_id
        assigned.get().clear()
        return session_id

    async def remove(self, session_id):
        if self.loaded_id:
            session = handler.get().connection.session
            moved = dict(await self.take(_without_metadata(json.dumps(session))))
            for name in session.keys() - {"__metadata__"}:
                del session[name]
            session.update(moved)
            assigned.get().add(EVERY_FIELD)
            self.history.unlink(self.loaded_id)
        await super().remove(session_id)

    async def stored(self, session_id):
        data = await super().read(session_id, lifetime=0)
        return _without_metadata(data) if data else None

    async def take(self, data):
        moved = self.history.plan_move(self.loaded_id, data, lambda session_id: complete(self.stored(session_id)))
        if "replaced-id" in self.rules:
            await super().remove(self.loaded_id)
        return moved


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
            options = {"client": client, "bucket": "web-sessions"}
            self.stores = {gc_ttl: SessionStore(gc_ttl=gc_ttl, **options) for gc_ttl in self.choices["gc_ttl"]}
        else:
            self.redis = AsyncVirtualRedis(self.clock)
        return super().run(steps)

    def page(self, cookie, view):
        async def respond(scope, receive, send):
            request = Request(scope)
            await starsessions.load_session(request)
            handler.set(starsessions.get_session_handler(request))
            view(request.session)
            is_emptied = not (request.session or handler.get().initially_empty or EVERY_FIELD in assigned.get())
            if is_emptied and not self.cluster and "last-field" in self.rules:
                request.session["__metadata__"] = handler.get().metadata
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
