"""Round-robin gossip, one counter for all keys, a merge by vector, and writes that skip an owner that is down."""

import solution
from bus import Failed
from solution import Dot, Version


def merge(versions):
    seen = dict(sorted(entry for version in versions for entry in version.seen.items()))
    unique = {version.dot: version for version in versions}
    return [unique[dot] for dot in sorted(unique, reverse=True) if dot.counter > seen.get(dot.writer, 0)]


class Node(solution.Node):
    writes = 0

    async def gossip(self):
        self.heartbeats[self.name] += 1
        peers = [*self.seeds, *self.heartbeats]
        await self.on_gossip(await self.call(peers[self.heartbeats[self.name] % len(peers)], "gossip", self.heartbeats))

    async def on_coordinate(self, key, value, context):
        self.writes += 1
        await self.call(self.name, "store", key, [Version(value, Dot(self.writer, self.writes), context)])
        await self.replicate(key)

    async def write_copy(self, owner, key, versions, fallbacks):
        target = owner if self.is_up(owner) else next(fallbacks, None)
        while target:
            request = ["store"] if target == owner else ["hint", owner]
            try:
                return await self.call(target, *request, key, versions)
            except Failed:
                target = next(fallbacks, None)
        await self.call(self.name, "hint", owner, key, versions)
        raise Failed("no fallback")
