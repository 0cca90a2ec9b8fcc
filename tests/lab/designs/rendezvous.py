"""Rendezvous hashing, timestamps as counters, and hints removed during delivery."""

import asyncio

import solution
from bus import Failed, now
from solution import Dot, merge, position_of


def preference_list(members, key):
    return sorted(members, key=lambda member: position_of(member + key))


async def quorum(calls, needed):
    results = []
    pending = {asyncio.ensure_future(call) for call in calls}
    while len(results) < needed:
        if len(results) + len(pending) < needed:
            raise Failed
        done, pending = await asyncio.wait(pending, return_when=asyncio.FIRST_COMPLETED)
        results += [task.result() for task in done if not task.exception()]
    return results


def next_dot(writer, stored):
    return Dot(writer, int(now() * 1e9))


class Node(solution.Node):
    async def hand_off(self):
        await asyncio.gather(*(self.deliver(*hint, self.hints.pop(hint)) for hint in list(self.hints)))

    async def deliver(self, owner, key, versions):
        try:
            await self.call(owner, "store", key, versions)
        except Failed:
            self.hints[owner, key] = merge(versions + self.hints.get((owner, key), []))
