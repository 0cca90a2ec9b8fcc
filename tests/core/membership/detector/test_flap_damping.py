"""How long a flapping member must be stable before it is considered alive."""

import pytest

from zdynamo.core.membership.detector.flap_damping import FAILURE_WINDOW_MS, RESTART_WINDOW_MS, FlapDamping, steady_ms


@pytest.mark.parametrize(
    ("beyond_free", "expected_ms"),
    [(-1, 0), (0, 0), (1, 1_000), (2, 2_000), (3, 4_000), (4, 8_000), (5, 8_000), (1_000, 8_000)],
)
def test_the_penalty_doubles_up_to_a_limit(beyond_free: int, expected_ms: int) -> None:
    assert steady_ms(beyond_free) == expected_ms


def test_the_first_failure_has_no_penalty_and_later_ones_increase_it() -> None:
    flaps = FlapDamping()

    times = []
    for number in range(5):
        flaps.on_failure(number * 100)
        times.append(flaps.steady_ms(number * 100))

    assert times == [0, 1_000, 2_000, 4_000, 8_000]


def test_a_failure_expires_after_a_stable_period() -> None:
    flaps = FlapDamping()
    for _ in range(3):
        flaps.on_failure(1_000)

    assert [flaps.steady_ms(1_000 + ms) for ms in (FAILURE_WINDOW_MS - 1, FAILURE_WINDOW_MS)] == [2_000, 0]


def test_a_new_process_does_not_inherit_the_penalty() -> None:
    flaps = FlapDamping()
    for _ in range(5):
        flaps.on_failure(1_000)

    flaps.on_restart(1_000)

    assert flaps.steady_ms(1_000) == 0


def test_restarts_have_no_penalty_unless_they_form_a_crash_loop() -> None:
    slow, fast = FlapDamping(), FlapDamping()

    slowly, quickly = [], []
    for number in range(6):
        slow.on_restart(number * RESTART_WINDOW_MS // 3)
        slowly.append(slow.steady_ms(number * RESTART_WINDOW_MS // 3))
        fast.on_restart(number * 500)
        quickly.append(fast.steady_ms(number * 500))

    assert slowly == [0, 0, 0, 0, 0, 0]
    assert quickly == [0, 0, 0, 1_000, 2_000, 4_000]


def test_the_penalty_of_a_crash_loop_expires() -> None:
    flaps = FlapDamping()
    for number in range(6):
        flaps.on_restart(number)

    assert flaps.steady_ms(RESTART_WINDOW_MS + 6) == 0
