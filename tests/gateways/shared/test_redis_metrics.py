"""The counters that a Redis process shares with the HTTP process."""

import os

import pytest

from zdynamo.gateways.shared.redis_metrics import COMMANDS_MAX, Metrics, create_file


@pytest.fixture
def descriptor():
    descriptor = create_file()
    yield descriptor
    os.close(descriptor)


def counted(metrics: Metrics) -> dict:
    return {labels: count for labels, count in metrics.commands().items() if count}


def test_a_reader_sees_counts_that_were_added_after_it_opened_the_file(descriptor):
    reader, writer = Metrics(descriptor), Metrics(descriptor)

    writer.command(b"get", "ok")
    writer.command(b"get", "ok")
    writer.command(b"incr", "unknown")
    writer.connections += 3
    writer.conflicts += 2
    writer.refusals += 1

    assert counted(reader) == {("get", "ok"): 2, ("incr", "unknown"): 1}
    assert (reader.connections, reader.conflicts, reader.refusals) == (3, 2, 1)


def test_a_second_writer_continues_the_counts_of_the_first(descriptor):
    Metrics(descriptor).command(b"get", "ok")

    restarted = Metrics(descriptor)
    restarted.command(b"set", "ok")
    restarted.command(b"get", "ok")

    assert counted(restarted) == {("get", "ok"): 2, ("set", "ok"): 1}


def test_names_that_do_not_fit_are_counted_as_unsupported():
    metrics = Metrics()

    for number in range(COMMANDS_MAX + 9):
        metrics.command(b"c%d" % number, "ok")
    metrics.command(b"x" * 100, "ok")

    assert len(counted(metrics)) == COMMANDS_MAX
    assert counted(metrics)["unsupported", "ok"] == 11
