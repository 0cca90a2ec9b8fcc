"""Shoppers fill carts on five nodes during a fault. Unlike the checks, the shop measures a node without judging it."""

import random
from asyncio import gather, sleep
from collections import Counter
from collections.abc import Iterable, Iterator
from typing import Any, NamedTuple

from bus import Failed, now
from cluster import Cluster
from history import timeline

NODES = "abcde"
CARTS = [f"cart-{number}" for number in range(25)]
ROUNDS = [("tea", "milk"), ("eggs", "rice"), ("salt", "jam"), ("oil", "figs")]  # Each cart receives these items.
ROUND_S = 3
RECOVERY_S = 8  # From the end of the fault to the count of the copies.
CALLS_MAX = 60_000  # In one scenario. Enough to send every key to its owners in every round of gossip.
SCENARIOS = ("healthy", "crash", "partition", "restarts")
COLUMNS = ("Refused", "Stale", "Lost", "Missing copies")


class StaleRead(NamedTuple):
    cart: str
    item: str
    node: str
    began_at: float
    ended_at: float


def items_in(values: list[str]) -> set[str]:
    return {item for value in values for item in value.split()}


def format_row(label: str, cells: Iterable[object]) -> str:
    return f"{label:20}" + "".join(f"{cell!s:>{len(name) + 3}}" for name, cell in zip(COLUMNS, cells, strict=True))


def cache_preference_lists(code: dict[str, Any]) -> None:
    """Compute each preference list only once. Otherwise, hashing tokens would take most of the shop's time."""
    compute = code["preference_list"]
    lists: dict[str, list[str]] = {}

    def preference_list(members: Iterable[str], *arguments: object, **options: object) -> list[str]:
        members = list(members) if isinstance(members, Iterator) else members
        call = repr((list(members), arguments, options))  # If `members` is `heartbeats`, only its keys matter.
        if call not in lists:
            lists[call] = compute(members, *arguments, **options)
        return lists[call][:]

    code["preference_list"] = preference_list


class Shop:
    def __init__(self, scenario: str) -> None:
        self.scenario = scenario
        self.offline = ""  # Shoppers avoid this node, as behind a load balancer.
        self.accepted: dict[str, dict[str, float]] = {cart: {} for cart in CARTS}  # When each item's addition began.
        self.refused = 0
        self.stale: list[StaleRead] = []
        self.lost: list[tuple[str, str]] = []  # Cart and item.
        self.missing_copies = 0

    def figures(self) -> tuple[int, ...]:
        return self.refused, len(self.stale), len(self.lost), self.missing_copies

    async def run(self, cluster: Cluster) -> None:
        """A running node responds to every request, with a result or with Failed."""
        self.cluster = cluster
        self.random = random.Random(random.random())  # The node's own random choices do not change the workload.
        cluster.calls_max = CALLS_MAX
        cache_preference_lists(cluster.code)
        await cluster.start(NODES)
        await gather(self.inject_fault(), *map(self.fill, CARTS))
        if cluster.cut:
            cluster.cut_off("")
        if self.scenario == "crash":
            await cluster.start(self.offline)
        await sleep(RECOVERY_S)
        for cart in CARTS:
            await self.count_copies(cart)

    def owners(self, cart: str) -> list[str]:
        return list(self.cluster.buses["a"].node.owners(cart))

    async def inject_fault(self) -> None:
        await sleep(ROUND_S)
        match self.scenario:
            case "crash":
                load = Counter(owner for cart in CARTS for owner in self.owners(cart))
                self.offline = max(NODES, key=lambda node: load[node])
                self.cluster.crash(self.offline)
            case "partition":
                self.cluster.cut_off("ab")
            case "restarts":
                await sleep(2 * ROUND_S)
                for node in NODES:
                    self.offline = node
                    await self.cluster.start(node)

    async def fill(self, cart: str) -> None:
        """In each round, add two items at the same time, as from a phone and a laptop."""
        await sleep(self.random.uniform(0, ROUND_S - 0.1))  # The first round ends before the fault.
        await gather(*(self.add(cart, item, number * ROUND_S) for number, pair in enumerate(ROUNDS) for item in pair))

    async def add(self, cart: str, item: str, delay_s: float) -> None:
        """Get a cart, combine its siblings, and put it with one more item."""
        await sleep(delay_s)
        node = self.random.choice(NODES.replace(self.offline, ""))
        bus = self.cluster.buses[node]
        expected = list(self.accepted[cart])
        began_at = now()
        try:
            found = await self.cluster.ask(node, "get", cart)
            self.cluster.log(f"{node} returns {found.values}", cart)
            items = items_in(found.values)
            if missed := [each for each in expected if each not in items]:
                self.stale.append(StaleRead(cart, missed[-1], node, began_at, now()))
            value = " ".join(sorted({*items, item}))
            await self.cluster.ask(node, "put", cart, value, found.context)
        except Failed as error:
            if isinstance(error.__cause__, TimeoutError) and not bus.has_crashed:
                self.cluster.focus = cart
                raise
            self.refused += 1
            self.cluster.log(f"{item} is refused: {error}", cart)
        else:
            self.accepted[cart][item] = began_at
            self.cluster.log(f"{item} is accepted", cart)

    async def count_copies(self, cart: str) -> None:
        copies = [await self.cluster.stored(owner, cart) for owner in self.owners(cart)]
        siblings = self.cluster.code["merge"]([version for copy in copies for version in copy])
        kept, *by_owner = [items_in([version.value for version in versions]) for versions in [siblings, *copies]]
        for item in self.accepted[cart]:
            if item in kept:
                self.missing_copies += sum(item not in items for items in by_owner)
            else:
                self.lost.append((cart, item))

    def explain_lost(self) -> str:
        """Describe one lost item, from its addition until a node last drops it."""
        if not self.lost:
            return "No item was lost."
        cart = self.lost[0][0]
        item = dict(self.lost)[cart]  # The cart's last lost item has the shortest history.
        events = [event for event in self.cluster.events if event.key == cart]
        drops = [event.at for event in events if item in repr(event.before) and item not in event.text]
        ended_at = drops[-1] + 0.1 if drops else events[-1].at  # The acknowledgement can follow the loss.
        return f"The shop accepted {item} for {cart}, and lost it. {self.history(cart, item, ended_at)}"

    def explain_stale(self) -> str:
        """Describe the first stale read, from the addition of the item that it missed."""
        if not self.stale:
            return "No read was stale."
        cart, item, node, began_at, ended_at = self.stale[0]
        messages = [each for each in self.cluster.messages if each.key == cart and began_at <= each.at < ended_at]
        messages = [each for each in messages if node in each.text.split()[:3]]  # As sender or receiver.
        return (
            f"The get of {cart} through {node} at {began_at:.3f} missed {item}. "
            f"{self.history(cart, item, ended_at)}\n\n"
            f"Messages of {node} during this get (-x is lost):\n{timeline(messages)}"
        )

    def history(self, cart: str, item: str, ended_at: float) -> str:
        began_at = self.accepted[cart][item]
        earlier = [event for event in self.cluster.events if event.at <= ended_at]
        events = [event for event in earlier if event.key is None or (event.key == cart and event.at >= began_at)]
        return f"The owners are {', '.join(self.owners(cart))}.\n\n{timeline(events)}"
