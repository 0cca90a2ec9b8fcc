"""Solves the second challenge: any node coordinates a put, and fallbacks respond to gets from their hints."""

from contextlib import suppress
from itertools import chain

import solution
from bus import Failed
from solution import Found, context_of, merge, preference_list, quorum


class Node(solution.Node):
    async def on_put(self, key, value, context):
        await self.on_coordinate(key, value, context)  # This node keeps the version, so it never reuses the dot.

    async def on_get(self, key):
        fallbacks = iter(preference_list(self.heartbeats.keys(), key)[self.n :])
        copies = await quorum([self.read_copy(owner, key, fallbacks) for owner in self.owners(key)], self.r)
        siblings = merge([version for copy in copies for version in copy])
        return Found([sibling.value for sibling in siblings], context_of(siblings))

    async def read_copy(self, owner, key, fallbacks):
        for member in filter(self.is_up, chain([owner], fallbacks)):
            with suppress(Failed):
                return await self.call(member, "fetch_with_hints", key)
        raise Failed(f"neither {owner} nor a fallback responded")

    async def on_fetch_with_hints(self, key):
        hinted = [version for owner in self.owners(key) for version in self.hints.get((owner, key), [])]
        return self.data.get(key, []) + hinted
