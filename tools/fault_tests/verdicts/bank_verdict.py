"""The check of the bank: the total never changes, every outcome is truthful, and no transaction stays unfinished."""

from collections.abc import Iterator, Sequence

from msgspec.structs import replace

from fault_tests.experiment.history import BANK, BankCall, Line, RestoredBank, UnfinishedTransactions
from zdynamo.simulation.checks import serializability
from zdynamo.simulation.checks.client_invariants import Violation

GUARANTEES = ("same-total", "truthful-outcomes", "serializable", "transactions-finish")
KEY = BANK, b"*"  # The bucket is judged as a whole.


def judge_bank(lines: Sequence[Line]) -> Iterator[Violation]:
    """Check the calls of one cluster. Every account begins with a balance of zero."""
    calls = [line for line in lines if isinstance(line, BankCall)]
    for read in (line.call for line in calls if line.kind == "atomic read"):
        if total := sum(access.value for access in read.observed if isinstance(access.value, int)):
            yield Violation("same-total", f"the balances add up to {total}: {read}", KEY)
    labels = [label for line in calls if line.is_final for label in line.call.words]
    yield from (replace(each, key=KEY) for each in serializability.check([line.call for line in calls], labels))
    for line in lines:
        if isinstance(line, UnfinishedTransactions) and line.count:
            yield Violation("transactions-finish", f"{line.count} intents and unfinished records remain", KEY)
        elif isinstance(line, RestoredBank):
            yield from _judge_restored(calls, line)


def _judge_restored(calls: Sequence[BankCall], restored: RestoredBank) -> Iterator[Violation]:
    backup = restored.backup
    earlier = [BankCall(line.kind, line.call.as_of_backup(backup.from_ms, backup.until_ms)) for line in calls]
    for each in judge_bank([*earlier, restored.read]):
        yield replace(each, what=f"in the backup at {backup.from_ms / 1000:.0f} s, {each.what}")
