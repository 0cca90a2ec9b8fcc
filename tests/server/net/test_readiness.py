"""Socket readiness reports every message, regardless of how the socket was last read."""

from collections.abc import Iterator

import pytest
import zmq

from zdynamo.server.threads.channels import Channels, Context, Readiness, Socket


@pytest.fixture
def channels() -> Iterator[Channels]:
    context: Context = zmq.Context()
    channels = Channels(context, "node")
    yield channels
    channels.close()
    context.destroy(linger=0)


def pair(channels: Channels, name: str = "a") -> tuple[Socket, Socket]:
    return channels.sink(name), channels.source(name)


def test_an_idle_socket_is_not_ready(channels: Channels) -> None:
    _, source = pair(channels)
    readiness = Readiness(source)

    assert readiness.wait(0) == {source}  # it may have been signalled before
    assert list(readiness.take(source, 9)) == []
    assert readiness.wait(0) == set()


def test_a_message_received_before_registration_makes_a_socket_ready(channels: Channels) -> None:
    sink, source = pair(channels)
    sink.send(b"1")

    readiness = Readiness(source)

    assert source in readiness.wait(None)
    assert list(readiness.take(source, 9)) == [[b"1"]]


@pytest.mark.parametrize("at_most", [1, 2, 5])
def test_a_socket_with_unread_messages_stays_ready(channels: Channels, at_most: int) -> None:
    sink, source = pair(channels)
    readiness = Readiness(source)
    list(readiness.take(source, 1))
    for number in range(5):
        sink.send(b"%d" % number)

    taken = []
    while len(taken) < 5:
        assert source in readiness.wait(None)
        taken += [parts[0] for parts in readiness.take(source, at_most)]

    assert taken == [b"0", b"1", b"2", b"3", b"4"]


def test_a_partially_drained_socket_is_reported_again(channels: Channels) -> None:
    sink, source = pair(channels)
    readiness = Readiness(source)
    sink.send(b"1")
    sink.send(b"2")

    readiness.wait(None)
    assert next(readiness.take(source, 9)) == [b"1"]

    assert source in readiness.wait(None)
    assert list(readiness.take(source, 9)) == [[b"2"]]


def test_sending_on_a_socket_does_not_hide_incoming_messages(channels: Channels) -> None:
    router, dealer = channels.context.socket(zmq.ROUTER), channels.context.socket(zmq.DEALER)
    router.bind("inproc://talks")
    dealer.connect("inproc://talks")
    dealer.send(b"hello")
    readiness = Readiness(router)
    readiness.wait(None)
    [[name, _]] = list(readiness.take(router, 9))

    for _ in range(100):
        dealer.send(b"more")
        router.send_multipart([name, b"answer"])  # A send sometimes consumes the edge-triggered signal.
        assert router in readiness.wait(5_000, sent_on=router)
        assert [parts[1] for parts in readiness.take(router, 9)] == [b"more"]
    router.close(0)
    dealer.close(0)


def test_an_unregistered_socket_can_be_closed(channels: Channels) -> None:
    (_, one), (sink, other) = pair(channels, "one"), pair(channels, "other")
    readiness = Readiness(one, other)

    readiness.unwatch(one)
    one.close(0)
    sink.send(b"1")

    assert readiness.wait(None) == {other}
