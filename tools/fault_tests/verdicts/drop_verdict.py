"""The check of bucket drops: a drop removes all earlier values, and no later ones."""

from collections.abc import Iterator, Sequence

from fault_tests.experiment.history import DROPPED, BackupSpan, DropCheck, Line, RestoredBucket
from zdynamo.simulation.checks.client_invariants import Violation

GUARANTEE = "drops"
KEY = DROPPED, b"*"  # The bucket is judged as a whole.


def judge_drops(lines: Sequence[Line]) -> Iterator[Violation]:
    for drop in (line for line in lines if isinstance(line, DropCheck)):
        for value in sorted({*drop.written} - {*drop.before}):
            yield Violation(GUARANTEE, f"{value} was lost before its bucket was dropped", KEY)
        for value in sorted({*drop.before} - {*drop.written} | {*drop.after}):
            yield Violation(GUARANTEE, f"{value} was read after its bucket was dropped", KEY)


def judge_restored_drops(lines: Sequence[Line]) -> Iterator[Violation]:
    """Check that the restored cluster has no value whose drop ended before the last backup began."""
    backup_ms = max((line.from_ms for line in lines if isinstance(line, BackupSpan)), default=0)
    drops = (line for line in lines if isinstance(line, DropCheck) and line.end_ms < backup_ms)
    restored = {value for line in lines if isinstance(line, RestoredBucket) for value in line.values}
    for value in sorted(restored.intersection(value for drop in drops for value in drop.written)):
        yield Violation(GUARANTEE, f"{value} was dropped before the backup", KEY)
