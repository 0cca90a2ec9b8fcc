"""Connections beyond the limit of descriptors are cut off at once, and the others are not noticed."""

import socket
from collections.abc import Iterator
from contextlib import contextmanager

import zmq
from support.clusters import leak_checked_context
from support.secured import config

from zdynamo.core.membership.member_table import MEMBERS_MAX
from zdynamo.devtools.local_cluster import free_ports
from zdynamo.server.log import Log
from zdynamo.server.net.connection_limit import ConnectionLimit
from zdynamo.server.server import Server
from zdynamo.server.threads.channels import Socket

WITHIN_MS = 5_000


class Said(Log):
    """What would be logged."""

    def __init__(self) -> None:
        super().__init__("a")
        self.names: list[str] = []

    def note(self, level: str, name: str, fields: dict[str, object]) -> None:
        self.names.append(name)


@contextmanager
def limited(most: int, log: Log) -> Iterator[tuple[Socket, ConnectionLimit, int]]:
    """A ROUTER, its limit, and its port."""
    with leak_checked_context() as context:
        router = context.socket(zmq.ROUTER)
        port = router.bind_to_random_port("tcp://127.0.0.1")
        limit = ConnectionLimit(router, most, log)
        yield router, limit, port
        limit.close()
        router.close(0)


def test_who_connects_when_too_few_descriptors_are_left_is_cut_off_and_the_log_says_so() -> None:
    log = Said()
    with limited(0, log) as (_, limit, port), socket.create_connection(("127.0.0.1", port), WITHIN_MS) as client:
        assert limit.monitor.poll(WITHIN_MS)

        limit.look()

        while client.recv(100):  # the greeting of ZeroMQ, and then the end
            pass
    assert log.names == ["connections.refused"]


def test_who_connects_when_there_are_enough_is_served() -> None:
    log = Said()
    with limited(2**20, log) as (router, limit, port), leak_checked_context() as context:
        client = context.socket(zmq.DEALER)
        client.connect(f"tcp://127.0.0.1:{port}")
        assert limit.monitor.poll(WITHIN_MS)

        limit.look()

        client.send(b"question")
        assert router.poll(WITHIN_MS)
        client.close(0)
    assert log.names == []


def test_a_node_may_have_a_socket_with_its_monitor_for_each_of_the_most_members_there_can_be() -> None:
    server = Server(config(free_ports(1)))
    server.start()

    sockets = server.context.get(zmq.MAX_SOCKETS)

    server.stop()
    assert isinstance(sockets, int) and sockets > 3 * MEMBERS_MAX
