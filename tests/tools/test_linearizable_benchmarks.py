"""The comparison of linearizable buckets with etcd, and the lock-cycle measurement."""

import pytest
from benchmarks import page
from benchmarks.consensus import linearizable, locks, zmtp
from benchmarks.consensus.linearizable import GAPS, GET, INCREMENT, PUT, PUT_NEW, Comparison, Samples, summarize
from benchmarks.consensus.load import longest_gap_ms
from benchmarks.consensus.ours import zdynamo

from zdynamo.console import WrongUsage


def test_frames_are_parsed_however_their_bytes_arrive() -> None:
    received, frames = bytearray(), []

    for byte in zmtp.frame(b"ping", zmtp.COMMAND) + zmtp.frame(bytes(300)):
        received.append(byte)
        frames += zmtp.pop_frames(received)

    assert (frames, received) == ([(zmtp.COMMAND, b"ping"), (zmtp.LONG, bytes(300))], b"")


def test_gap_ignores_pauses_before_the_failure() -> None:
    assert longest_gap_ms([0, 5, 6, 8, 9], since=6.5) == 2000


@pytest.mark.parametrize(
    ("name", "ours", "theirs", "is_met"),
    [
        (PUT, 50, 100, True),
        (GET, 79, 100, False),
        (GAPS["kill"], 100, 1000, True),
        (GAPS["kill"], 150, 1000, False),
        (GAPS["kill"], 100, 400, False),
    ],
)
def test_figures_are_compared_with_their_targets(name: str, ours: float, theirs: float, is_met: bool) -> None:
    assert summarize(name, [ours], [theirs]).is_met is is_met


def test_page_shows_the_figures_and_errors(tmp_path) -> None:
    comparison = Comparison([summarize(GET, [3000], [4000])], "3.4", 64, 6, ["etcd: 2 requests failed"])
    section = page.Section("", 1, 1.0, linearizable=comparison)

    text = page.write_page({"linearizable": section}, tmp_path).read_text()

    assert "| Gets per second | 3,000 | 4,000 | 0.75 |" in text
    assert "etcd: 2 requests failed" in text and not section.is_valid


def test_missing_etcd_is_reported() -> None:
    with pytest.raises(WrongUsage, match="/nowhere was not found: install etcd"):
        linearizable.run(linearizable.Options(etcd="/nowhere"))


def test_remaining_records_memory_growth_and_errors_fail_the_lock_cycles() -> None:
    def problems(last_mib: float, records: int = 0, **errors: int) -> int:
        result = locks.Result([locks.Batch(1, 1, 1, 100), locks.Batch(2, 1, 1, last_mib)], errors, records)
        return len(list(locks.find_problems(result, growth_percent_max=10)))

    assert [problems(109), problems(111), problems(100, records=1), problems(100, LockTimeout=1)] == [0, 1, 1, 1]


@pytest.mark.release
def test_zdynamo_is_measured_without_errors() -> None:
    samples = Samples(list)

    with zdynamo() as store:
        problems = linearizable.measure(
            store, linearizable.Options(in_flight=4, keys=30, seconds=0.1, failures=0), samples
        )

    assert problems == []
    assert [name for name, [figure] in samples.items() if figure] == [PUT, PUT_NEW, GET, INCREMENT]
