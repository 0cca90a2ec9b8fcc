"""Timers track the earliest deadline, and fire once each time they are set."""

from random import Random

from zdynamo.core.timers import NEVER, Timers


def test_the_next_due_time_is_that_of_the_earliest_timer() -> None:
    random, timers = Random(1), Timers()
    all_of_them = [timers.add() for _ in range(5)]
    dues: list[int] = [NEVER] * 5

    for _ in range(1_000):
        place, due_ms = random.randrange(5), random.choice((NEVER, random.randrange(100)))
        if random.random() < 0.5:
            all_of_them[place].set(due_ms)
            dues[place] = due_ms
        else:
            all_of_them[place].by(due_ms)
            dues[place] = min(dues[place], due_ms)
        assert timers.next_due_ms == min(dues)


def test_a_timer_fires_once_when_due() -> None:
    timers = Timers()
    early, late = timers.add(), timers.add()
    early.set(100)
    late.set(200)

    assert [timers.due(now_ms) for now_ms in (99, 100, 150, 250, 999)] == [[], [early], [], [late], []]
    assert timers.next_due_ms == NEVER
