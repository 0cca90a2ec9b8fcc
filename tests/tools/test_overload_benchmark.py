"""`tools/bench.py overload`: its figures, its checks, and a small run."""

import pytest
from benchmarks.open_loop import overload
from benchmarks.open_loop.clients import Usage, summarize
from benchmarks.open_loop.worker import Call, Trace
from benchmarks.sections.overload import render
from msgspec.structs import asdict, replace


def row(*, served=70, lag_ms=0.0, recovery_s=1.0):
    interval = summarize(Trace([Call(0, 0.1)] * served), Usage(0), Usage(1))
    load = overload.Load(times=5, lag_ms=lag_ms, **asdict(interval))
    return overload.Row("zdynamo", "ordinary", 100, 50, [load], failing_s=[0.5], recovery_s=[recovery_s])


@pytest.mark.parametrize(
    ("disturbed", "expected_s"),
    [
        ([], 0),
        ([Call(10.6, 11.6)] * 9, 1),
        ([Call(11.7, 11.8, "Overloaded")], 2),
        ([Call(11.7, 12, "Refused"), Call(13.7, 14, "Refused")], None),
    ],
)
def test_the_recovery_ends_when_calls_stay_fast_and_none_fails(disturbed, expected_s):
    steady = [Call(10 + tenth / 10, 10.1 + tenth / 10) for tenth in range(50)]

    assert overload.find_recovery_s(steady + disturbed, 0.1, resumed_at_s=10, until_s=15) == expected_s


@pytest.mark.parametrize(
    ("fields", "problem"),
    [({"served": 59}, "only 59%"), ({"lag_ms": 900}, "900 ms late"), ({"recovery_s": 5.5}, "did not recover")],
)
def test_a_missed_target_or_a_late_client_is_a_problem(fields, problem):
    [found] = overload.find_problems(row(**fields))

    assert problem in found
    assert not list(overload.find_problems(row()))


def test_the_section_shows_the_goodput_as_a_share_of_the_capacity():
    rows = [row(recovery_s=None), replace(row(served=1), system="zdynamo 0.13")]

    _, _, table, *_ = render(overload.Result(40, 0.25, 12, 4, rows))

    assert table.splitlines()[2:] == ["| Ordinary | 100 | 50 | 70% | 0.5 | none |"]


@pytest.mark.release
def test_a_small_run_stays_within_its_share_of_a_core():
    options = overload.Options(buckets=["ordinary"], times=[1], clients=4, cores=0.5, seconds=4, pause=0.5, keys=100)
    options.pauses = 1

    [result] = overload.run(options).results

    assert result.capacity_s > 0
    assert 0 < result.loads[0].node_cores < 0.7
