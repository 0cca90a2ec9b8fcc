"""The cluster of the checks and the shop, which runs on inproc sockets, injects faults and logs what happens."""

import asyncio
import inspect
import random
from collections.abc import Iterable
from copy import copy
from functools import cache
from typing import Any

import zmq
from bus import Bus, Call, Failed, now
from history import Event, Observer, timeline

CALLS_MAX = 10_000  # In one check. A further call raises an error.
EVENTS_SHOWN = 60
MESSAGES_SHOWN = 16


@cache
def latency_s(sender: str, receiver: str) -> float:
    """Return a different delay for each link, so that the order in which calls start does not affect a check."""
    return random.Random(sender + receiver).uniform(0.001, 0.005)


def topic_of(method: str, arguments: tuple[object, ...]) -> object:
    """Return "gossip" for a call about membership, or else the first argument, which is usually a key."""
    return "gossip" if method in ("gossip", "members") else next(iter(arguments), None)


class FaultyBus(Bus):
    def __init__(self, name: str, cluster: "Cluster") -> None:
        super().__init__(name, cluster.context, prefix="inproc://")
        self.cluster = cluster
        self.arrives_at: dict[str, float] = {}  # Of the last frame to each peer.
        self.observer = Observer(name)
        self.has_crashed = False

    def observe(self) -> None:
        if self.node and not self.has_crashed:
            self.cluster.events += self.observer.changes(now(), data=self.node.data, hints=self.node.hints)

    def call(self, peer: str, method: str, *arguments: object, timeout_s: float = 0.5) -> Call[Any]:
        """Validate a call before it starts, so that an error names the caller's line."""
        self.cluster.calls += 1
        if self.cluster.calls > self.cluster.calls_max:
            raise RuntimeError(f"the nodes sent {self.cluster.calls_max} calls: look for an endless loop")
        if peer not in self.cluster.buses:
            raise ValueError(f"{peer!r} is not the name of a node")
        self.cluster.signature_of(getattr(self.cluster.buses[peer].node, f"on_{method}")).bind(*arguments)

        async def call() -> Any:
            if peer in self.cluster.slow:
                await asyncio.sleep(0.2)
            return await Bus.call(self, peer, method, *arguments, timeout_s=timeout_s + latency_s(self.name, peer))

        return call()

    def is_cut_from(self, peer: str) -> bool:
        if self.cluster.buses[peer].has_crashed:
            return True
        return "client" not in (self.name, peer) and (self.name in self.cluster.cut) != (peer in self.cluster.cut)

    def send(self, peer: str, call_id: str, kind: str, body: Any) -> None:
        if self.has_crashed:
            return
        self.observe()
        if call_id not in self.cluster.topics:
            self.cluster.topics[call_id] = topic_of(kind, body)
        arrow = "-x" if self.is_cut_from(peer) else "->"
        text = f"{self.name} {arrow} {peer} {kind} {body!r}"
        self.cluster.messages.append(Event(now(), text, key=self.cluster.topics[call_id]))
        super().send(peer, call_id, kind, body)

    def transmit(self, peer: str, frame: bytes) -> None:
        if not self.is_cut_from(peer):
            self.arrives_at[peer] = max(now() + latency_s(self.name, peer), self.arrives_at.get(peer, 0) + 1e-6)
            asyncio.get_running_loop().call_at(self.arrives_at[peer], self.deliver, peer, frame)

    def deliver(self, peer: str, frame: bytes) -> None:
        super().transmit(peer, frame)
        receiver = self.cluster.buses[peer]
        receiver.receive()  # Blocks, so the speed of the machine cannot reorder events.
        if receiver.node and receiver.node.hints:  # No message follows the deletion of a hint.
            asyncio.get_running_loop().call_later(1e-7, receiver.observe)

    async def handle(self, method: str, arguments: list[object]) -> object:
        if method in ("store", "fetch") and self.name == self.cluster.broken:
            raise Failed("broken storage")
        return await super().handle(method, arguments)


