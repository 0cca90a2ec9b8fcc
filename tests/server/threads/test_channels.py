"""Queueing, dropping and replacement of messages in channels between threads."""

import socket
from pathlib import Path
from typing import Any

import pytest
import zmq
from support.clusters import WITHIN_S, eventually, leak_checked_context

from zdynamo.errors import ConfigError
from zdynamo.server.net.sockets import bind, connect, disconnect, external_socket
from zdynamo.server.threads.channels import CAPACITY, Channels, Socket, offer, waiting


def pipe(context: zmq.Context[Any], name: str, node: str = "a") -> tuple[Socket, Socket]:
    channels = Channels(context, node)
    return channels.sink(name), channels.source(name)


def test_a_slot_keeps_only_the_newest_message() -> None:
    with leak_checked_context() as context:
        sink, source = pipe(context, "views")
        offered = [offer(sink, [b"%d" % number]) for number in range(1000)]

        received = list(waiting(source, 10))
        sink.close()
        source.close()

    assert all(offered)
    assert received == [[b"999"]]


def test_a_slot_without_a_reader_reports_failure_instead_of_blocking() -> None:
    with leak_checked_context() as context:
        sink, source = pipe(context, "views")
        source.close(0)

        eventually(lambda: not offer(sink, [b"x"]))
        sink.close()


def test_offer_reports_a_full_pipe_and_keeps_accepted_messages_in_order() -> None:
    with leak_checked_context() as context:
        sink, source = pipe(context, "news")
        taken = 0
        while offer(sink, [b"%d" % taken, b"x"]):
            taken += 1
        received = list(waiting(source, 2 * CAPACITY))
        sink.close()
        source.close()

    assert taken == CAPACITY
    assert received == [[b"%d" % number, b"x"] for number in range(taken)]


def test_a_full_pipe_accepts_messages_after_being_read() -> None:
    with leak_checked_context() as context:
        sink, source = pipe(context, "news")
        while offer(sink, [b"x"]):
            pass
        list(waiting(source, CAPACITY))

        taken = offer(sink, [b"y"])
        sink.close()
        source.close()

    assert taken


def test_a_read_returns_at_most_the_limit() -> None:
    with leak_checked_context() as context:
        sink, source = pipe(context, "news")
        for number in range(5):
            offer(sink, [b"%d" % number])

        first, rest = list(waiting(source, 3)), list(waiting(source, 3))
        sink.close()
        source.close()

    assert (len(first), len(rest)) == (3, 2)


def test_a_source_receives_from_all_its_sinks() -> None:
    with leak_checked_context() as context:
        channels = Channels(context, "a")
        source = channels.source("ends")
        sinks = [channels.sink("ends") for _ in range(3)]
        for number, sink in enumerate(sinks):
            offer(sink, [b"%d" % number])
            sink.close(100)

        received = sorted(part for parts in waiting(source, 10) for part in parts)
        source.close()

    assert received == [b"0", b"1", b"2"]


def test_channels_with_the_same_name_are_separate_per_node() -> None:
    with leak_checked_context() as context:
        ends = [*pipe(context, "inbox", "a"), *pipe(context, "inbox", "b")]
        offer(ends[0], [b"for a"])

        received = [list(waiting(ends[1], 1)), list(waiting(ends[3], 1))]
        for end in ends:
            end.close()

    assert received == [[[b"for a"]], []]


def test_an_address_in_use_is_named_with_its_option() -> None:
    with leak_checked_context() as context:
        first, second = context.socket(zmq.ROUTER), context.socket(zmq.ROUTER)
        first.bind("tcp://127.0.0.1:*")
        port = first.last_endpoint.decode().rpartition(":")[2]

        with pytest.raises(ConfigError, match=rf"^node.port: 127.0.0.1:{port} is in use"):
            bind(second, "node.port", f"127.0.0.1:{port}")
        first.close()
        second.close()


@pytest.mark.parametrize(
    ("address", "host", "reached_at"),
    [
        ("localhost:7400", "", ["127.0.0.1"]),
        ("[::1]:7400", "", ["[::1]"]),
        ("a.test:7400", "[::1]", ["[::1]"]),
        ("a.test:7400", "::", ["127.0.0.1", "[::1]"]),
        ("a.test:7400", "*", ["127.0.0.1", "[::1]"]),
    ],
)
def test_a_node_listens_on_its_host_or_bind_address_in_ipv4_and_ipv6(
    address: str, host: str, reached_at: list[str]
) -> None:
    with leak_checked_context() as context, socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
        free.close()
        router, dealer = external_socket(context, zmq.ROUTER), external_socket(context, zmq.DEALER)
        bind(router, "node.port", address.replace("7400", str(port)), host)

        for number in reached_at:
            assert connect(dealer, f"tcp://{number}:{port}")
            dealer.send(b"x")
            assert router.poll(int(WITHIN_S * 1000))
            router.recv_multipart()
            disconnect(dealer, f"tcp://{number}:{port}")
        router.close(0)
        dealer.close(0)


@pytest.mark.parametrize(
    ("host", "message"),
    [
        ("no.such.host.invalid", "node.bind: the host no.such.host.invalid cannot be resolved"),
        ("192.0.2.1", "node.port: 127.0.0.1:7999 cannot be bound"),
    ],
)
def test_a_non_local_address_is_named_with_its_option(host: str, message: str) -> None:
    with leak_checked_context() as context:
        socket = context.socket(zmq.ROUTER)

        with pytest.raises(ConfigError) as raised:
            bind(socket, "node.port", "127.0.0.1:7999", host)
        socket.close()

    assert str(raised.value).startswith(message)
    assert "\n" not in str(raised.value)


def test_an_ipc_address_in_a_missing_directory_is_named_with_its_option(tmp_path: Path) -> None:
    with leak_checked_context() as context:
        socket = context.socket(zmq.ROUTER)

        with pytest.raises(ConfigError, match=r"^node.port: "):
            bind(socket, "node.port", f"ipc://{tmp_path}/not/there")
        socket.close()
