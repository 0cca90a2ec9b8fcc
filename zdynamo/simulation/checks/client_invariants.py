"""Invariants of a history: the outcomes that clients received, and the final values on each replica.

Each check yields its violations. The checks need neither nodes nor the simulator, so they also apply to the histories
of real clients. `cluster_invariants` has the checks that need the nodes' internal state.
"""

from collections import deque
from collections.abc import Callable, Iterator
from itertools import chain

from msgspec import Struct

from zdynamo.simulation.checks.history import History, Key, Operation
from zdynamo.simulation.checks.key_history import KeyHistory

CLOCK_STEP_MS = 10_000  # For this long after a clock step, a retried put may misjudge which values preceded its call.


class Violation(Struct, frozen=True):
    """A violated invariant: its name, a description, and the affected key, if any."""

    promise: str
    what: str
    key: Key | None = None

    def __str__(self) -> str:
        return f"{self.promise}: {self.what}"


def check(history: History) -> list[Violation]:
    """Return the violations of all client-visible invariants."""
    history.mark_stale_contexts()
    found = list(one_answer(history))
    for key, operations in history.by_key().items():
        key_history = KeyHistory(key, operations, history)
        for invariant in KEY_INVARIANTS:
            found += invariant(key_history)
    return found


def one_answer(history: History) -> Iterator[Violation]:
    """Check that each operation has a unique request ID and completes exactly once, by its deadline."""
    requests: set[bytes] = set()
    for operation in history.operations:
        if operation.request in requests:
            yield Violation("one-answer", f"{name(operation)} has the request id of another operation", operation.place)
        requests.add(operation.request)
        spent_ms = operation.end_ms - operation.begin_ms
        if operation.answers != 1:
            yield Violation("one-answer", f"{name(operation)} completed {operation.answers} times", operation.place)
        elif spent_ms > operation.deadline_ms + history.answers_late_ms:
            description = f"{name(operation)} took {spent_ms} ms, but its deadline is {operation.deadline_ms} ms"
            yield Violation("answer-in-time", description, operation.place)


def no_phantom_value(history: KeyHistory) -> Iterator[Violation]:
    """Check that every visible value comes from a put that was not reported to have written nothing."""
    for observer, values, _ in _observations(history):
        for value in values:
            put = history.put_of(value)
            if put is None:
                yield Violation("one-answer", f"{observer} shows {text(value)}, which no client wrote", history.key)
            elif not put.has_written:
                description = f"{observer} shows {text(value)}, although the put reported that nothing was written"
                yield Violation("one-answer", description, history.key)


def no_lost_write(history: KeyHistory) -> Iterator[Violation]:
    """Check that every replica finally stores each acknowledged value that was not replaced and has not expired."""
    acknowledged = history.bits(put.value for put in history.puts if put.outcome == "ok")
    for replica, values in history.final.items():
        present = history.bits(values) | history.expired(history.ended_ms)
        for put in history.puts_in(acknowledged & ~history.accounted(present, history.ended_ms)):
            description = f"{name(put)} was acknowledged, but {replica} stores neither that value nor a successor"
            yield Violation("no-lost-write", description, history.key)


def no_resurrection(history: KeyHistory) -> Iterator[Violation]:
    """Check that a value superseded by an acknowledged write or delete is absent from the final state.

    If that write used a strict (not sloppy) quorum, the value must also be absent from every later strict read.
    """
    writes = (write for write in history.operations if write.is_write and write.outcome == "ok")
    superseding = sorted(filter(history.superseded_by, writes), key=lambda write: write.end_ms)
    strict = deque(write for write in superseding if write.strict)
    earlier: list[Operation] = []
    covered = 0
    for read in history.reads:
        while strict and strict[0].end_ms < read.begin_ms:
            earlier.append(strict.popleft())
            covered |= history.superseded_by(earlier[-1])
        if read.strict and read.vouched and covered & history.bits(read.siblings):
            yield from _resurrections(name(read), read.siblings, earlier, history, read)
    for replica, values in history.final.items():
        yield from _resurrections(f"the final state of {replica}", values, superseding, history, read=None)


def no_expired_value(history: KeyHistory) -> Iterator[Violation]:
    """Check that no read returns a value after its expiry, and that no replica would return it at the end."""
    for reader, values, read in _observations(history):
        begin_ms, end_ms = (read.begin_ms, read.end_ms) if read else (history.ended_ms, history.ended_ms)
        for put in history.puts_in(history.bits(values)):
            if history.has_certainly_expired(put, begin_ms, end_ms):
                yield Violation("no-resurrection", f"{reader} shows {text(put.value)}, which has expired", history.key)


