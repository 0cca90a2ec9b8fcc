"""The checkers excuse an early or late expiry only as far as an undetectable clock error explains it."""

from random import Random

import pytest
from msgspec.structs import replace
from simulation.histories import broken, delete, get, put

from zdynamo.simulation.checks.client_invariants import check
from zdynamo.simulation.checks.history import ClockError, History
from zdynamo.simulation.faults.clocks import ALL_NODES, set_clock, undetectable_errors
from zdynamo.simulation.faults.schedule import FaultSchedule
from zdynamo.simulation.runs import RunPlan, run
from zdynamo.simulation.simulator import Simulation

HOUR_MS = 3_600_000


@pytest.mark.parametrize(
    ("shown", "at_ms", "errors", "expected"),
    [
        ("", 9_400, [], ["regular-reads"]),
        ("", 9_600, [], []),
        ("a", 10_400, [], []),
        ("a", 10_600, [], ["no-resurrection"]),
        ("", 5_000, [ClockError(HOUR_MS, 4_000)], []),
        ("", 5_000, [ClockError(HOUR_MS, 6_000)], ["regular-reads"]),
        ("", 5_000, [ClockError(-HOUR_MS, 0)], []),
        ("", 5_000, [ClockError(-HOUR_MS, 4_000)], ["regular-reads"]),
        ("a", 20_000, [ClockError(-HOUR_MS, 20_002)], []),
        ("a", 20_000, [ClockError(-HOUR_MS, 20_010)], ["no-resurrection"]),
        ("a", 20_000, [ClockError(HOUR_MS, 0)], []),
    ],
)
def test_a_value_is_readable_until_its_true_expiry_and_no_longer(shown, at_ms, errors, expected):
    operations = [put("a", 0, 5, ttl_ms=10_000), get(shown, at_ms, at_ms + 5)]

    violations = check(History(operations=operations, ended_ms=100_000, clock_errors=errors))

    assert [violation.promise for violation in violations] == expected


def test_a_touch_before_a_backup_extends_the_value_in_the_restored_cluster():
    operations = [put("a", 0, 5, ttl_ms=1_000), replace(get("", 10, 15), kind="touch", ttl_ms=HOUR_MS)]

    restored = History(operations=operations, ended_ms=0).as_of_backup(100, 200)

    assert broken(*restored, final="a") == []
    assert broken(*restored, final="") == ["no-lost-write"]


def test_an_lww_write_does_not_hide_a_clearly_later_write():
    earlier, later = put("a", 0, 5, ""), put("b", 2_000, 2_005, "")

    assert broken(earlier, later, get("b", 3_000, 3_005), final="b", lww=True) == []
    assert broken(earlier, later, get("a", 3_000, 3_005), lww=True) == ["regular-reads"]
    assert broken(delete(0, 5, ""), later, final="", lww=True) == ["no-lost-write"]


@pytest.mark.parametrize(
    ("offsets_ms", "excused"),
    [
        ({"a": -HOUR_MS}, []),
        ({"a": -HOUR_MS, "b": HOUR_MS}, []),
        ({"a": -HOUR_MS, "b": -HOUR_MS}, ["a", "b"]),
        ({"a": 200}, ["a"]),
        ({ALL_NODES: HOUR_MS}, [ALL_NODES]),
    ],
)
def test_a_single_clock_that_is_far_off_is_not_excused(offsets_ms, excused):
    faults = FaultSchedule(Simulation(1), Random(1), {}, losses=0)

    for name, offset_ms in offsets_ms.items():
        set_clock(faults, name, offset_ms)

    assert [error.node for error in undetectable_errors(faults)] == excused


@pytest.mark.slow
@pytest.mark.parametrize("faults", [("all-clocks", "lost-disk"), ("jump", "slow-link")], ids=lambda faults: faults[0])
@pytest.mark.parametrize("seed", range(3))
def test_every_guarantee_holds_under_clock_faults(faults, seed):
    assert run(RunPlan(seed=seed, nodes=3, faults=faults, seconds=10)).violations == []
