"""The process thread: frame sizes, turn sizes and shutdown notification."""

import threading
import time
from collections import Counter
from contextlib import closing, contextmanager
from itertools import count
from random import Random

import pytest
import zmq
from hypothesis import given, settings
from hypothesis import strategies as st
from support.clusters import WITHIN_S, leak_checked_context

from zdynamo.core.events import Effect, Event, FromClients, Now
from zdynamo.core.node import Node
from zdynamo.core.settings import NodeLimits
from zdynamo.protocol import codec
from zdynamo.protocol.client import ClientAnswer, Done, Found, Get, GetKeys, KeysListed, SiblingValue
from zdynamo.protocol.codec import FRAME_BYTES_MAX, cut
from zdynamo.server.clock import Clock, now
from zdynamo.server.log import Log
from zdynamo.server.net.sockets import external_socket
from zdynamo.server.storage.memory import MemoryStore
from zdynamo.server.storage.rocksdb import RocksStore
from zdynamo.server.threads import router
from zdynamo.server.threads.channels import CAPACITY, Channels, offer
from zdynamo.server.threads.process import END, STOP, Processor
from zdynamo.server.threads.turn_limit import REQUESTS_MAX, REQUESTS_MIN

ANSWERS = [
    lambda size: Found(bytes(16), b"", (SiblingValue("", bytes(size), 0), SiblingValue("", b"", 0))),
    lambda size: KeysListed(bytes(16), (bytes(size // 2), bytes(size // 2)), b"", more=False),
    lambda size: Done(bytes(16), bytes(size)),
]
SIZES = [0, 1_000, 300_000, FRAME_BYTES_MAX // 2, FRAME_BYTES_MAX, 3 * FRAME_BYTES_MAX]
answers = st.builds(lambda make, size: make(size), st.sampled_from(ANSWERS), st.sampled_from(SIZES))


@pytest.mark.slow
@settings(max_examples=50)
@given(st.lists(answers, min_size=1, max_size=8))
def test_messages_are_packed_into_frames_and_an_oversized_one_is_sent_alone(messages: list[ClientAnswer]) -> None:
    frames = list(cut(messages, codec.encode))

    sizes = [sum(len(codec.encode(message)) for message in together) for together, _ in frames]
    assert [message for together, _ in frames for message in together] == messages
    assert [codec.decode_answers(frame) for _, frame in frames] == [together for together, _ in frames]
    assert all(size <= FRAME_BYTES_MAX or len(together) == 1 for (together, _), size in zip(frames, sizes, strict=True))
    assert all(
        size + len(codec.encode(after[0])) > FRAME_BYTES_MAX
        for size, (after, _) in zip(sizes, frames[1:], strict=False)
    )


class RequestCountingNode(Node):
    """Counts the requests of each turn."""

    def __init__(self) -> None:
        super().__init__(store=MemoryStore(), limits=NodeLimits(), random=Random(1), now=now())
        self.requests_by_turn: Counter[Now] = Counter()
        self.waited_ms = 0

    def step(self, event: Event, now: Now) -> list[Effect]:
        if isinstance(event, FromClients):
            self.waited_ms = event.waited_ms
            self.requests_by_turn[now] += sum(len(requests) for _, requests in event.requests)
        return super().step(event, now)


def test_a_turn_handles_a_bounded_number_of_requests() -> None:
    """Otherwise a ping would wait for the whole backlog."""
    frames = 4
    with leak_checked_context() as context:
        channels, node, clients = Channels(context, "a"), RequestCountingNode(), external_socket(context, zmq.ROUTER)
        clients.bind("inproc://clients")
        sources = [channels.source(name) for name in ("drained", "outbox", "news")]
        process = Processor(node, channels, clients=clients, flush_interval_ms=1000, log=Log("a"))
        orders, client = channels.sink("commands"), external_socket(context, zmq.DEALER)
        client.connect("inproc://clients")
        for _ in range(frames):
            client.send(codec.encode([Get(bytes(16), "", 1000, "default", b"key")] * REQUESTS_MAX))
        thread = threading.Thread(target=process.run)
        thread.start()
        answered = 0
        while answered < frames * REQUESTS_MAX and client.poll(WITHIN_S * 1000):
            answered += len(codec.decode_answers(client.recv()))
        offer(orders, [END])
        thread.join(WITHIN_S)
        for socket in (*sources, client):
            socket.close(0)
        channels.close()

    assert answered == frames * REQUESTS_MAX
    assert max(node.requests_by_turn.values()) == REQUESTS_MAX


class SlowNode(RequestCountingNode, Clock):
    """A node that is also its thread's clock, which advances by `request_ms` for each request."""

    time_ms = 0
    request_ms = 0

    def step(self, event, now):
        if isinstance(event, FromClients):
            self.time_ms += self.request_ms * sum(len(requests) for _, requests in event.requests)
        return super().step(event, now)

    def now(self):
        return Now(self.time_ms, self.time_ms)

    def now_ms(self):
        return self.time_ms

    def now_ns(self):
        return self.time_ms * 10**6


@contextmanager
def slow_node():
    """Yield a `SlowNode`, its event loop, and a function that sends it frames of one get or one chunk each."""
    with leak_checked_context() as context:
        channels, node, clients = Channels(context, "a"), SlowNode(), external_socket(context, zmq.ROUTER)
        clients.bind("inproc://clients")
        sources = [channels.source(name) for name in ("drained", "outbox", "news")]
        process = Processor(node, channels, clients=clients, flush_interval_ms=1000, log=Log("a"), clock=node)
        node.slowlog.sample_due_ms = node.time_ms
        client = external_socket(context, zmq.DEALER)
        client.connect("inproc://clients")
        numbers = count()

        def send(frames, deadline_ms, keys=1):
            for _ in range(frames):
                header = next(numbers).to_bytes(16), "", deadline_ms, "default"
                client.send(codec.encode([Get(*header, b"key") if keys == 1 else GetKeys(*header, (b"key",) * keys)]))

        yield node, process, send
        offer(channels.sink("commands"), [END])
        process.run()
        for socket in (*sources, client):
            socket.close(0)
        channels.close()


@pytest.mark.parametrize(("request_ms", "expected"), [(0, [64, 128, 256]), (1, [64, 98, 98]), (5, [64, 64, 64])])
def test_a_turn_reads_as_much_of_a_backlog_as_takes_a_tenth_of_a_second(request_ms, expected):
    with slow_node() as (node, process, send):
        node.request_ms = request_ms
        send(450, deadline_ms=60_000)

        for _ in expected:
            node.time_ms += 1
            process.run_once()

        assert list(node.requests_by_turn.values()) == expected


def test_each_key_of_a_chunk_counts_towards_the_limit_of_a_turn():
    with slow_node() as (node, process, send):
        send(10, deadline_ms=60_000, keys=REQUESTS_MIN // 2)

        process.run_once()

        assert list(node.requests_by_turn.values()) == [2]


def test_a_request_that_arrives_during_a_backlog_can_be_read_in_the_next_turn():
    with slow_node() as (node, process, send):
        send(REQUESTS_MIN + 1, deadline_ms=60_000)
        process.run_once()
        send(1, deadline_ms=60_000)
        node.time_ms += 1

        process.run_once()

        assert list(node.requests_by_turn.values()) == [REQUESTS_MIN, 2]


@pytest.mark.parametrize(("paused_ms", "late"), [(2_400, 0), (2_600, 10)])
def test_after_a_pause_a_queued_request_is_refused_if_it_may_have_waited_for_half_of_its_deadline(paused_ms, late):
    with slow_node() as (node, process, send):
        send(REQUESTS_MIN + 10, deadline_ms=5_000)
        node.time_ms += paused_ms

        for _ in range(2):
            process.run_once()

        assert node.counters["requests.late"] == late


def test_a_request_is_read_after_a_turn_that_empties_the_queues_and_sends_nothing() -> None:
    """Checking the socket consumes its signal, so nothing else would wake the thread for this request."""
    get = Get(bytes(16), "", 1000, "default", b"key")
    with leak_checked_context() as context:
        channels, node, clients = Channels(context, "a"), RequestCountingNode(), external_socket(context, zmq.ROUTER)
        clients.bind("inproc://clients")
        sources = [channels.source(name) for name in ("drained", "outbox", "news")]
        process = Processor(node, channels, clients=clients, flush_interval_ms=1000, log=Log("a"))
        client = external_socket(context, zmq.DEALER)
        client.connect("inproc://clients")
        client.send(codec.encode([get] * REQUESTS_MAX))
        client.send(b"a malformed frame, which is queued and gets no response")
        process._run_turn()

        client.send(codec.encode([get]))
        process._run_turn()
        offer(channels.sink("commands"), [END])
        process.run()
        for socket in (*sources, client):
            socket.close(0)
        channels.close()

    assert node.requests_by_turn.total() == REQUESTS_MAX + 1


@pytest.mark.slow
def test_downstream_threads_are_notified_of_shutdown_even_if_their_channels_are_full(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("zdynamo.server.threads.process.LINGER_MS", 10_000)  # this machine may be slow
    with leak_checked_context() as context:
        channels = Channels(context, "a")
        sources = {name: channels.source(name) for name in ("drained", "outbox", "news")}
        node = Node(store=MemoryStore(), limits=NodeLimits(), random=Random(1), now=now())
        process = Processor(
            node, channels, clients=external_socket(context, zmq.ROUTER), flush_interval_ms=1000, log=Log("a"),
        )  # fmt: skip
        sinks = {"commands": channels.sink("commands"), "outbox": process._outbox, "news": process._to_router}
        for name in ("outbox", "news"):
            while offer(sinks[name], [b"queued"]):
                pass
        thread = threading.Thread(target=process.run)

        for order in (STOP, END):
            offer(sinks["commands"], [order])
        thread.start()
        received = {name: [] for name in ("outbox", "news")}  # type: ignore[var-annotated]
        for name, last in (("outbox", [b""]), ("news", [router.STOP])):
            while (not received[name] or received[name][-1] != last) and sources[name].poll(WITHIN_S * 1000):
                received[name].append(sources[name].recv_multipart())
        thread.join(WITHIN_S)
        channels.close()

    assert {name: len(messages) for name, messages in received.items()} == {
        "outbox": CAPACITY + 1,
        "news": CAPACITY + 1,
    }
    assert (received["outbox"][-1], received["news"][-1]) == ([b""], [router.STOP])


def test_a_pause_while_the_sockets_are_read_counts_as_waiting_time(monkeypatch):
    real_clock = time.clock_gettime_ns

    class BlockingLog(Log):
        def throttled(self, level, name, fields):
            monkeypatch.setattr(time, "clock_gettime_ns", lambda clock: real_clock(clock) + 60 * 10**9)

    with leak_checked_context() as context:
        channels, node, clients = Channels(context, "a"), RequestCountingNode(), external_socket(context, zmq.ROUTER)
        clients.bind("inproc://clients")
        sources = [channels.source(name) for name in ("drained", "outbox", "news")]
        process = Processor(node, channels, clients=clients, flush_interval_ms=1000, log=BlockingLog("a"))
        client = external_socket(context, zmq.DEALER)
        client.connect("inproc://clients")
        client.send(b"a malformed frame, which is logged")
        client.send(codec.encode([Get(bytes(16), "", 1000, "default", b"key")]))
        offer(channels.sink("commands"), [END])

        process.run()
        for socket in (*sources, client):
            socket.close(0)
        channels.close()

    assert node.waited_ms >= 60_000


def test_the_duration_of_a_request_includes_all_turns_that_it_was_queued_for(monkeypatch):
    real_clock = time.clock_gettime_ns
    with leak_checked_context() as context:
        channels, node, clients = Channels(context, "a"), RequestCountingNode(), external_socket(context, zmq.ROUTER)
        clients.bind("inproc://clients")
        sources = [channels.source(name) for name in ("drained", "outbox", "news")]
        process = Processor(node, channels, clients=clients, flush_interval_ms=1000, log=Log("a"))
        client = external_socket(context, zmq.DEALER)
        client.connect("inproc://clients")
        for key in (b"first", b"second", b"third"):
            client.send(codec.encode([Get(bytes(16), "", 60_000, "default", key)] * REQUESTS_MAX))

        for offset_ns in (0, 300 * 10**6, 600 * 10**6):
            monkeypatch.setattr(time, "clock_gettime_ns", lambda clock, ns=offset_ns: real_clock(clock) + ns)
            process.run_once()
        offer(channels.sink("commands"), [END])
        process.run()
        for socket in (*sources, client):
            socket.close(0)
        channels.close()

    last = node.request_statistics.slow_requests(1, 0)[0]
    assert (last.key, last.duration_ms >= 600) == (b"third", True)


def slow_durations_ms(node):
    return [each.duration_ms for each in node.request_statistics.slow_requests(128, node.time_ms)]


@pytest.mark.parametrize("paused_ms", [400, 1_500])
@pytest.mark.parametrize("is_serving", [False, True], ids=["between turns", "during a turn"])
def test_a_pause_counts_only_for_the_request_that_waited_through_it(paused_ms, is_serving):
    with slow_node() as (node, process, send):
        node.time_ms += paused_ms * (not is_serving)
        for step_ms in (paused_ms * is_serving, *[1] * 20):
            send(1, 60_000)
            node.request_ms = step_ms
            process.run_once()

    assert slow_durations_ms(node) == [paused_ms]


@pytest.mark.parametrize(("delay_ms", "expected"), [(10, [1_510]), (90, [])])
def test_a_pause_counts_for_a_request_that_is_delivered_promptly_after_it(delay_ms, expected):
    with slow_node() as (node, process, send):
        node.time_ms += 1_500
        process.run_once()
        node.time_ms += delay_ms
        send(1, 60_000)
        process.run_once()

    assert slow_durations_ms(node) == expected


def test_a_pause_counts_for_its_whole_backlog_but_not_for_requests_that_join_that_later():
    with slow_node() as (node, process, send):
        send(2 * REQUESTS_MAX, 60_000)
        node.time_ms += 1_500
        process.run_once()
        node.time_ms += 60
        send(3, 60_000, keys=2)
        for _ in range(2 * REQUESTS_MAX // REQUESTS_MIN):
            process.run_once()

    assert node.requests_by_turn.total() == 2 * REQUESTS_MAX + 3
    slow = node.request_statistics.slow_requests(128, node.time_ms)
    assert (len(slow), {(each.kind, each.duration_ms >= 1_500) for each in slow}) == (128, {("get", True)})


def test_a_turn_starts_its_fsync_whose_end_wakes_the_next_turn(tmp_path):
    """Without the wake-up, every durable write would still succeed, but only after the poll's timeout."""
    store = RocksStore(tmp_path / "store", durability="always", disk_free_min=0)
    with closing(store), leak_checked_context() as context:
        node = Node(store=store, limits=NodeLimits(), random=Random(1), now=now())
        channels, clients = Channels(context, "a"), external_socket(context, zmq.ROUTER)
        sources = [channels.source(name) for name in ("drained", "outbox", "news")]
        store.commit()
        process = Processor(node, channels, clients=clients, flush_interval_ms=1000, log=Log("a"))
        store.put(b"key", b"value")

        process._run_turn()
        woken_by = process._readiness.wait(int(WITHIN_S * 1000))
        offer(channels.sink("commands"), [END])
        process.run()
        for socket in sources:
            socket.close(0)
        channels.close()

    assert woken_by == {process._synced.fd}
