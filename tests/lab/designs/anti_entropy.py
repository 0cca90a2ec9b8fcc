"""Solves the first challenge: in each round, a node sends one member all the keys that this member owns."""

import solution


class Node(solution.Node):
    rounds = 0

    async def hand_off(self):
        await super().hand_off()
        self.rounds += 1
        peer = sorted(self.heartbeats)[self.rounds % len(self.heartbeats)]
        if peer != self.name:
            await self.call(peer, "repair", {key: self.data[key] for key in self.data if peer in self.owners(key)})

    async def on_repair(self, data):
        for key, versions in data.items():
            await self.on_store(key, versions)
