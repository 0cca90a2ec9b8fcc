"""A watch has one read in flight per key, and retries failed reads with a growing delay."""

from zdynamo.client.api.watching.reads import ReadQueue


def fail(queue, now_ms):
    """Fail the next read, and return the delay before its retry."""
    queue.on_failure(queue.start_next(now_ms), started_at_ms=now_ms, now_ms=now_ms)
    return queue.retry_at_ms - now_ms


def test_a_key_that_changes_during_its_read_is_read_once_more_afterwards():
    queue = ReadQueue()
    queue.add(b"k")
    queue.start_next(now_ms=0)

    queue.add(b"k")
    during = queue.start_next(now_ms=0)
    queue.on_success(b"k")
    afterwards = queue.start_next(now_ms=0)
    queue.on_success(b"k")

    assert (during, afterwards, len(queue)) == (None, b"k", 0)


def test_a_read_that_spans_a_gap_does_not_bring_the_watch_in_sync():
    queue = ReadQueue()
    queue.add(b"k", is_required=True)
    queue.start_next(now_ms=0)

    queue.repeat_in_flight()
    queue.on_success(b"k")
    queue.start_next(now_ms=0)

    assert (queue.has_required, queue.backlog) == (True, 1)

    queue.on_success(b"k")

    assert (queue.has_required, queue.backlog) == (False, 0)


def test_the_delay_of_retries_doubles_up_to_two_seconds_and_starts_over_after_a_success():
    queue = ReadQueue()
    queue.add(b"k")

    assert [fail(queue, now_ms) for now_ms in range(0, 14_000, 2_000)] == [100, 200, 400, 800, 1_600, 2_000, 2_000]
    assert (queue.failing_since_ms, queue.has_required, queue.backlog) == ({b"k": 0}, True, 0)
    assert queue.start_next(now_ms=13_999) is None

    queue.on_success(queue.start_next(now_ms=14_000))
    queue.add(b"k")

    assert queue.failing_since_ms == {}
    assert fail(queue, now_ms=14_000) == 100


def test_the_delay_keeps_growing_while_another_key_fails():
    queue = ReadQueue()
    queue.add(b"failing")
    queue.add(b"healthy")
    fail(queue, now_ms=0)

    queue.on_success(queue.start_next(now_ms=0))

    assert fail(queue, now_ms=100) == 200
