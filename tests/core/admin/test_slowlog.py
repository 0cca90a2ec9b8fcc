"""The slow log, driven as the process thread drives it."""

import pytest
from msgspec.structs import replace
from support.nodes import WALL_MS, LoneNode, get, put, request_id, responses, sent, view

from zdynamo.client.api.convergent import make_counter_add
from zdynamo.client.api.linearizable import make_compare_and_set, make_increment
from zdynamo.core.admin.request_metrics import SLOW_KEY_BYTES_MAX, SLOW_MS, SLOWEST_KEPT_MS
from zdynamo.core.admin.slowlog import SAMPLE_MS
from zdynamo.core.events import ViewChanged
from zdynamo.protocol.client import (
    SLOW_ENTRIES_MAX,
    Absent,
    Changes,
    KeysListed,
    ListKeys,
    PollChanges,
    ReadSlowLog,
    Refused,
    SlowEntry,
)
from zdynamo.protocol.peer import ReplicaStored, StoreReplica


class Driven(LoneNode):
    def wait(self, duration_ms, *, turn_ms=SAMPLE_MS, is_busy=False):
        """Let time pass in turns. A busy node works for the whole length of each."""
        for _ in range(duration_ms // turn_ms):
            self.monotonic_ms += turn_ms
            self.wall_ms += turn_ms
            self.store.syncs.now_ms = self.monotonic_ms
            self.node.slowlog.sample(self.monotonic_ms, busy_ms=turn_ms * is_busy)

    def pause(self, duration_ms):
        self.wait(duration_ms, turn_ms=duration_ms, is_busy=True)

    def fsync(self, duration_ms):
        self.store.syncs.now_ms = self.monotonic_ms
        self.store.syncs.on_started()
        self.wait(duration_ms)
        self.store.syncs.on_finished(duration_ms * 1000)

    def arrive(self, *requests):
        self.node.request_statistics.on_requests(requests, self.monotonic_ms * 1000)

    def respond(self, *answers):
        self.node.request_statistics.on_responses(answers, self.monotonic_ms * 1000)

    def begin_put(self, **fields):
        """Start a put, and return a function that delivers a peer's acknowledgement."""
        self.arrive(request := put(**fields))
        _, store = sent(self.submit(request), StoreReplica)[0]
        return lambda peer: self.respond(*responses(self.receive(peer, ReplicaStored(store.request))))

    def entries(self, limit=SLOW_ENTRIES_MAX, only=None):
        [log] = responses(self.submit(ReadSlowLog(request_id(0), "", limit, only)))
        return list(log.entries)

    def summary(self):
        return [(each.kind, each.duration_ms, *sorted(each.waited_for)) for each in self.entries()]


@pytest.fixture
def node():
    return Driven()


def test_a_put_names_only_the_replica_that_it_waited_for(node):
    acknowledge = node.begin_put(w=3)

    acknowledge("b")
    node.wait(400)
    acknowledge("c")

    assert node.entries() == [
        SlowEntry(WALL_MS, 400, "a", ("peer c",), "stall"),
        SlowEntry(WALL_MS, 400, "a", ("peer c",), "put", "done", "default", b"k"),
    ]


def test_a_late_replica_is_no_cause_once_the_client_has_its_response(node):
    acknowledge = node.begin_put()

    acknowledge("b")
    node.wait(400)

    assert node.entries() == []


def test_a_pause_is_not_blamed_on_the_peers_or_the_disk_that_were_awaited(node):
    acknowledge = node.begin_put()
    node.store.syncs.now_ms = node.monotonic_ms
    node.store.syncs.on_started()

    node.pause(400)
    node.wait(20)
    acknowledge("b")

    assert node.summary() == [("stall", 400, "node"), ("put", 420, "node")]


def test_a_saturated_node_does_not_blame_its_peers(node):
    acknowledge = node.begin_put()

    node.wait(240, turn_ms=80, is_busy=True)
    acknowledge("b")

    assert node.summary() == [("put", 240, "node")]


@pytest.mark.parametrize(("fsync_ms", "stalls"), [(60, []), (200, [("stall", 200, "disk")] * 2)])
def test_the_fsyncs_of_a_request_add_up(node, fsync_ms, stalls):
    node.arrive(get())

    node.fsync(fsync_ms)
    node.fsync(fsync_ms)
    node.respond(Absent(request_id(1), b""))

    assert node.summary() == [*stalls, ("get", 2 * fsync_ms, "disk")]


def test_an_earlier_wait_is_not_the_cause_of_a_later_request(node):
    node.fsync(800)
    acknowledge = node.begin_put()

    node.wait(200)
    acknowledge("b")

    assert node.summary()[-1] == ("put", 200, "peer b", "peer c")


def test_a_hung_fsync_is_reported_while_it_lasts(node):
    node.store.syncs.now_ms = node.monotonic_ms
    node.store.syncs.on_started()

    node.wait(2_000)

    assert node.summary() == [("stall", 2_000, "disk")]


def test_a_stall_outlasts_a_flood_of_slow_requests_and_of_other_stalls(node):
    node.pause(400)

    for number in range(SLOW_ENTRIES_MAX + 1):
        node.arrive(get(number, b"%d" % number))
        node.fsync(SLOW_MS)
        node.respond(Absent(request_id(number), b""))

    assert len(node.entries()) == 1 + 2 * SLOW_ENTRIES_MAX
    assert [(each.waited_for, each.key) for each in node.entries(limit=1)] == [
        (("node",), b""),
        (("disk",), b""),
        (("disk",), b"%d" % SLOW_ENTRIES_MAX),
    ]


def test_the_slowest_request_outlasts_any_number_of_faster_ones_for_an_hour(node):
    def serve(key, duration_ms):
        node.arrive(get(1, key))
        node.monotonic_ms += duration_ms
        node.respond(Absent(request_id(1), b""))

    serve(b"slowest", 900)
    for number in range(5 * SLOW_ENTRIES_MAX):
        serve(b"%d" % number, SLOW_MS)
    shown, kept = [each.key for each in node.entries(limit=3)], node.entries()
    node.monotonic_ms += SLOWEST_KEPT_MS

    assert shown == [b"slowest", b"%d" % (number - 1), b"%d" % number]
    assert (len(kept), kept[0].key) == (SLOW_ENTRIES_MAX, b"slowest")
    assert b"slowest" not in [each.key for each in node.entries(limit=3)]


@pytest.mark.parametrize(
    ("message", "method"),
    [
        (make_increment("k", "b", by=1), "increment"),
        (make_increment("k", "b", by=1, minimum=0), "increment"),
        (make_compare_and_set("k", ("", b""), "b", version=0), "compare_and_set"),
        (replace(make_compare_and_set("k", ("", b""), "b", version=0), is_lease=True), "lock"),
        (make_counter_add("k", "b", amount=1), "counter_add"),
        (ListKeys(request_id(1), "", 1_000, "b", 0), "keys"),
    ],
)
def test_an_entry_names_the_method_that_was_called(node, message, method):
    node.arrive(message)
    node.wait(SLOW_MS)

    node.respond(Refused(message.request, "no"))

    assert [each.kind for each in node.entries()] == [method]


def test_neither_a_fast_request_nor_a_watch_is_slow(node):
    node.arrive(PollChanges(request_id(2), "", "default", b"k", False, bytes(16), 0, 20_000))
    node.wait(1_000)
    node.arrive(get())
    node.wait(SLOW_MS - SAMPLE_MS)

    node.respond(Absent(request_id(1), b""), Changes(request_id(2), 1, (), False, 1, 0))

    assert node.entries() == []


def test_only_the_selected_buckets_reveal_their_names_and_truncated_keys(node):
    listing = ListKeys(request_id(2), "", 1_000, "carts", 0, b"ada/", with_values=True)
    node.arrive(get(1, b"secret", bucket="tokens"), listing, get(3, bytes(2**20), bucket="carts"))
    node.wait(SLOW_MS)

    node.respond(Absent(request_id(1), b""), KeysListed(request_id(2), (), b"", False), Refused(request_id(3), "long"))

    assert [(each.kind, each.outcome, each.bucket, each.key) for each in node.entries(only=("carts",))] == [
        ("get", "absent", "", b""),
        ("range", "listed", "carts", b"ada/"),
        ("get", "refused", "carts", bytes(SLOW_KEY_BYTES_MAX)),
    ]


def test_the_stalls_of_a_former_member_are_forgotten(node):
    node.begin_put()
    node.wait(SLOW_MS)

    node.step(ViewChanged(view(others="b", number=2)))

    assert node.summary() == [("stall", SLOW_MS, "peer b")]
