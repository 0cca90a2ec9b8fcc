"""Run commands on a pseudo-terminal."""

import fcntl
import os
import pty
import struct
import subprocess
import sys
import termios
import time
from collections.abc import Iterator
from contextlib import contextmanager
from multiprocessing.connection import wait

from support.cli import ENVIRONMENT
from support.local import WITHIN_SECONDS

ROWS, COLUMNS = 24, 80
LEAVE_SCREEN = b"\x1b[?1049l"  # Leaves the alternate screen.


class Terminal:
    """The terminal output of a process."""

    def __init__(self, process: subprocess.Popen[bytes], terminal: int) -> None:
        self.process = process
        self._terminal = terminal

    def read_until(self, expected: bytes) -> bytes:
        """Read until `wanted` appears, and return all output read."""
        shown, end = b"", time.monotonic() + WITHIN_SECONDS
        while expected not in shown:
            assert time.monotonic() < end, shown
            if wait([self._terminal], timeout=0.1):
                shown += os.read(self._terminal, 65536)
        return shown


@contextmanager
def terminal(address: str, *arguments: str) -> Iterator[Terminal]:
    """Run a command on an 80x24 terminal, against the node at `address`."""
    ours, theirs = pty.openpty()
    fcntl.ioctl(theirs, termios.TIOCSWINSZ, struct.pack("HHHH", ROWS, COLUMNS, 0, 0))
    environment = {**ENVIRONMENT, "ZDYNAMO_NODES": address, "TERM": "xterm-256color"}
    command = [sys.executable, "-m", "zdynamo", *arguments]
    with subprocess.Popen(command, env=environment, stdin=theirs, stdout=theirs, stderr=theirs) as process:
        try:
            yield Terminal(process, ours)
        finally:
            process.kill()
            process.wait()
            os.close(theirs)
            os.close(ours)


def terminal_output(command: list[str]) -> str:
    """Run a command on a terminal until it exits, and return its output."""
    ours, theirs = pty.openpty()
    with subprocess.Popen(command, env=ENVIRONMENT, stdin=theirs, stdout=theirs, stderr=theirs) as process:
        process.wait(WITHIN_SECONDS)
    shown = os.read(ours, 65536) if wait([ours], timeout=0) else b""
    os.close(theirs)
    os.close(ours)
    return shown.decode()
