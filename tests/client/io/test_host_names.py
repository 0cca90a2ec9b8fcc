"""A client follows DNS changes and reports unresolvable names."""

from collections.abc import Iterator
from contextlib import closing, contextmanager

import pytest
import zmq
from harness.cluster import wait_until
from support.dns import FakeDns
from support.scripted_node import ScriptedCluster, ScriptedNode

from zdynamo.client.engine.events import Connected, Disconnected, Event
from zdynamo.client.engine.outcomes import NoNodeReached, fail
from zdynamo.client.io.sockets import Sockets
from zdynamo.errors import Unreachable

UNKNOWN = "cannot resolve the host a.test (Name or service not known): check the name, or use an IP address"


class RecordedConnections:
    """A client's connections and their recorded events."""

    def __init__(self, sockets: Sockets) -> None:
        self.sockets = sockets
        self.events: list[Event] = []

    def sees(self, event: Event) -> bool:
        self.events += self.sockets.wait(10)
        return event in self.events


@contextmanager
def watched(server: FakeDns) -> Iterator[RecordedConnections]:
    with zmq.Context() as context, closing(Sockets(context, look_up=server)) as sockets:
        yield RecordedConnections(sockets)


def node(number: str, port: str = "*") -> ScriptedNode:
    return ScriptedNode(ScriptedCluster(), bind=f"tcp://{number}:{port}")


def test_a_node_is_connected_by_name_while_another_lookup_stalls() -> None:
    with node("127.0.0.2") as a, FakeDns({"a.test": ["127.0.0.2"]}) as server, watched(server) as client:
        server.stalled = {"b.test"}
        address = f"tcp://a.test:{a.address.rpartition(':')[2]}"
        client.sockets.connect("tcp://b.test:1")
        client.sockets.connect(address)

        wait_until(lambda: client.sees(Connected(address)))
        assert client.events == [Connected(address)]


@pytest.mark.slow
def test_a_connection_follows_a_dns_change() -> None:
    with FakeDns({"a.test": ["127.0.0.2"]}) as server, watched(server) as client:
        with node("127.0.0.2") as before:
            port = before.address.rpartition(":")[2]
            address = f"tcp://a.test:{port}"
            client.sockets.connect(address)
            wait_until(lambda: client.sees(Connected(address)))
        wait_until(lambda: client.sees(Disconnected(address)))
        client.events.clear()
        with node("127.0.0.3", port):
            server.table["a.test"] = ["127.0.0.3"]

            wait_until(lambda: client.sees(Connected(address)))


@pytest.mark.slow
def test_an_unresolvable_name_is_reported_and_used_once_it_resolves() -> None:
    with node("127.0.0.2") as a, FakeDns({}) as server, watched(server) as client:
        address = f"tcp://a.test:{a.address.rpartition(':')[2]}"
        client.sockets.connect(address)

        wait_until(lambda: client.sees(Disconnected(address, UNKNOWN)))
        server.table["a.test"] = ["127.0.0.2"]
        wait_until(lambda: client.sees(Connected(address)))


def test_a_dropped_node_is_not_connected_when_its_name_resolves() -> None:
    with FakeDns({"a.test": ["127.0.0.2"]}) as server, watched(server) as client:
        client.sockets.connect("tcp://a.test:1")
        client.sockets.disconnect("tcp://a.test:1")
        wait_until(lambda: client.sockets.wait(10) or server.lookups)

        assert not client.sockets._connections


def test_the_error_distinguishes_an_unresolvable_name_from_an_unreachable_node() -> None:
    with pytest.raises(Unreachable) as raised:
        fail(NoNodeReached(("tcp://a.test:7400",), UNKNOWN))

    assert str(raised.value) == f"no node could be reached at a.test:7400: {UNKNOWN}"
