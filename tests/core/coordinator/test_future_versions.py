"""Under last-write-wins, a write replaces a version that its read has missed and a wrong clock has dated ahead."""

import pytest
from msgspec.structs import replace
from support.nodes import (
    PARTITIONS,
    WALL_MS,
    confirmed_node,
    delete,
    get,
    layout_owned_by,
    put,
    responses,
    touch,
    view,
)

from zdynamo.core.events import Send
from zdynamo.protocol.client import KEEP_TTL, Absent
from zdynamo.protocol.cluster import Bucket
from zdynamo.protocol.levels import NEWEST, OLDEST

HOUR_MS = 3_600_000
OTHER_CLIENT = 1 << 64
BUCKETS = (Bucket("lww", conflict="lww"),)


def owners(level=NEWEST):
    """Return three owners, of which the last has a clock that is half an hour ahead."""
    views = [
        view(order[0], order[1:], layout=layout_owned_by(*[order] * PARTITIONS)) for order in ("abc", "bca", "cab")
    ]
    # Each is its own first owner, and forwards nothing.
    a, b, c = (confirmed_node(replace(each, level=level), buckets=BUCKETS) for each in views)
    c.wall_ms += HOUR_MS // 2
    c.monotonic_ms += HOUR_MS // 2  # The node would ignore a step of its wall clock alone.
    return a, b, c


def message_to(replica, effects):
    (message,) = [each.message for each in effects if type(each) is Send and each.to == replica.view.me.id]
    return message


def exchange(coordinator, effects, replica):
    """Deliver the coordinator's message to one replica, and return the effects of its response."""
    (response,) = replica.receive(coordinator.view.me.id, message_to(replica, effects))
    return coordinator.receive(replica.view.me.id, response.message)


def finish(coordinator, effects, replica):
    """Return the response to a request whose coordinator reaches only one replica."""
    while not responses(effects):
        effects = exchange(coordinator, effects, replica)
    return responses(effects)[0]


def call(coordinator, request, replica):
    return finish(coordinator, coordinator.submit(request), replica)


@pytest.mark.parametrize("has_value", [True, False], ids=["value", "tombstone"])
def test_a_delete_returns_whether_it_has_removed_a_future_value(has_value):
    a, b, c = owners()
    after_read = exchange(a, a.submit(delete(1, bucket="lww")), b)
    write = put if has_value else delete
    call(c, write(OTHER_CLIENT, bucket="lww"), b)

    done = finish(a, after_read, b)

    assert type(call(a, get(2, bucket="lww"), b)) is Absent
    assert done.changed == has_value


@pytest.mark.parametrize("level", [OLDEST, NEWEST])
def test_a_put_that_adopts_an_extended_ttl_replaces_a_future_value(level):
    a, b, c = owners(level)
    call(a, put(1, bucket="lww", value=b"first", ttl_ms=HOUR_MS), b)
    b.submit(touch(2, bucket="lww", ttl_ms=3 * HOUR_MS, r=1, w=1))
    exchange(c, c.submit(put(OTHER_CLIENT, bucket="lww", value=b"future", w=1)), b)

    call(a, put(3, bucket="lww", value=b"last", ttl_ms=KEEP_TTL, r=1), b)

    found = call(a, get(4, bucket="lww"), b)
    assert [(each.value, each.expires_ms) for each in found.siblings] == [(b"last", WALL_MS + 3 * HOUR_MS)]


def test_a_delete_returns_false_if_a_future_value_has_replaced_its_tombstone():
    a, b, c = owners()
    after_read = exchange(a, a.submit(delete(1, bucket="lww")), b)
    c.receive("a", message_to(c, after_read))  # Its acknowledgement is delayed.
    call(c, put(OTHER_CLIENT, bucket="lww", value=b"future"), b)

    done = finish(a, after_read, b)

    assert [each.value for each in call(a, get(2, bucket="lww"), b).siblings] == [b"future"]
    assert not done.changed


def test_only_one_of_two_deletes_on_a_coordinator_removes_a_future_value():
    a, b, c = owners()
    after_reads = [exchange(a, a.submit(delete(client * OTHER_CLIENT, bucket="lww")), b) for client in (2, 3)]
    call(c, put(OTHER_CLIENT, bucket="lww"), b)

    results = [finish(a, after_read, b).changed for after_read in after_reads]

    assert sorted(results) == [False, True]
