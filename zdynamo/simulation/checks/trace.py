"""The human-readable event trace of a key: its operations, its stored versions and the concurrent faults."""

from collections.abc import Iterator

from msgspec import msgpack

from zdynamo.core.records.convergent import ENTRY, FLOOR, SLOT
from zdynamo.core.records.dots import BIRTH_BYTES
from zdynamo.core.records.record import Record, Sibling, decode_record
from zdynamo.simulation.checks.client_invariants import text
from zdynamo.simulation.checks.cluster_invariants import RECORDS_END, place_of
from zdynamo.simulation.checks.history import Key, Operation
from zdynamo.simulation.faults.schedule import FaultRecord

Line = tuple[int, str]  # Time in milliseconds, and text.


class Versions:
    """Records every version of one key that any node commits. If `place` is None, it records nothing."""

    def __init__(self, place: Key | None) -> None:
        self.lines: list[Line] = []
        self._place = place

    def stored(self, name: str, time_ms: int, staged: dict[bytes, bytes | None]) -> None:
        """Record the changes of a commit that affect this key."""
        for key, stored in staged.items():
            if key >= RECORDS_END or place_of(key) != self._place:
                continue
            version = "no record" if stored is None else format_record(decode_record(stored[BIRTH_BYTES:]))
            self.lines.append((time_ms, f"  {name} stores {version}"))


def format_trace(operations: list[Operation], faults: list[FaultRecord], versions: list[Line]) -> Iterator[str]:
    """Yield one line for each operation, fault and version event, in chronological order."""
    lines = list(versions)
    for operation in operations:
        lines.append((operation.begin_ms, _format_start(operation)))
        if operation.end_ms >= 0:
            lines.append((operation.end_ms, _format_end(operation)))
    for fault in faults:
        lines.append((fault.begin_ms, f"! {fault.name} begins: {fault.what}"))
        if fault.end_ms >= 0:
            lines.append((fault.end_ms, f"! {fault.name} ends: {fault.what}"))
    for time_ms, line in sorted(lines, key=lambda line: line[0]):
        yield f"{time_ms:>8} {line}"


def format_record(record: Record) -> str:
    """Format a record's siblings and version vector compactly."""
    siblings = ", ".join(map(_format_sibling, record.siblings)) or "no sibling"
    clock = " ".join(f"{actor % 997}/{birth}..{counter}" for actor, birth, counter in record.clock.entries)
    cloud = "".join(f" +{actor % 997}/{birth}.{counter}" for actor, birth, counter in record.clock.cloud)
    return f"{siblings}; clock {clock}{cloud}"


def _format_sibling(sibling: Sibling) -> str:
    actor, birth, counter = sibling.dot
    what = "a tombstone" if sibling.tombstone else text(sibling.value)
    if sibling.content_type in (ENTRY, SLOT, FLOOR):
        first, *rest = msgpack.decode(sibling.value)
        name = first if sibling.content_type == ENTRY else f"{first[0] % 997}/{first[1]}.{first[2]}"
        what = f"{sibling.content_type} {name}={rest[-1]}"
    return f"{what} [{actor % 997}/{birth}.{counter}]"


def _format_start(operation: Operation) -> str:
    value = f" {text(operation.value)}" if operation.value else ""
    over = ""
    if operation.is_write:
        seen = operation.context_values
        over = " without a context" if seen is None else f" over {', '.join(map(text, seen)) or 'nothing'}"
    strict = " (strict)" if operation.strict else ""
    strict += f", expires after {operation.ttl_ms} ms" if operation.ttl_ms else ""
    return f"> {operation.client} starts {operation.kind}{value}{over}{strict}"


def _format_end(operation: Operation) -> str:
    shown = f": {', '.join(map(text, operation.siblings)) or 'nothing'}" if operation.kind == "get" else ""
    value = f" {text(operation.value)}" if operation.value else ""
    retried = " (retried)" if operation.doubled else ""
    return f"< {operation.client} receives {operation.answer} for {operation.kind}{value}{shown}{retried}"
