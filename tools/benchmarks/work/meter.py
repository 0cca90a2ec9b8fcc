"""Counts the bytecodes of zdynamo's own functions."""

import sys
from collections import Counter, defaultdict
from collections.abc import Callable
from pathlib import Path
from types import CodeType, FrameType
from typing import Any, NamedTuple

import zdynamo

PACKAGE = f"{Path(zdynamo.__file__).parent}/"
CLIENT = "client"


class Thread(NamedTuple):
    """The thread that would run an event loop in production."""

    owner: str  # A node's name, or `CLIENT`.
    name: str


class Function(NamedTuple):
    file: str
    name: str


class Meter:
    """The work of a lockstep cluster. Libraries are excluded, so that their versions do not affect it."""

    def __init__(self) -> None:
        self.bytecodes = defaultdict[Thread, Counter[Function]](Counter)
        self.turns = Counter[str]()  # By the thread's name.
        self.peer_frames = 0
        self.client_frames = 0  # Sent by clients.

    def run(self, thread: Thread, turn: Callable[[], object]) -> None:
        """Run and count one iteration of an event loop."""
        functions: list[Function] = []  # One for each bytecode.

        def on_call(frame: FrameType, _event: str, _: object) -> Any:
            if not frame.f_code.co_filename.startswith(PACKAGE):
                return None
            function = _function_of(frame.f_code)

            def on_event(_frame: FrameType, event: str, _: object) -> None:
                if event == "opcode":
                    functions.append(function)

            frame.f_trace_opcodes = True
            frame.f_trace_lines = False
            return on_event

        previous = sys.gettrace()
        sys.settrace(on_call)
        try:
            turn()
        finally:
            sys.settrace(previous)
        self.bytecodes[thread].update(functions)
        self.turns[thread.name] += 1

    def by_function(self, *, of_clients: bool) -> Counter[Function]:
        """Return the bytecodes of all clients, or of all nodes."""
        counts = (each for thread, each in self.bytecodes.items() if (thread.owner == CLIENT) == of_clients)
        return sum(counts, Counter())


def _function_of(code: CodeType) -> Function:
    return Function(code.co_filename.removeprefix(PACKAGE), code.co_qualname)
