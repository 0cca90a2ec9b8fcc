"""Signal handling of processes."""

import signal
from collections.abc import Iterator

import pytest

from zdynamo.system.processes import end_as_interrupted, ending_signals


@pytest.fixture(autouse=True)
def restored() -> Iterator[None]:
    before = {number: signal.getsignal(number) for number in (signal.SIGTERM, signal.SIGHUP)}

    yield

    for number, handler in before.items():
        signal.signal(number, handler)


def test_sighup_stops_a_process_unless_it_was_ignored_at_start() -> None:
    signal.signal(signal.SIGHUP, signal.SIG_DFL)
    usual = ending_signals()
    signal.signal(signal.SIGHUP, signal.SIG_IGN)  # as nohup does

    assert usual - ending_signals() == {signal.SIGHUP}
    end_as_interrupted()
    signal.raise_signal(signal.SIGHUP)


def test_a_repeated_sighup_interrupts_only_once() -> None:
    signal.signal(signal.SIGHUP, signal.SIG_DFL)
    end_as_interrupted()

    with pytest.raises(KeyboardInterrupt):
        signal.raise_signal(signal.SIGHUP)

    signal.raise_signal(signal.SIGHUP)
    with pytest.raises(KeyboardInterrupt):  # A further SIGTERM still interrupts.
        signal.raise_signal(signal.SIGTERM)
