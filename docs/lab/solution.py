"""A miniature Dynamo node, in seven steps. It keeps its data in memory.

`await self.call("b", "fetch", key)` runs `on_fetch(key)` on member b, and returns the result. It raises Failed if b
raises Failed, or does not respond in 0.5 s. A node can call itself. Other requests run while a call waits.
"""

import asyncio
import hashlib
import random
from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import NamedTuple

from bus import Bus, Call, Failed, Result, now, record

DOWN_AFTER_S = 5  # A member is down if its heartbeat has not risen for this long.
TOKENS_PER_MEMBER = 64

Vector = dict[str, int]  # A counter for each writer. {"a": 2} covers Dot("a", 1) and Dot("a", 2).


class Token(NamedTuple):
    """A member's point on the ring. Tokens sort by position."""

    position: int
    member: str


@record
class Dot:
    """The unique ID of one write to a key."""

    writer: str
    counter: int


@record
class Version:
    value: str
    dot: Dot
    seen: Vector  # The writes that the client had read, which this version replaces.


@record
class Found:
    values: list[str]  # Empty for a new key. Concurrent writes leave several.
    context: Vector  # The client passes this to its next put.


def position_of(text: str) -> int:
    """Hash text to a position on the ring. Unlike `hash`, this gives the same result in every process."""
    return int.from_bytes(hashlib.sha256(text.encode()).digest()[:8])


def clockwise(tokens: list[Token], start: int) -> list[str]:
    """Step 3: Walk once around the ring from the position `start`, and return the member of each token."""
    ring = sorted(tokens)
    ahead = [token.member for token in ring if token.position >= start]
    behind = [token.member for token in ring if token.position < start]
    return ahead + behind


def preference_list(members: Iterable[str], key: str) -> list[str]:
    """Step 4: Give each member many tokens. Return every member once, in clockwise order from the key."""
    tokens = []
    for member in members:
        for number in range(TOKENS_PER_MEMBER):
            tokens.append(Token(position_of(f"{member}#{number}"), member))
    walk = clockwise(tokens, position_of(key))
    return list(dict.fromkeys(walk))  # Drops repetitions, and keeps the order.


async def quorum(calls: list[Call[Result]], needed: int) -> list[Result]:
    """Step 5: Run all calls concurrently. Return the first `needed` results, and let the other calls continue.

    A call that raises Failed has no result. Raise Failed if too few calls succeed.
    """
    tasks = [asyncio.create_task(call) for call in calls]
    results = []
    for response in asyncio.as_completed(tasks):
        with suppress(Failed):
            results.append(await response)
        if len(results) == needed:
            return results
    raise Failed(f"only {len(results)} of the required {needed} replicas responded")


def context_of(versions: list[Version]) -> Vector:
    """Step 6: Return the smallest vector that covers these versions, and all writes that they have seen."""
    context: Vector = {}
    for version in versions:
        own_write = (version.dot.writer, version.dot.counter)
        for writer, counter in [own_write, *version.seen.items()]:
            context[writer] = max(counter, context.get(writer, 0))
    return context


def next_dot(writer: str, stored: list[Version]) -> Dot:
    """Step 6: Return a dot above all that this writer has used for a key, given the key's stored versions."""
    last_counter = context_of(stored).get(writer, 0)
    return Dot(writer, last_counter + 1)


def merge(versions: list[Version]) -> list[Version]:
    """Step 6: Return the siblings: one copy of each version that no other version has seen."""
    siblings = {}
    for version in versions:
        dot = version.dot
        is_replaced = any(other.seen.get(dot.writer, 0) >= dot.counter for other in versions)
        if not is_replaced:
            siblings[dot] = version
    return list(siblings.values())


