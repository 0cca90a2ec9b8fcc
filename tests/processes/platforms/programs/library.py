"""Uses both clients on the node in ZDYNAMO_NODES, and the clusters of both pytest fixtures."""

import asyncio
import socket
from urllib.parse import urlsplit

from zdynamo import AsyncClient, Client
from zdynamo.testkit import Shape, simulate
from zdynamo.testkit.cluster import InProcessCluster

DEADLINE_MS = 60_000


async def use_default_event_loop():
    async with AsyncClient(deadline_ms=DEADLINE_MS) as db:
        assert (await db.get("library")).value == 1


with Client(deadline_ms=DEADLINE_MS) as db:
    db.submit_put("library", 1).result()
    with db.watch("library") as watch:
        assert next(watch).value == 1
asyncio.run(use_default_event_loop())

simulate().client().put("k", 1)

with InProcessCluster(Shape(nodes=1, n=1, r=1, w=1)) as cluster:
    cluster.wait_until_ready(within_s=DEADLINE_MS / 1000)
    url = urlsplit(cluster.start_redis_gateway())
    with socket.create_connection((url.hostname, url.port)) as redis, redis.makefile("rb") as replies:
        redis.sendall(b"INCR visits\r\nEVAL 'return 7' 1 visits\r\n")
        assert replies.readline() == b":1\r\n"
        print(replies.readline().decode().strip())
