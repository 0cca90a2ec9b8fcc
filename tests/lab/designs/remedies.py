"""The page's other remedies: files written in a thread, failover, request IDs, tombstones and periodic repair."""

import asyncio
from contextlib import suppress
from pathlib import Path

import msgpack
import solution
from bus import Failed, decode_record, encode_record
from solution import Found, preference_list


class Node(solution.Node):
    def __init__(self, *arguments, **options):
        super().__init__(*arguments, **options)
        self.path = Path(f"{self.name}.data")
        if self.path.exists():
            self.data = msgpack.unpackb(self.path.read_bytes(), object_hook=decode_record)
        self.puts = 0
        self.requests = set()
        self.repairer = asyncio.create_task(self.repair())

    async def repair(self):
        while True:
            await asyncio.sleep(0.9)
            stores = [self.call(owner, "store", key, self.data[key]) for key in self.data for owner in self.owners(key)]
            self.repairs = asyncio.gather(*stores, return_exceptions=True)

    async def on_store(self, key, versions):
        before = self.data.get(key)
        await super().on_store(key, versions)
        if self.data[key] != before:
            await asyncio.to_thread(self.path.write_bytes, msgpack.packb(self.data, default=encode_record))

    async def on_put(self, key, value, context):
        self.puts += 1
        request = f"{self.writer}/{self.puts}"
        owners = sorted(self.owners(key), key=lambda owner: owner != self.name)
        for member in filter(self.is_up, owners + preference_list(self.heartbeats, key)[self.n :]):
            with suppress(Failed):
                return await self.call(member, "coordinate", key, value, context, request, timeout_s=3)
        raise Failed("no coordinator")

    async def on_coordinate(self, key, value, context, request=None):
        if request and request in self.requests:
            return await self.replicate(key)
        self.requests.add(request)
        await super().on_coordinate(key, value, context)

    async def on_delete(self, key, context):
        await self.on_put(key, None, context)

    async def on_get(self, key):
        found = await super().on_get(key)
        return Found([value for value in found.values if value is not None], found.context)
