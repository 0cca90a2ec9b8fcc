"""Listings with values complete on a client's slow link, and need few gets on a fast one."""

from itertools import islice, takewhile

import pytest

from zdynamo.protocol.client import Get
from zdynamo.protocol.codec import encode

pytestmark = [pytest.mark.slow, pytest.mark.zdynamo(partitions=256)]


def limit_bandwidth(db, bytes_per_ms):
    """Deliver the responses of all nodes to this client one after the other."""
    driver, simulation, free_at_ms = db._virtual_driver, db._simulation, 0
    deliver = driver._answered

    def transmit(name, broken, response):
        nonlocal free_at_ms
        free_at_ms = max(free_at_ms, simulation.time_ms) + len(encode(response)) / bytes_per_ms
        simulation.at(int(free_at_ms), deliver, name, broken, response)

    driver._answered = transmit


def filled(simulation, count, value_bytes):
    values = {b"k%d" % number: bytes(value_bytes) for number in range(count)}
    db = simulation.client()
    db.put_many(values)
    simulation.run(1_000)
    return db, values


def read_items(db):
    return {key: found.value for key, found in db.items()}


def start_watch(db):
    with db.watch(prefix="k") as events:
        return {event.key: event.value for event in takewhile(lambda event: event.type == "put", events)}


@pytest.mark.parametrize("read", [read_items, start_watch])
@pytest.mark.parametrize(("count", "value_bytes", "bytes_per_ms"), [(500, 2_500, 100), (1_000, 400, 50)])
def test_a_slow_link_carries_all_values_in_less_than_twice_their_transfer_time(
    zdynamo_simulation, read, count, value_bytes, bytes_per_ms
):
    db, values = filled(zdynamo_simulation, count, value_bytes)
    limit_bandwidth(db, bytes_per_ms)
    started_at_ms = zdynamo_simulation.time_ms

    assert read(db) == values
    assert zdynamo_simulation.time_ms - started_at_ms < 2 * count * value_bytes / bytes_per_ms


@pytest.mark.parametrize(("value_bytes", "bytes_per_ms"), [(2_500, 100), (1_000, 40)])
def test_a_watch_stays_in_sync_while_a_slow_link_carries_a_burst(zdynamo_simulation, value_bytes, bytes_per_ms):
    writer, values = filled(zdynamo_simulation, 600, 1)
    db = zdynamo_simulation.client()
    with db.watch(prefix="k") as events:
        assert len(list(takewhile(lambda event: event.type == "put", events))) == len(values)
        limit_bandwidth(db, bytes_per_ms)
        writer.put_many(dict.fromkeys(values, bytes(value_bytes)))

        assert {(event.type, event.key) for event in islice(events, len(values))} == {("put", key) for key in values}


@pytest.mark.parametrize("read", [read_items, start_watch])
def test_a_fast_link_carries_most_values_in_pages(zdynamo_simulation, read):
    db, values = filled(zdynamo_simulation, 1_000, 100)
    sent = []
    db._virtual_driver.on_send = lambda _host, _node, request: sent.append(type(request))

    assert read(db) == values
    assert sent.count(Get) < len(values) / 3
