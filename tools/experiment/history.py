"""The history of a chaos run: lines of JSON that say what was done, what struck, and what was there in the end.

The verdict is made of these lines and nothing else, so that a file can be judged again (`chaos.py --check`).
"""

import math
import threading
import time
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import IO

import msgspec
from msgspec import Struct

from zdynamo.errors import ZdynamoError
from zdynamo.simulation.checks.history import History, Operation, OperationKind, OperationOutcome

STRICT, SLOPPY = "strict", "sloppy"  # buckets: with pr=2 and pw=2, and with the defaults
EVERYWHERE = "every replica"
RESTORED = "the restored cluster"


class HistoryDamaged(ZdynamoError):
    """A history file cannot be read, or is not whole."""


class Header(Struct, tag="header"):
    """The plan and the seed of an experiment."""

    plan: str
    seed: int
    nodes: int
    must_converge_s: float = 0.0
    must_p999_ms: float = 0.0
    must_p99_times: float = 0.0


class Call(Struct, tag="call", omit_defaults=True, kw_only=True):
    """One call of one worker, and what it was told."""

    worker: int
    client: str
    kind: OperationKind
    bucket: str
    key: str
    value: str = ""
    context_values: tuple[str, ...] | None = None  # that its context covers; None: without a context
    context_ms: int = -1  # when whoever gave the context began to look for them; -1: when this began
    begin_ms: float
    took_ms: float
    deadline_ms: int
    doubled: bool = False  # several attempts of it may have been under way
    outcome: OperationOutcome = "ok"
    answer: str = ""  # the error
    siblings: tuple[str, ...] = ()  # what a get showed

    @property
    def end_ms(self) -> float:
        return self.begin_ms + self.took_ms


class FaultRecord(Struct, tag="fault", kw_only=True):
    """A fault that has struck, from when to when."""

    kind: str
    what: str  # for people
    at_ms: int
    ended_ms: int = -1
    waited: bool = False  # for its victim to be called down
    detected_s: float | None = None  # until all others did
    rejoined_s: float | None = None  # from its end until all saw each other
    skipped: str = ""  # why there was none


class NodeExit(Struct, tag="exit"):
    """A node has ended by itself, or did not stop as it was told to."""

    what: str
    at_ms: int
    expected: bool = False  # a fault that makes nodes end had struck


class OwnerChange(Struct, tag="change", kw_only=True):
    """Nodes have joined, or left: from the first start or request until all own what they should, and nothing else."""

    what: str  # for people
    at_ms: int
    ended_ms: int


class CalmSpan(Struct, tag="calm"):
    """A time without faults and changes, with all nodes that had joined."""

    at_ms: int
    ended_ms: int


class LeftOver(Struct, tag="left-over", kw_only=True):
    """What nodes hold in the end that they do not own."""

    partitions: int  # of which a node that ran said that it holds something
    records: int  # found on the disks when all had stopped


class LoadSpan(Struct, tag="load"):
    """The time in which there was load."""

    from_ms: int
    until_ms: int


class BackupMade(Struct, tag="backup"):
    """All nodes have made their checkpoints in this time."""

    from_ms: float
    until_ms: float


class RestoredValues(Struct, tag="restored"):
    """What a cluster that began from the last backup holds under a key."""

    bucket: str
    key: str
    values: tuple[str, ...]


class Convergence(Struct, tag="convergence", kw_only=True):
    """How the replicas came to hold the same."""

    keys: int
    began_ms: float = 0.0  # when its times count from
    hints: int = 0  # held when the time given was over
    hints_s: float | None = None  # until none was held
    trees_s: float | None = None  # until the nodes had found all hash trees alike; None: not in time
    hints_left: int = 0  # held for good
    by_itself_s: float | None = None  # until all keys were seen to be equal, without anybody reading; None: not in time
    differed_until_s: float = 0.0  # when a key was last seen to differ: all keys cannot be looked at in one moment
    differed: int = 0  # keys at the end of the time
    after_reading_s: float | None = None  # when all had been read once
    left: int = 0  # keys that differed for good
    examples: list[str] = []


class FinalValues(Struct, tag="final"):
    """What all owners of a key together hold in the end."""

    bucket: str
    key: str
    values: tuple[str, ...]


class UnreadableKey(Struct, tag="unreadable"):
    """A key that could not be read in the end: what cannot be read is lost."""

    bucket: str
    key: str
    why: str


NEEDED = {Header: "what was run", LoadSpan: "the end of the load", Convergence: "whether replicas became equal"}
Line = (
    Header
    | Call
    | FaultRecord
    | NodeExit
    | OwnerChange
    | CalmSpan
    | LeftOver
    | LoadSpan
    | BackupMade
    | RestoredValues
    | Convergence
    | FinalValues
    | UnreadableKey
)


