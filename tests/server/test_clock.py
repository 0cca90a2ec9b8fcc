"""The clock offset that process tests use to inject skew."""

from pathlib import Path

from zdynamo.server.clock import SHIFT, now, shifted_by, system_now


def test_the_offset_file_shifts_the_wall_clock_but_not_the_monotonic_clock(
    tmp_path: Path,
) -> None:
    file = tmp_path / "shift"
    file.write_bytes(SHIFT.pack(0))
    wrong = shifted_by(file)
    right_before = system_now()
    with file.open("r+b") as opened:
        opened.write(SHIFT.pack(-3_600_000))

    moment = wrong()

    assert abs(moment.wall_ms + 3_600_000 - right_before.wall_ms) < 60_000
    assert 0 <= moment.monotonic_ms - right_before.monotonic_ms < 60_000


def test_the_clock_is_shifted_only_if_the_environment_variable_is_set() -> None:
    assert now is system_now
