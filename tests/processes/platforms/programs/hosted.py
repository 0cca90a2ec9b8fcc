"""Makes calls, takes a contended lock and follows a watch, under any host. It is also a WSGI and ASGI application."""

import asyncio
import time
from threading import Thread
from uuid import uuid4

from zdynamo import AsyncClient, Client

db = Client(deadline_ms=60_000).bucket("locks")


async def call_async():
    await AsyncClient(deadline_ms=60_000).get("settings")


# A server may fork after these calls. Each kind needs other threads.
db.get("settings")
asyncio.run(call_async())
with db.lock("migration", ttl_ms=60_000):
    db.submit_get("settings").result()


def spawn_thread(function):
    Thread(target=function).start()


def run(spawn=spawn_thread):
    """Return the values that a key has while this function and a second worker write it under one lock."""
    key = uuid4().hex
    workers = []

    def work():
        workers.append("second")
        with db.lock(f"{key}-lock", ttl_ms=60_000):
            db.put(key, f"{db.get(key).value} second")

    with db.watch(key) as watch:
        values = (event.value for event in watch if event.type == "put")
        with db.lock(f"{key}-lock", ttl_ms=60_000):
            spawn(work)
            while not workers:
                time.sleep(0.01)
            db.put(key, "first")
            first = next(values)
        return f"{first}, {next(values)}"


def wsgi(_, respond):
    respond("200 OK", [])
    return [run().encode()]


async def asgi(_scope, _receive, send):
    await send({"type": "http.response.start", "status": 200})
    await send({"type": "http.response.body", "body": (await asyncio.to_thread(run)).encode()})
