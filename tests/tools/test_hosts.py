"""Hosts in network namespaces."""

import os
import socket
import subprocess
import sys
import time
from pathlib import Path

import pytest
from harness.hosts import LOCAL, OWN_NAMESPACE, Hosts, Link
from support.hosts import needs_hosts

pytestmark = needs_hosts


def datagram_socket(hosts, name):
    with hosts.entered(LOCAL if name in hosts.clients else name):
        created = socket.socket(type=socket.SOCK_DGRAM)
    created.bind((hosts.ip(name), 0))
    created.settimeout(10)
    return created


def first_to_arrive(hosts, sources, target):
    """Send a datagram from each source in turn, and return the source of the first that arrives."""
    with datagram_socket(hosts, target) as receiver:
        for source in sources:
            with datagram_socket(hosts, source) as sender:
                sender.sendto(source.encode(), receiver.getsockname())
        return receiver.recv(100).decode()


def test_a_cut_drops_only_the_packets_of_its_direction_until_it_is_healed():
    with Hosts(["a", "b"], ["client"]) as hosts:
        hosts.impair({("a", "b"): Link(loss=1), ("client", "b"): Link(loss=1)})

        assert first_to_arrive(hosts, ["a", "client", LOCAL], "b") == LOCAL
        assert first_to_arrive(hosts, ["b"], "a") == "b"
        hosts.heal()
        assert first_to_arrive(hosts, ["a"], "b") == "a"


def test_a_delay_applies_to_clients_only_on_request():
    with Hosts(["a", "b"]) as hosts:
        hosts.impair(hosts.links_of("a", Link(delay_ms=60_000)))
        assert first_to_arrive(hosts, ["b", LOCAL], "a") == LOCAL

        hosts.impair(hosts.links_of("a", Link(delay_ms=200), clients=True))
        began = time.monotonic()
        assert first_to_arrive(hosts, [LOCAL], "a") == LOCAL
        assert time.monotonic() - began >= 0.2


def test_a_refusing_link_resets_connections():
    with Hosts(["a"]) as hosts, hosts.entered("a"), socket.create_server(("", 80)), hosts.entered(LOCAL):
        socket.create_connection((hosts.ip("a"), 80), 10).close()
        hosts.impair({(LOCAL, "a"): Link(refuses=True)})

        with pytest.raises(ConnectionRefusedError):
            socket.create_connection((hosts.ip("a"), 80), 10)


def test_the_caller_returns_to_its_own_unchanged_network():
    before = os.readlink(OWN_NAMESPACE), socket.if_nameindex()

    with Hosts(["a"]) as hosts:
        addresses = subprocess.check_output([*hosts.command("a"), "ip", "address"], text=True)

    assert hosts.ip("a") in addresses
    assert (os.readlink(OWN_NAMESPACE), socket.if_nameindex()) == before


def test_a_process_without_the_privilege_is_given_the_reason():
    program = [sys.executable, "-c", "from harness.hosts import why_unavailable; print(why_unavailable())"]

    reason = subprocess.check_output(
        ["setpriv", "--bounding-set=-sys_admin", *program], cwd=Path(__file__).parents[2] / "tools", text=True
    )

    assert reason == "network namespaces require root (Operation not permitted)\n"