def no_needless_siblings(history: KeyHistory) -> Iterator[Violation]:
    """Check that siblings are concurrent, as far as clients can determine, and that no value appears twice."""
    for observer, values, read in _observations(history):
        if len(values) < 2:
            continue
        if len(set(values)) < len(values):
            twice = next(value for value in values if values.count(value) > 1)
            yield Violation("no-needless-siblings", f"{observer} shows {text(twice)} more than once", history.key)
        shown = history.bits(values)
        for put in history.puts_in(shown):
            for old in history.resurrected(put, shown, read):
                description = f"{observer} shows {text(old.value)} together with its successor {text(put.value)}"
                yield Violation("no-needless-siblings", description, history.key)


def regular_reads(history: KeyHistory) -> Iterator[Violation]:
    """Check that a strict-quorum read sees each earlier acknowledged strict-quorum put, unless replaced or expired.

    The same applies to any read that finds nothing, because *absent* requires R recovered owners.
    """
    acknowledged = history.bits(put.value for put in history.puts if put.outcome == "ok" and put.strict)
    for read in history.reads:
        if not read.vouched or (read.siblings and not read.strict):  # [exemption: stale-read]
            continue
        present = history.bits(read.siblings) | history.expired(read.end_ms)
        for put in history.puts_in(acknowledged & ~history.accounted(present, read.end_ms)):
            if put.end_ms < read.begin_ms:
                shown = ", ".join(map(text, read.siblings)) or "nothing"
                yield Violation("regular-reads", f"{name(read)} shows {shown} and has missed {name(put)}", history.key)


def puts_overwrite(history: KeyHistory) -> Iterator[Violation]:
    """Check that a put without a context replaces the earlier strict puts, for strict reads and in the final state."""
    overwrites = [put for put in history.puts if _must_overwrite(put, history)]
    for observer, values, read in _observations(history):
        if read and not (read.strict and read.vouched):
            continue
        put = next((each for each in reversed(overwrites) if read is None or each.end_ms < read.begin_ms), None)
        if put is None:
            continue
        for old in history.puts_in(history.bits(values)):
            is_earlier = old.outcome == "ok" and old.strict and old.end_ms < put.begin_ms
            if is_earlier and not history.may_reappear(old, read):
                description = f"{observer} shows {text(old.value)}, which the {name(put)} should have replaced"
                yield Violation("puts-overwrite", description, history.key)


def _must_overwrite(put: Operation, history: KeyHistory) -> bool:
    if put.outcome != "ok" or put.context_values is not None or not put.meets_earlier_writes:
        return False
    is_after_step = any(put.begin_ms - CLOCK_STEP_MS <= at_ms <= put.end_ms for at_ms in history.clock_steps_ms)
    if put.doubled and is_after_step:  # [exemption: retry-clocks]
        return False
    others = (each for each in (*history.puts, *history.deletes) if each.begin_ms <= put.end_ms and each is not put)
    return not any(  # [exemption: overlapping-puts]
        each.has_written and put.begin_ms <= history.effective_until_ms(each, put.end_ms) for each in others
    )


KEY_INVARIANTS: tuple[Callable[[KeyHistory], Iterator[Violation]], ...] = (
    no_phantom_value, no_lost_write, no_resurrection, no_expired_value, no_needless_siblings, regular_reads,
    puts_overwrite,
)  # fmt: skip


def name(operation: Operation) -> str:
    """Describe an operation for a violation message."""
    value = f" {text(operation.value)}" if operation.kind == "put" else ""
    return f"{operation.kind}{value} by {operation.client} at {operation.begin_ms} ms"


def text(value: bytes) -> str:
    """Return the first 40 bytes of a value as text."""
    return value[:40].decode("utf-8", "backslashreplace")


def _resurrections(
    observer: str, values: tuple[bytes, ...], superseding: list[Operation], history: KeyHistory, read: Operation | None
) -> Iterator[Violation]:
    """Yield a violation for each of `values` that a write in `superseding` has certainly superseded."""
    shown = history.bits(values)
    for write in superseding:
        for put in history.resurrected(write, shown, read):
            description = f"{observer} shows {text(put.value)}, which the {name(write)} had replaced"
            yield Violation("no-resurrection", description, history.key)


def _observations(history: KeyHistory) -> Iterator[tuple[str, tuple[bytes, ...], Operation | None]]:
    """Iterate over the label, values and operation of every read. A replica's final state has no operation."""
    reads = ((name(read), read.siblings, read) for read in history.reads)
    final = ((f"the final state of {replica}", values, None) for replica, values in history.final.items())
    return chain(reads, final)
