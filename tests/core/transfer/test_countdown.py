"""The estimate of the remaining time."""

from zdynamo.core.transfer.countdown import SAMPLES, Countdown


def countdown_after(*samples):
    countdown = Countdown("ms")
    for now_ms, remaining in samples:
        countdown.update(remaining, now_ms)
    return countdown


def test_there_is_no_estimate_before_the_first_partition_or_after_the_last():
    assert countdown_after((0, 9), (500, 9)).statistics(600) == {}
    assert countdown_after((0, 9), (500, 0)).statistics(600) == {}


def test_the_estimate_grows_while_no_partition_completes():
    countdown = countdown_after((0, 10), (1_000, 8))

    assert [countdown.statistics(now_ms) for now_ms in (1_000, 5_000)] == [{"ms": 4_000}, {"ms": 20_000}]


def test_an_old_pause_is_forgotten():
    countdown = countdown_after((0, 100), *((60_000 + 10 * done, 99 - done) for done in range(SAMPLES)))

    assert countdown.statistics(60_000 + 10 * (SAMPLES - 1)) == {"ms": 10 * (100 - SAMPLES)}


def test_new_work_begins_a_new_estimate():
    assert countdown_after((0, 2), (10, 0), (9_000, 3), (9_100, 2)).statistics(9_100) == {"ms": 200}
