"""The counters of a Redis process, in shared memory so that an HTTP process can export them.

The parent creates one memory file per Redis process and keeps it open, so counts survive a restart of that process.
Only the Redis process writes to the file. Each count is an aligned 64-bit word, so readers need no lock.
"""

import mmap
import os
import tempfile
from collections.abc import Iterator
from typing import Literal, get_args

Outcome = Literal["ok", "error", "denied", "unavailable", "unknown"]
OUTCOMES: tuple[Outcome, ...] = get_args(Outcome)
UNSUPPORTED = b"unsupported"  # The name under which all unsupported commands are counted.
COMMANDS_MAX = 256  # Distinct command names. Further names are counted as UNSUPPORTED.
NAME_BYTES_MAX = 32  # A longer name is counted as UNSUPPORTED.

# The file is an array of words: a header, then one row per command with a count per outcome and the name.
WORD_BYTES = 8
HEADER_WORDS = 9
CONNECTIONS, CONFLICTS, REFUSALS, ISOLATED, DOWN, SWITCHES, ABANDONED, SHED, ROWS = range(HEADER_WORDS)
ROW_WORDS = len(OUTCOMES) + NAME_BYTES_MAX // WORD_BYTES
FILE_BYTES = (HEADER_WORDS + COMMANDS_MAX * ROW_WORDS) * WORD_BYTES
COLUMNS = {outcome: column for column, outcome in enumerate(OUTCOMES)}


def create_file() -> int:
    """Create a memory file for `Metrics`, and return its descriptor."""
    if hasattr(os, "memfd_create"):  # Unlike a temporary file, this works on a read-only file system.
        descriptor = os.memfd_create("zdynamo-redis-metrics")
    else:
        with tempfile.TemporaryFile() as file:
            descriptor = os.dup(file.fileno())
    os.ftruncate(descriptor, FILE_BYTES)
    return descriptor


class HeaderWord:
    """An integer attribute of `Metrics` that is stored in the file's header."""

    def __init__(self, index: int) -> None:
        self._index = index

    def __get__(self, metrics: "Metrics", owner: type) -> int:
        return metrics.words[self._index]

    def __set__(self, metrics: "Metrics", count: int) -> None:
        metrics.words[self._index] = count


class Metrics:
    """The counters of one Redis process. The attributes are integers, as in `metrics.conflicts += 1`."""

    connections = HeaderWord(CONNECTIONS)  # Open client connections.
    conflicts = HeaderWord(CONFLICTS)  # Batches that ran again because their compare-and-set failed.
    refusals = HeaderWord(REFUSALS)  # Commands that the gateway lacks, or that met a restriction that Redis lacks.
    isolated = HeaderWord(ISOLATED)  # 1 while the process cannot serve keys.
    gateways_down = HeaderWord(DOWN)  # Entries of redis.gateways that fail their probes.
    gateway_switches = HeaderWord(SWITCHES)  # Changes of the gateway that Sentinel clients are sent to.
    abandoned = HeaderWord(ABANDONED)  # Connections that their clients closed after waiting for a reply.
    shed = HeaderWord(SHED)  # Commands that load shedding refused.

    def __init__(self, descriptor: int = -1) -> None:
        """Map a file from `create_file`. By default the counters are private to this object."""
        self._memory = mmap.mmap(descriptor, FILE_BYTES)
        self.words = memoryview(self._memory).cast("q")
        self._rows = dict(self._read_rows())

    def command(self, name: bytes, outcome: Outcome) -> None:
        """Count a command. `name` is the lower-case name of a supported command, or `UNSUPPORTED`."""
        self.words[(self._rows.get(name) or self._add_row(name)) + COLUMNS[outcome]] += 1

    def commands(self) -> dict[tuple[str, Outcome], int]:
        """Return the counts by command and outcome. A command that has been used has a count for every outcome."""
        return {
            (name.decode(errors="replace"), outcome): self.words[row + column]
            for name, row in self._read_rows()
            for outcome, column in COLUMNS.items()
        }

    def commands_total(self) -> int:
        """Return the number of supported commands, with any outcome."""
        return sum(count for (name, _), count in self.commands().items() if name != UNSUPPORTED.decode())

    def _read_rows(self) -> Iterator[tuple[bytes, int]]:
        """Yield each command's name and the index of its first word."""
        for row in range(HEADER_WORDS, HEADER_WORDS + self.words[ROWS] * ROW_WORDS, ROW_WORDS):
            yield self._memory[_name_at(row)].rstrip(b"\0"), row

    def _add_row(self, name: bytes) -> int:
        count = self.words[ROWS]
        if name != UNSUPPORTED and (len(name) > NAME_BYTES_MAX or count >= COMMANDS_MAX - 1):
            return self._rows.get(UNSUPPORTED) or self._add_row(UNSUPPORTED)
        row = self._rows[name] = HEADER_WORDS + count * ROW_WORDS
        self._memory[_name_at(row)] = name.ljust(NAME_BYTES_MAX, b"\0")
        self.words[ROWS] = count + 1  # Last, so that a reader never sees a row without its name.
        return row


def _name_at(row: int) -> slice:
    return slice((row + len(OUTCOMES)) * WORD_BYTES, (row + ROW_WORDS) * WORD_BYTES)
