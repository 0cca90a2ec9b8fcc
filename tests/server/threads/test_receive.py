"""The receive thread forwards messages to its channel, and stops on request."""

import itertools
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest
import zmq
from support.clusters import leak_checked_context

from zdynamo.server.threads import receive as pumps
from zdynamo.server.threads.channels import Channels, Socket

WITHIN_MS = 30_000

_numbers = itertools.count()


class PumpHarness:
    """An external ROUTER socket whose messages are forwarded to a channel."""

    def __init__(self, context: zmq.Context[Any]) -> None:
        number = next(_numbers)
        channels = Channels(context, f"pumped-{number}")
        self.address = f"inproc://border-{number}"
        border = context.socket(zmq.ROUTER)
        border.bind(self.address)
        near, self.far = channels.sink("far"), channels.source("far")
        self.control, stopped = channels.control("control")
        self.thread = threading.Thread(target=pumps.pump, args=(border, near, stopped))
        self.thread.start()

    def stop(self) -> None:
        pumps.stop(self.control)
        self.thread.join(WITHIN_MS / 1000)

    def close(self) -> None:
        self.control.close(0)
        self.far.close(0)


@contextmanager
def pumped(context: zmq.Context[Any]) -> Iterator[PumpHarness]:
    each = PumpHarness(context)
    try:
        yield each
    finally:
        each.stop()
        each.close()


@contextmanager
def dealer(context: zmq.Context[Any], address: str, name: bytes) -> Iterator[Socket]:
    dealer = context.socket(zmq.DEALER)
    dealer.linger = 0
    dealer.rcvtimeo = WITHIN_MS
    dealer.routing_id = name
    dealer.connect(address)
    try:
        yield dealer
    finally:
        dealer.close(0)


def test_a_pump_keeps_the_order_of_each_sender() -> None:
    with (
        leak_checked_context() as context,
        pumped(context) as pump,
        dealer(context, pump.address, b"me") as me,
    ):
        pump.far.rcvtimeo = WITHIN_MS
        for number in range(1000):
            me.send(b"%d" % number)
        received = [pump.far.recv_multipart() for _ in range(1000)]

    assert received == [[b"me", b"%d" % number] for number in range(1000)]


@pytest.mark.slow
def test_an_idle_pump_stops_on_request() -> None:
    with leak_checked_context() as context:
        for _ in range(200):
            with pumped(context) as pump, dealer(context, pump.address, b"me") as me:
                me.send(b"x")
                pump.far.poll(WITHIN_MS)
                me.poll(3)  # Let the pump become idle.

                pump.stop()

                assert not pump.thread.is_alive()


def test_a_pump_stops_under_load() -> None:
    with leak_checked_context() as context:
        for _ in range(20):
            with pumped(context) as pump, dealer(context, pump.address, b"me") as me:
                for _ in range(100):
                    me.send(b"x")
                pump.stop()

                assert not pump.thread.is_alive()


def test_stopping_an_exited_pump_does_not_block() -> None:
    with leak_checked_context() as context, pumped(context) as pump:
        pump.stop()

        assert not pump.thread.is_alive()
