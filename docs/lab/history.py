"""Records the changes of a node's state, and formats them together with actions and messages."""

import re
from collections.abc import Iterable, Iterator
from itertools import groupby
from typing import Any, NamedTuple

VERSION = re.compile(r"Version\(value=(.*?), dot=Dot\(writer='(\S+)', counter=(\d+)\), seen=(.*?)\)")


class Event(NamedTuple):
    at: float
    text: str
    key: object = None  # None if the event concerns all keys, as a fault does.
    node: str = ""  # The node whose state changed. Empty for an action or a message.
    before: object = None  # The versions that the change replaced.


class Observer:
    """Remembers a node's dicts, to find their changes."""

    def __init__(self, node: str) -> None:
        self.node = node
        self.known: dict[str, dict[Any, Any]] = {}

    def changes(self, at: float, **tables: dict[Any, Any]) -> Iterator[Event]:
        """Yield an event for each entry that has changed since the last call."""
        for name, table in tables.items():
            known = self.known.get(name, {})
            if known == table:
                continue
            for index in {**known, **table}:
                if known.get(index) != table.get(index):
                    outcome = f"= {table[index]!r}" if index in table else "is gone"
                    key = index[-1] if isinstance(index, tuple) else index
                    yield Event(at, f"{name}[{index!r}] {outcome}", key, self.node, before=known.get(index))
            self.known[name] = {index: each.copy() if hasattr(each, "copy") else each for index, each in table.items()}


def shorten(text: str) -> str:
    return VERSION.sub(r"<\1 \2:\3 seen \4>", text)


def timeline(events: Iterable[Event]) -> str:
    """Format events in order of time. Nodes that make the same change in succession share an indented line."""
    lines = []
    for text, group in groupby(sorted(events, key=lambda event: event.at), key=lambda event: event.text):
        equal = list(group)
        if equal[0].node:
            lines.append(f"{equal[0].at:8.3f}     {', '.join(event.node for event in equal)}: {text}")
        else:
            lines += [f"{event.at:8.3f} {text}" for event in equal]
    return shorten("\n".join(lines))
