"""Calls between nodes, as msgpack over ZeroMQ. A node receives on one ROUTER socket, and has a DEALER for each peer."""

import asyncio
import uuid
from collections.abc import Coroutine
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, TypeVar, dataclass_transform

import msgpack
import zmq.asyncio

Result = TypeVar("Result")
Call = Coroutine[Any, Any, Result]  # Starts only when it is awaited or becomes a task.
RECORDS: dict[str, type] = {}


class Failed(Exception):
    """A call was refused or timed out. It may still have taken effect."""


def now() -> float:
    return asyncio.get_running_loop().time()


@dataclass_transform(order_default=True)
def record(cls: type[Result]) -> type[Result]:
    """Turn a class into a frozen dataclass that messages can contain."""
    RECORDS[cls.__name__] = cls
    return dataclass(frozen=True, order=True)(cls)


def encode_record(value: object) -> dict[str, Any]:
    if type(value).__name__ not in RECORDS:
        raise TypeError(f"a message cannot contain a {type(value).__name__}: use a list, a dict or a record")
    return {"@record": type(value).__name__, **vars(value)}


def decode_record(fields: dict[str, Any]) -> object:
    return RECORDS[fields.pop("@record")](**fields) if "@record" in fields else fields


class Bus:
    def __init__(self, name: str, context: "zmq.Context[Any]", prefix: str = "tcp://127.0.0.1:") -> None:
        self.prefix = prefix
        self.router = context.socket(zmq.ROUTER)
        self.router.bind(prefix + name)
        self.name: str = self.router.last_endpoint.decode().removeprefix(prefix)  # The name "*" picks a free port.
        self.node: Any = None
        self.dealers: dict[str, zmq.Socket[bytes]] = {}
        self.replies: dict[str, asyncio.Future[Any]] = {}  # By call ID.

    async def call(self, peer: str, method: str, *arguments: object, timeout_s: float = 0.5) -> Any:
        call_id = uuid.uuid4().hex
        self.send(peer, call_id, method, arguments)
        self.replies[call_id] = asyncio.Future()
        try:
            kind, result = await asyncio.wait_for(self.replies[call_id], timeout_s)
        except TimeoutError as error:
            raise Failed(f"{peer} did not respond to {method}") from error
        finally:
            del self.replies[call_id]
        if kind == "failed":
            raise Failed(result)
        return result

    def send(self, peer: str, call_id: str, kind: str, body: object) -> None:
        if peer not in self.dealers:
            self.dealers[peer] = self.router.context.socket(zmq.DEALER)
            self.dealers[peer].connect(self.prefix + peer)
        self.transmit(peer, msgpack.packb([self.name, call_id, kind, body], default=encode_record))

    def transmit(self, peer: str, frame: bytes) -> None:
        with suppress(zmq.Again):  # A full queue drops the frame, as a network may.
            self.dealers[peer].send(frame, zmq.DONTWAIT)

    def receive(self) -> None:
        _, frame = self.router.recv_multipart()
        sender, call_id, kind, body = msgpack.unpackb(frame, object_hook=decode_record)
        if kind not in ("reply", "failed"):
            asyncio.create_task(self.respond(sender, call_id, kind, body))
        elif call_id in self.replies and not self.replies[call_id].done():
            self.replies[call_id].set_result((kind, body))

    async def respond(self, sender: str, call_id: str, method: str, arguments: list[object]) -> None:
        try:
            self.send(sender, call_id, "reply", await self.handle(method, arguments))
        except Failed as error:
            self.send(sender, call_id, "failed", str(error))

    async def handle(self, method: str, arguments: list[object]) -> object:
        return await getattr(self.node, f"on_{method}")(*arguments)

    async def listen(self) -> None:
        router = zmq.asyncio.Socket.from_socket(self.router)
        while await router.poll():
            self.receive()

    async def tick(self) -> None:
        while True:
            asyncio.create_task(self.node.gossip())
            asyncio.create_task(self.node.hand_off())
            await asyncio.sleep(0.2)