class Node:
    """One member of the cluster. The bus starts `gossip` and `hand_off` every 0.2 s, and ignores Failed from them."""

    def __init__(self, bus: Bus, seeds: list[str], n: int = 3, r: int = 2, w: int = 2) -> None:
        self.call = bus.call
        self.name = bus.name
        self.seeds = seeds  # The members through which this node joins. The first node has none.
        self.n = n  # Each key has N owners.
        self.r = r  # A get waits for R copies.
        self.w = w  # A put waits for W copies.
        self.writer = f"{self.name}-{random.randbytes(3).hex()}"  # New after a restart, which loses the counters.
        self.heartbeats = {self.name: 0}  # The highest known heartbeat of every member, up or down.
        self.heard_at: dict[str, float] = {}  # The time, from `now()`, at which each member's heartbeat last rose.
        self.data: dict[str, list[Version]] = {}  # The siblings of each key.
        self.hints: dict[tuple[str, str], list[Version]] = {}  # Undelivered versions, by (owner, key).

    async def gossip(self) -> None:
        """Step 1: Increment this node's heartbeat. Exchange `heartbeats` with a random member or seed, up or down."""
        self.heartbeats[self.name] += 1
        peers = sorted({*self.heartbeats, *self.seeds} - {self.name})
        if peers:
            theirs = await self.call(random.choice(peers), "gossip", self.heartbeats)
            await self.on_gossip(theirs)

    async def on_gossip(self, theirs: dict[str, int]) -> dict[str, int]:
        """Step 1: Adopt each new or higher heartbeat, even this node's, and update `heard_at`. Return `heartbeats`."""
        for member, heartbeat in theirs.items():
            if member not in self.heartbeats or heartbeat > self.heartbeats[member]:
                self.heartbeats[member] = heartbeat
                self.heard_at[member] = now()
        return self.heartbeats

    async def on_members(self) -> dict[str, str]:
        return {member: "up" if self.is_up(member) else "down" for member in sorted(self.heartbeats)}

    def is_up(self, member: str) -> bool:
        if member == self.name:
            return True
        return member in self.heard_at and now() - self.heard_at[member] < DOWN_AFTER_S

    def owners(self, key: str) -> list[str]:
        return preference_list(self.heartbeats.keys(), key)[: self.n]

    async def on_put(self, key: str, value: str, context: Vector) -> None:
        """Pass a client's put to an owner, because choosing a dot requires the key's stored versions."""
        owners = [owner for owner in self.owners(key) if self.is_up(owner)]
        if not owners:
            raise Failed(f"no owner of {key} is up")
        coordinator = self.name if self.name in owners else owners[0]
        await self.call(coordinator, "coordinate", key, value, context, timeout_s=3)

    async def on_coordinate(self, key: str, value: str, context: Vector) -> None:
        """Step 2: Create a Version with the `next_dot` of `self.writer`. Pass it to `on_store`, then `replicate`."""
        dot = next_dot(self.writer, self.data.get(key, []))
        await self.on_store(key, [Version(value, dot, seen=context)])
        await self.replicate(key)

    async def on_get(self, key: str) -> Found:
        """Step 2: Fetch from all owners, with a `quorum` of R. Return the values and `context_of` their `merge`."""
        fetches = [self.call(owner, "fetch", key) for owner in self.owners(key)]
        copies = await quorum(fetches, needed=self.r)
        siblings = merge([version for copy in copies for version in copy])
        return Found([sibling.value for sibling in siblings], context_of(siblings))

    async def on_store(self, key: str, versions: list[Version]) -> None:
        """Step 2: `merge` these versions with those of the key in `data`, and store the result."""
        self.data[key] = merge(self.data.get(key, []) + versions)

    async def on_fetch(self, key: str) -> list[Version]:
        return self.data.get(key, [])

    async def replicate(self, key: str) -> None:
        """Send the key's siblings to all its owners, and wait for W copies."""
        others = preference_list(self.heartbeats.keys(), key)[self.n :]
        fallbacks = filter(self.is_up, others)  # The writes share this iterator, so no fallback counts twice.
        writes = [self.write_copy(owner, key, self.data[key], fallbacks) for owner in self.owners(key)]
        await quorum(writes, needed=self.w)

    async def write_copy(self, owner: str, key: str, versions: list[Version], fallbacks: Iterator[str]) -> None:
        """Step 7: Store the versions on the owner, or else as a hint on the first fallback that responds.

        If none responds, keep the hint here and raise Failed, because this node's copy already counts towards W.
        """
        with suppress(Failed):
            await self.call(owner, "store", key, versions)
            return
        for fallback in fallbacks:
            with suppress(Failed):
                await self.call(fallback, "hint", owner, key, versions)
                return
        await self.on_hint(owner, key, versions)
        raise Failed(f"neither {owner} nor a fallback stored {key}")

    async def on_hint(self, owner: str, key: str, versions: list[Version]) -> None:
        """Step 7: Add versions that an owner has missed to `hints`."""
        self.hints[owner, key] = merge(self.hints.get((owner, key), []) + versions)

    async def hand_off(self) -> None:
        """Step 7: Send each hint to its owner, if that is up. Forget only the versions that the owner has stored."""
        for (owner, key), versions in list(self.hints.items()):
            if not self.is_up(owner):
                continue
            with suppress(Failed):
                await self.call(owner, "store", key, versions)
                # A hint that changed during the call stays for the next round.
                if self.hints.get((owner, key)) == versions:
                    del self.hints[owner, key]
