"""A socket that has connected to itself releases the port of the stopped node that it was trying to reach."""

import socket
from contextlib import closing, contextmanager
from pathlib import Path

import pytest
import zmq
from harness.hosts import LOCAL, Hosts
from support.clusters import eventually, leak_checked_context
from support.hosts import needs_hosts

from zdynamo.client.io.sockets import Sockets
from zdynamo.common.system.resolver import NameResolver
from zdynamo.server.log import Log
from zdynamo.server.net.seeds import Seeds
from zdynamo.server.threads import send
from zdynamo.server.threads.channels import Channels

PORT = 7400
ADDRESS = f"127.0.0.1:{PORT}"


@contextmanager
def client(context):
    with closing(Sockets(context)) as sockets:
        sockets.connect(f"tcp://{ADDRESS}")
        yield lambda: sockets.wait(10)


@contextmanager
def peer(context):
    channels = Channels(context, "a")
    outbox, failures = channels.sink("outbox"), channels.source("failures")
    sender = send.Sender(channels, process_id=b"a", resolver=NameResolver())
    outbox.send(send.pack([send.PEERS, send.encode_peers([send.PeerAddress("b", 1, ADDRESS)])]))

    def turn():
        outbox.send(send.pack([send.FRAMES]))
        sender.turn()

    with outbox, failures:
        try:
            yield turn
        finally:
            outbox.send(b"")
            sender.run()


@contextmanager
def seed(context):
    poller = zmq.Poller()
    with closing(Seeds(context, NameResolver(), poller, Log("a"), bytes(16))) as seeds:
        seeds.ask(ADDRESS, "")
        yield lambda: [list(seeds.answers(ready)) for ready, _ in poller.poll(10)]


def count_connections():
    """Return how many attempts to connect have succeeded on this host."""
    lines = Path("/proc/thread-self/net/snmp").read_text().splitlines()
    counters = dict(zip(*(line.split() for line in lines if line.startswith("Tcp:")), strict=True))
    return int(counters["ActiveOpens"]) - int(counters["AttemptFails"])


def can_listen():
    try:
        socket.create_server(("127.0.0.1", PORT)).close()
    except OSError:
        return False
    return True


@needs_hosts
@pytest.mark.slow
@pytest.mark.parametrize("connect", [client, peer, seed])
def test_a_socket_that_has_connected_to_itself_releases_the_port(connect):
    with Hosts([]) as hosts:
        hosts.configure(LOCAL, "ip_local_port_range", f"{PORT} {PORT}")
        with leak_checked_context() as context, connect(context) as turn:
            eventually(lambda: (turn(), count_connections())[1])  # Nothing listens, so it has reached itself.
            hosts.configure(LOCAL, "ip_local_port_range", "40000 50000")

            eventually(lambda: (turn(), can_listen())[1])
