"""The cluster of the checks: inproc sockets, a virtual clock, faults and a log of the messages."""

import asyncio
import inspect
import random
import re
import selectors
from collections.abc import Iterable
from functools import cache
from typing import Any

import zmq
from bus import Bus, Call, Failed, now

CALLS_MAX = 10_000  # In one check. A further call raises an error.
VERSION = re.compile(r"Version\(value=(\S+), dot=Dot\(writer='(\S+)', counter=(\d+)\), seen=(.*?)\)")


class VirtualClock(selectors.SelectSelector):
    """Advances the time whenever the event loop would wait."""

    seconds = 0.0

    def select(self, timeout: float | None = None) -> list[Any]:
        self.seconds += timeout or 0
        return []

    def new_loop(self) -> asyncio.AbstractEventLoop:
        loop = asyncio.SelectorEventLoop(self)
        vars(loop).update(time=lambda: self.seconds, _clock_resolution=1e-9)  # Windows would fire timers 16 ms early.
        return loop


@cache
def latency_s(sender: str, receiver: str) -> float:
    """Return a different delay for each link, so that the order in which calls start does not affect a check."""
    return random.Random(sender + receiver).uniform(0.001, 0.005)


class FaultyBus(Bus):
    def __init__(self, name: str, cluster: "Cluster") -> None:
        super().__init__(name, cluster.context, prefix="inproc://")
        self.cluster = cluster
        self.arrives_at: dict[str, float] = {}  # Of the last frame to each peer.

    def call(self, peer: str, method: str, *arguments: object, timeout_s: float = 0.5) -> Call[Any]:
        """Validate a call before it starts, so that an error names the caller's line."""
        self.cluster.calls += 1
        if self.cluster.calls > CALLS_MAX:
            raise RuntimeError(f"the nodes sent {CALLS_MAX} calls: look for an endless loop")
        if peer not in self.cluster.buses:
            raise ValueError(f"{peer!r} is not the name of a node")
        inspect.signature(getattr(self.cluster.buses[peer].node, f"on_{method}")).bind(*arguments)

        async def call() -> Any:
            if peer in self.cluster.slow:
                await asyncio.sleep(0.2)
            return await Bus.call(self, peer, method, *arguments, timeout_s=timeout_s + latency_s(self.name, peer))

        return call()

    def is_cut_from(self, peer: str) -> bool:
        return "client" not in (self.name, peer) and (self.name in self.cluster.cut) != (peer in self.cluster.cut)

    def send(self, peer: str, call_id: str, kind: str, body: Any) -> None:
        topic = self.cluster.topics.setdefault(call_id, kind)
        arrow = "-x" if self.is_cut_from(peer) else "->"
        self.cluster.messages.append((now(), topic, f"{self.name} {arrow} {peer} {kind} {body!r}"))
        super().send(peer, call_id, kind, body)

    def transmit(self, peer: str, frame: bytes) -> None:
        if not self.is_cut_from(peer):
            self.arrives_at[peer] = max(now() + latency_s(self.name, peer), self.arrives_at.get(peer, 0) + 1e-6)
            asyncio.get_running_loop().call_at(self.arrives_at[peer], self.deliver, peer, frame)

    def deliver(self, peer: str, frame: bytes) -> None:
        super().transmit(peer, frame)
        self.cluster.buses[peer].receive()  # Blocks, so the speed of the machine cannot reorder events.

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
        self.calls = 0
        self.topics: dict[str, str] = {}  # The method of each call, by its ID.
        self.messages: list[tuple[float, str, str]] = []  # Time, method and description.
        self.actions: list[str] = []

    def log(self, action: str) -> None:
        self.actions.append(f"{now():8.3f} {action}")

    async def start(self, names: str, n: int = 3, r: int = 2, w: int = 2) -> None:
        """Start one node for each letter, or restart it. Its only seed is the newest other node."""
        self.log(f"{'restart' if names in self.buses else 'start'} {', '.join(names)} without data, {n=} {r=} {w=}")
        for name in names:
            seeds = [other for other in self.buses if other not in (name, "client")][-1:]
            if name not in self.buses:
                self.buses[name] = FaultyBus(name, self)
                asyncio.create_task(self.buses[name].tick())
            self.buses[name].node = self.code["Node"](self.buses[name], seeds, n=n, r=r, w=w)
            await asyncio.sleep(0.017)  # No two nodes tick at the same time.
        await asyncio.sleep(4)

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
        self.log(f"ask {node}: {method}({', '.join(map(repr, arguments))})")
        return await self.buses["client"].call(node, method, *arguments, timeout_s=5)

    async def stored(self, node: str) -> Any:
        return await self.buses[node].node.on_fetch("cart")

    def history(self, *, with_gossip: bool) -> str:
        """Describe the actions and the last messages."""
        times = {text: at for at, method, text in sorted(self.messages) if with_gossip or method != "gossip"}
        lines = sorted(f"{at:8.3f} " + VERSION.sub(r"<\1 \2:\3 seen \4>", text) for text, at in times.items())
        heading = "\nLast messages (-x is lost; of equal messages, only the last is shown):"
        return "\n".join([f"Actions{self.roles}:", *self.actions, heading, *lines[-20:]]) if self.actions else ""
