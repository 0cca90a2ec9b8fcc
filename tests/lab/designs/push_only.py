"""One-way gossip, a bisected ring, a quorum of unordered calls, read repair, and hints delivered one by one."""

import asyncio
import bisect
import random

import solution
from bus import Failed
from solution import Found, context_of, merge, position_of


def preference_list(members, key):
    ring = sorted((position_of(f"{number}{member}"), member) for member in members for number in range(32))
    index = bisect.bisect(ring, (position_of(key),))
    walk = [member for _, member in ring[index:] + ring[:index]]
    return sorted(set(walk), key=walk.index)


async def quorum(calls, needed):
    results = []
    for response in asyncio.as_completed(calls):
        try:
            results.append(await response)
        except Exception:
            continue
        if len(results) >= needed:
            return results
    raise Failed("no quorum")


class Node(solution.Node):
    async def gossip(self):
        self.heartbeats[self.name] += 1
        await self.call(random.choice([*self.heartbeats, *self.seeds]), "gossip", dict(self.heartbeats))

    async def on_get(self, key):
        copies = await quorum([self.call(owner, "fetch", key) for owner in self.owners(key)], self.r)
        siblings = merge([version for copy in copies for version in copy])
        self.repairs = [asyncio.create_task(self.call(owner, "store", key, siblings)) for owner in self.owners(key)]
        return Found(sorted({each.value for each in siblings}), context_of(siblings))

    async def on_hint(self, owner, key, versions):
        self.hints.setdefault((owner, key), []).extend(versions)

    async def hand_off(self):
        for (owner, key), queue in list(self.hints.items()):
            if queue and self.is_up(owner):
                version = queue[0]
                await self.call(owner, "store", key, [version])
                queue[:] = [each for each in queue if each != version]