class Recorder:
    """The lines of a history, in memory and in a file if there is one. Safe to use from threads."""

    def __init__(self, file: IO[bytes] | None = None) -> None:
        self.lines: list[Line] = []
        self._file = file
        self._lock = threading.Lock()
        self._began = time.monotonic()
        self._encoder = msgspec.json.Encoder()

    def now_ms(self) -> float:
        return (time.monotonic() - self._began) * 1000

    def add(self, line: Line) -> None:
        with self._lock:
            self.lines.append(line)
            if self._file:
                self._file.write(self._encoder.encode(line) + b"\n")

    def acknowledged(self) -> int:
        """How many writes have been acknowledged so far."""
        with self._lock:
            return sum(isinstance(line, Call) and line.kind != "get" and line.outcome == "ok" for line in self.lines)


def read(path: Path) -> list[Line]:
    """Read a history file. Raises: HistoryDamaged, one line that says where."""
    decoder = msgspec.json.Decoder(Line)
    lines: list[Line] = []
    try:
        with path.open("rb") as file:
            for number, text in enumerate(file, 1):
                try:
                    lines.append(decoder.decode(text))
                except msgspec.DecodeError as error:
                    raise HistoryDamaged(f"{path}, line {number} is none of a history: {error}") from None
    except OSError as error:
        raise HistoryDamaged(f"{path} cannot be read: {error.strerror}") from None
    return lines


def written_keys(lines: Iterable[Line]) -> list[tuple[str, str]]:
    """Bucket and key of all that anybody has tried to write."""
    return sorted({(line.bucket, line.key) for line in lines if isinstance(line, Call) and line.kind != "get"})


def check_whole(lines: Sequence[Line]) -> None:
    """Refuse a history that lacks what the verdict needs. Raises: HistoryDamaged."""
    kinds = {type(line) for line in lines}
    missing = [name for kind, name in NEEDED.items() if kind not in kinds]
    if OwnerChange in kinds and LeftOver not in kinds:
        missing.append("what is left over")
    seen = {(line.bucket, line.key) for line in lines if isinstance(line, FinalValues | UnreadableKey)}
    left = [each for each in written_keys(lines) if each not in seen]
    if left:
        missing.append(f"what {len(left):,} keys hold in the end, such as {'/'.join(left[0])}")
    if missing:
        raise HistoryDamaged(f"the history proves nothing, it is not whole: {', '.join(missing)} is missing")


def history_of(lines: Iterable[Line]) -> History:
    """The history in the form that the checkers of the promises take."""
    operations: list[Operation] = []
    history = History(operations=operations, ended_ms=0)
    for number, line in enumerate(lines):
        if isinstance(line, Call):
            operations.append(_operation(line, number))
            history.ended_ms = max(history.ended_ms, operations[-1].end_ms)
        elif isinstance(line, FinalValues):
            history.final[line.bucket, line.key.encode()] = {EVERYWHERE: _bytes(line.values)}
        elif isinstance(line, UnreadableKey):
            history.final[line.bucket, line.key.encode()] = {EVERYWHERE: ()}
        elif isinstance(line, LoadSpan):
            history.ended_ms = max(history.ended_ms, line.until_ms)
    return history


def restored_history_of(lines: Sequence[Line]) -> History | None:
    """The same of the cluster that began from the last backup; None: there was none."""
    made = [line for line in lines if isinstance(line, BackupMade)]
    if not made:
        return None
    history = history_of(lines)
    history.operations = history.as_of_backup(made[-1].from_ms, made[-1].until_ms)
    restored = (line for line in lines if isinstance(line, RestoredValues))
    history.final = {(line.bucket, line.key.encode()): {RESTORED: _bytes(line.values)} for line in restored}
    return history


def _operation(call: Call, number: int) -> Operation:
    """The call in whole milliseconds, rounded outwards: what overlapped still does."""
    return Operation(
        client=f"worker {call.worker}",
        kind=call.kind,
        bucket=call.bucket,
        key=call.key.encode(),
        request=number.to_bytes(16, "big"),
        value=call.value.encode(),
        context_values=None if call.context_values is None else _bytes(call.context_values),
        context_ms=call.context_ms,
        strict=call.bucket == STRICT,
        begin_ms=math.floor(call.begin_ms),
        deadline_ms=call.deadline_ms,
        doubled=call.doubled,
        end_ms=math.ceil(call.end_ms),
        outcome=call.outcome,
        answer=call.answer,
        answers=1,
        siblings=_bytes(call.siblings),
    )


def _bytes(values: Iterable[str]) -> tuple[bytes, ...]:
    return tuple(value.encode() for value in values)
