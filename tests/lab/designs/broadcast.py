"""Heartbeats from the clock, sent to every member."""

import asyncio

import solution
from bus import now


class Node(solution.Node):
    async def gossip(self):
        self.heartbeats[self.name] = now()
        await asyncio.gather(*(self.call(peer, "gossip", self.heartbeats) for peer in {*self.heartbeats, *self.seeds}))
