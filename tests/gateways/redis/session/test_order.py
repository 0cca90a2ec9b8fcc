"""The rule that decides whether a connection's next command starts, waits, is joined or is refused."""

import pytest

from zdynamo.gateways.redis.session.order import JOINED_BYTES_MAX, JOINED_COST_MAX, Access, Verdict, decide

START, WAIT, REFUSE = (Verdict.START, 1), (Verdict.WAIT, 0), (Verdict.REFUSE, 1)


def access_of(word):
    """A capital is a write of that key, and another letter a read. Several letters are several keys."""
    name = word.rstrip("!?")
    return Access(name.lower().encode() if len(name) == 1 else b"", name.isupper(), len(name), runs_alone="!" in word)


def verdict_for(waiting, running=None, may_run=True):
    """A command ending with `!` runs alone, and one ending with `?` has a busy key."""
    accesses = list(map(access_of, waiting.split()))
    busy = [access for access, word in zip(accesses, waiting.split(), strict=True) if "?" in word]
    return decide(accesses, running, may_run=may_run, can_join=lambda access: access not in busy)


@pytest.mark.parametrize(
    ("running", "waiting", "expected"),
    [
        (None, "A", START),
        (None, "AB", START),
        (b"a", "A B C D", START),
        (b"a", "a", START),
        (b"a", "B", WAIT),
        (b"a", "b A", WAIT),
        (b"a", "ab", WAIT),
        (b"", "a", WAIT),
        (b"", "ab", WAIT),
        (None, "A B C", START),
        (None, "A B C D", (Verdict.JOIN, 4)),
        (None, "A B A B", (Verdict.JOIN, 4)),
        (None, "AB AB AB AB", (Verdict.JOIN, 4)),
        (None, "A A A A B B B B", START),
        (None, "A B C D e F", (Verdict.JOIN, 4)),
        (None, "A B c D E", START),
        (None, "a b", START),
        (None, "a b c D e", (Verdict.JOIN, 3)),
        (None, "A! B C D E", START),
        (None, "A B C D E! F", (Verdict.JOIN, 4)),
        (None, "A? B C D E", START),
        (None, "A B C D E? F", (Verdict.JOIN, 4)),
        (None, "a? b? c?", (Verdict.JOIN, 3)),
    ],
)
def test_the_verdict_for_the_first_waiting_command(running, waiting, expected):
    assert verdict_for(waiting, running) == expected


@pytest.mark.parametrize(
    ("running", "waiting", "expected"), [(None, "A B C D", REFUSE), (b"a", "A", REFUSE), (b"a", "B", WAIT)]
)
def test_a_command_that_may_not_run_is_refused_in_its_turn(running, waiting, expected):
    assert verdict_for(waiting, running, may_run=False) == expected


@pytest.mark.parametrize(
    ("cost", "size", "expected"),
    [
        (1, 0, (Verdict.JOIN, JOINED_COST_MAX)),
        (JOINED_COST_MAX // 4, 0, (Verdict.JOIN, 4)),
        (JOINED_COST_MAX + 1, 0, START),
        (1, JOINED_BYTES_MAX // 8, (Verdict.JOIN, 8)),
        (1, JOINED_BYTES_MAX + 1, START),
    ],
)
def test_a_group_is_bounded(cost, size, expected):
    waiting = [Access(b"", True, cost, size)] * 1_000

    assert decide(waiting, None, may_run=True, can_join=lambda access: True) == expected
