"""The verdict on the bank of the chaos tests, on handwritten histories."""

from pathlib import Path

from fault_tests.experiment.history import (
    BackupSpan,
    BankCall,
    Line,
    Recorder,
    RestoredBank,
    RestoreStart,
    UnfinishedTransactions,
    read,
)
from fault_tests.experiment.verdict import judge

from zdynamo.simulation.checks.serializability import Access, Call, Value

ACCESSES = [Access("a", "increment", -5), Access("b", "increment", 5), Access("journal", "append", "t1 ")]
TRANSFER = BankCall("transact", Call(0, 1, "committed", {"t1": ACCESSES}))


def atomic_read(at_ms: int, **values: Value) -> BankCall:
    observed = [Access(key, "is", value) for key, value in values.items()]
    return BankCall("atomic read", Call(at_ms, at_ms + 1, "committed", observed=observed), is_final="journal" in values)


FINAL = atomic_read(8, a=-5, b=5, journal="t1 ")


def violated(*lines: Line) -> set[str]:
    return {name for name, count in judge(lines).promises.items() if count}


def test_a_saved_history_of_a_correct_bank_passes(tmp_path: Path) -> None:
    with (tmp_path / "history").open("wb") as file:
        recorder = Recorder(file)
        for line in (TRANSFER, FINAL, UnfinishedTransactions(0)):
            recorder.add(line)

    verdict = judge(read(tmp_path / "history"))

    assert (verdict.holds, verdict.transfers) == (True, 1)


def test_a_read_with_another_total_is_a_violation() -> None:
    assert violated(TRANSFER, atomic_read(0, a=-5, b=None), FINAL) == {"same-total", "serializable"}


def test_a_doubled_transfer_is_a_violation() -> None:
    assert "truthful-outcomes" in violated(TRANSFER, atomic_read(8, a=-10, b=10, journal="t1 t1 "))


def test_a_restore_that_lacks_an_acknowledged_transfer_is_a_violation() -> None:
    empty = atomic_read(20, a=None, b=None, journal=None)

    assert violated(TRANSFER, BackupSpan(0, 3), FINAL, RestoreStart(), empty) == set()
    assert violated(TRANSFER, BackupSpan(2, 3), FINAL, RestoreStart(), empty) == {"truthful-outcomes"}


def test_an_earlier_backup_is_checked_against_the_transfers_of_its_own_time() -> None:
    empty = atomic_read(20, a=None, b=None, journal=None)
    torn = atomic_read(20, a=-5, b=None, journal="t1 ")

    assert violated(TRANSFER, FINAL, RestoredBank(BackupSpan(0, 3), empty)) == set()
    assert violated(TRANSFER, FINAL, RestoredBank(BackupSpan(2, 3), empty)) == {"truthful-outcomes"}
    assert "same-total" in violated(TRANSFER, FINAL, RestoredBank(BackupSpan(0, 3), torn))


def test_a_remaining_intent_is_a_violation() -> None:
    assert violated(TRANSFER, FINAL, UnfinishedTransactions(1)) == {"transactions-finish"}
