"""A web application, for WSGI and ASGI. Each request stores its path, reads it back, and counts itself."""

import os

from zdynamo import AsyncClient, Client

SERVER = os.environ["SERVER"]
db = Client(deadline_ms=20_000)
async_db = AsyncClient(deadline_ms=20_000)
db.get("settings")  # With --preload, the client is in use before the workers fork and patch.


def wsgi(environ, start_response):
    path = environ["PATH_INFO"]
    db.put(SERVER + path, path)
    db.increment(SERVER, bucket="locks")
    start_response("200 OK", [])
    return [db.get(SERVER + path).value.encode()]


async def asgi(scope, receive, send):
    path = scope["path"]
    await async_db.put(SERVER + path, path)
    await async_db.increment(SERVER, bucket="locks")
    found = await async_db.get(SERVER + path)
    await send({"type": "http.response.start", "status": 200})
    await send({"type": "http.response.body", "body": found.value.encode()})
