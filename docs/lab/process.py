"""Runs a node as a real process, or sends one request to it."""

import asyncio
import re
import time
from typing import Any

import zmq
from bus import Bus, now
from history import Observer, shorten
from runner import report_bug


class UsageError(Exception):
    """The arguments match no command."""


async def print_changes(node: Any) -> None:
    observer = Observer(node.name)
    while True:
        for change in observer.changes(now(), members=await node.on_members(), data=node.data, hints=node.hints):
            print(time.strftime("%X"), shorten(change.text), flush=True)
        await asyncio.sleep(0.02)


async def run_command(node_class: type, port: str, command: list[str]) -> None:
    asyncio.get_running_loop().set_exception_handler(report_bug)
    context: zmq.Context[Any] = zmq.Context.instance()
    context.linger = 0
    bus = Bus(port if command[0] == "start" else "*", context)
    asyncio.create_task(bus.listen())
    match command:
        case ["start", *seeds] if all(map(is_port, seeds)):
            bus.node = node_class(bus, seeds)
            print(f"Node {port} is running. Press Ctrl-C to stop it.", flush=True)
            await asyncio.gather(bus.tick(), print_changes(bus.node))
        case ["members"]:
            print(await bus.call(port, "members", timeout_s=5))
        case ["get", key]:
            found = await bus.call(port, "get", key, timeout_s=5)
            print(found.values, *(f"{writer}:{counter}" for writer, counter in found.context.items()))
        case ["put", key, value, *dots] if all(re.fullmatch(r"[^:]+:\d+", dot) for dot in dots):
            seen = {writer: int(counter) for writer, counter in (dot.split(":") for dot in dots)}
            await bus.call(port, "put", key, value, seen, timeout_s=5)
            print("OK")
        case _:
            raise UsageError


def is_port(text: str) -> bool:
    return text.isdecimal() and 0 < int(text) < 65536
