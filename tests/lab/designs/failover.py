"""A timeout marks a member down. A put tries the preference list in order, even if this node is a later owner."""

from contextlib import suppress

import solution
from bus import Failed
from solution import preference_list


class Node(solution.Node):
    def __init__(self, bus, *arguments, **options):
        super().__init__(bus, *arguments, **options)
        self.bus = bus
        self.call = self.call_or_suspect

    async def call_or_suspect(self, peer, *arguments, **options):
        try:
            return await self.bus.call(peer, *arguments, **options)
        except Failed as error:
            if isinstance(error.__cause__, TimeoutError):
                self.heard_at.pop(peer, None)
            raise

    async def on_put(self, key, value, context):
        for member in preference_list(self.heartbeats, key):
            with suppress(Failed):
                return await self.call(member, "coordinate", key, value, context, timeout_s=3)
        raise Failed("no coordinator")