class Cluster:
    def __init__(self, code: dict[str, Any]) -> None:
        self.code = code  # The globals of the student's file.
        self.context: zmq.Context[Any] = zmq.Context()
        self.buses = {"client": FaultyBus("client", self)}
        self.cut: set[str] = set()  # These nodes reach only each other and the client.
        self.slow: set[str] = set()  # A call to these nodes waits before it is sent.
        self.broken: str | None = None  # This node refuses stores and fetches.
        self.roles = ""  # Which nodes are owners and fallbacks, for the report.
        self.focus: str | None = None  # If set, the report omits other topics.
        self.calls = 0
        self.calls_max = CALLS_MAX
        self.signature_of = cache(inspect.signature)
        self.tickers: dict[str, asyncio.Task[None]] = {}
        self.topics: dict[str, object] = {}  # By call ID.
        self.messages: list[Event] = []
        self.events: list[Event] = []  # Actions, and the changes of each node's data and hints.

    def log(self, action: str, key: object = None) -> None:
        self.events.append(Event(now(), action, key))

    async def start(self, names: str, n: int = 3, r: int = 2, w: int = 2) -> None:
        """Start one node for each letter, or restart it. Its only seed is the newest other node."""
        self.log(f"{'restart' if names in self.buses else 'start'} {', '.join(names)} without data, {n=} {r=} {w=}")
        for name in names:
            seeds = [other for other in self.buses if other not in (name, "client")][-1:]
            if name in self.buses:
                bus = copy(self.buses[name])  # Takes over the sockets, so that the old node's tasks cannot send.
                bus.has_crashed = False
                self.stop(name)
            else:
                bus = FaultyBus(name, self)
            self.buses[name] = bus
            bus.node = self.code["Node"](bus, seeds, n=n, r=r, w=w)
            self.tickers[name] = asyncio.create_task(bus.tick())
            await asyncio.sleep(0.017)  # No two nodes tick at the same time.
        await asyncio.sleep(4)

    def stop(self, node: str) -> None:
        self.buses[node].has_crashed = True
        self.tickers[node].cancel()

    def crash(self, node: str) -> None:
        self.log(f"crash {node}")
        self.stop(node)

    def cut_off(self, names: Iterable[str]) -> None:
        self.cut = set(names)
        self.log(f"cut off only {', '.join(sorted(self.cut))}" if self.cut else "reconnect all nodes")

    def delay(self, node: str) -> None:
        self.log(f"delay the calls to {node}")
        self.slow.add(node)

    def break_storage(self, node: str | None) -> None:
        self.log(f"make {node} refuse stores and fetches" if node else f"let {self.broken} accept stores and fetches")
        self.broken = node

    async def ask(self, node: str, method: str, *arguments: object) -> Any:
        """Send a client's request. The timeout allows a node to try every member in turn."""
        self.log(f"ask {node}: {method}({', '.join(map(repr, arguments))})", topic_of(method, arguments))
        return await self.buses["client"].call(node, method, *arguments, timeout_s=15)

    async def stored(self, node: str, key: str = "cart") -> Any:
        return await self.buses[node].node.on_fetch(key)

    def history(self) -> str:
        """Describe the actions, the changes and the last messages."""

        def is_relevant(event: Event) -> bool:
            return event.key in (None, self.focus) if self.focus else event.key != "gossip"

        latest = {message.text: message for message in self.messages if is_relevant(message)}
        lines = [
            f"Actions, and the nodes' changes{self.roles}:",
            *timeline(filter(is_relevant, self.events)).splitlines()[-EVENTS_SHOWN:],
            "\nLast messages (-x is lost; of equal messages, only the last is shown):",
            *timeline(latest.values()).splitlines()[-MESSAGES_SHOWN:],
        ]
        return "\n".join(lines) if self.events else ""
