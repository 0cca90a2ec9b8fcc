"""The effect of each link impairment on relayed traffic."""

import os
import socket
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack
from subprocess import PIPE, Popen

import pytest
from fault_tests.relay.links import SOURCE_VARIABLE, ImpairedLink, Impairment
from fault_tests.relay.process import LoopbackNetwork, RelayProcess
from harness.cluster import wait_until

TIMEOUT_S = 5.0
SILENCE_S = 0.3  # The wait before concluding that no data arrives.


class Wires:
    """A relay in front of a listening socket that acts as node b."""

    def __init__(self, stack: ExitStack, has_gateways: bool = False) -> None:
        self.network = LoopbackNetwork(["a", "b"], 1, has_gateways=has_gateways)
        setup = self.network.setup(seed=1)
        self.port = next(port for port in setup.ports if port.node == "b")
        self.stack = stack
        self.listener = self.listening()
        self.relay = RelayProcess(setup)
        stack.callback(self.relay.close)

    def listening(self) -> socket.socket:
        host, port = self.port.target.split(":")
        return self.stack.enter_context(socket.create_server((host, int(port))))

    def connected(self, source: str = "a") -> tuple[socket.socket, socket.socket]:
        """Return both ends of a connection from `source` to b."""
        near = self.connect(source)
        far = self.stack.enter_context(self.listener.accept()[0])
        far.settimeout(TIMEOUT_S)
        return near, far

    def connect(self, source: str = "a") -> socket.socket:
        host, port = self.port.address.split(":")
        own = self.network.node(source) if source in self.network.nodes else self.network.client(source)
        near = socket.create_connection((host, int(port)), TIMEOUT_S, source_address=(own, 0))
        return self.stack.enter_context(near)


@pytest.fixture
def wires() -> Iterator[Wires]:
    with ExitStack() as stack:
        yield Wires(stack)


def arrives(far: socket.socket, within_s: float = TIMEOUT_S) -> bytes:
    """Return the data received in time, or empty bytes."""
    far.settimeout(within_s)
    try:
        return far.recv(1000)
    except TimeoutError:
        return b""


def test_large_transfers_are_relayed_unchanged_in_both_directions(wires: Wires) -> None:
    near, far = wires.connected()
    sent = bytes(range(256)) * 20_000

    for one, other in ((near, far), (far, near)):
        sender = threading.Thread(target=one.sendall, args=(sent,))
        sender.start()
        with other.dup() as reading, reading.makefile("rb") as file:
            received = file.read(len(sent))
        sender.join()
        assert received == sent


def test_silent_cut_delays_all_data_until_it_heals(wires: Wires) -> None:
    near, far = wires.connected()
    wires.relay.impair(
        [ImpairedLink("a", "b", Impairment(cut="silent")), ImpairedLink("b", "a", Impairment(cut="silent"))]
    )
    near.sendall(b"waits")
    held = wires.connect()
    held.sendall(b"waits as well")
    nothing = arrives(far, SILENCE_S)

    wires.relay.impair([])

    assert nothing == b""
    assert arrives(far) == b"waits"
    with wires.listener.accept()[0] as other:
        assert arrives(other) == b"waits as well"


def test_one_way_cut_leaves_the_reverse_direction_open(wires: Wires) -> None:
    near, far = wires.connected()

    wires.relay.impair([ImpairedLink("a", "b", Impairment(cut="silent"))])
    near.sendall(b"stuck")
    far.sendall(b"passes")

    assert (arrives(far, SILENCE_S), arrives(near)) == (b"", b"passes")


def test_cut_does_not_affect_other_links(wires: Wires) -> None:
    wires.relay.impair([ImpairedLink("a", "b", Impairment(cut="silent"))])

    near, far = wires.connected("client-0")
    near.sendall(b"passes")

    assert arrives(far) == b"passes"


def test_refused_link_resets_existing_and_new_connections(wires: Wires) -> None:
    near, _ = wires.connected()

    wires.relay.impair([ImpairedLink("a", "b", Impairment(cut="refused"))])

    with pytest.raises(ConnectionResetError):
        near.recv(1)
    with pytest.raises(ConnectionResetError):
        wires.connect().recv(1)


def test_slow_link_delays_without_reordering(wires: Wires) -> None:
    near, far = wires.connected()
    wires.relay.impair([ImpairedLink("a", "b", Impairment(latency_ms=100, jitter_ms=50))])
    began = time.monotonic()

    for number in range(20):
        near.sendall(b"%02d" % number)
    with far.makefile("rb") as file:
        received = file.read(40)

    assert received == b"".join(b"%02d" % number for number in range(20))
    assert time.monotonic() - began >= 0.1


def test_bandwidth_limit_determines_transfer_time(wires: Wires) -> None:
    near, far = wires.connected()
    wires.relay.impair([ImpairedLink("a", "b", Impairment(bytes_per_s=1_000_000))])
    began = time.monotonic()

    near.sendall(bytes(300_000))
    with far.makefile("rb") as file:
        file.read(300_000)

    assert time.monotonic() - began >= 0.2


def test_stall_delays_data_without_losing_it(wires: Wires) -> None:
    near, far = wires.connected()
    wires.relay.impair([ImpairedLink("a", "b", Impairment(stalls_per_s=1_000, stall_ms=60_000))])
    near.sendall(b"soon")
    while arrives(far, SILENCE_S):  # The first stall starts at a random time within milliseconds.
        near.sendall(b"late")

    wires.relay.impair([])

    assert arrives(far) in (b"soon", b"late")


def test_lossy_link_resets_both_ends(wires: Wires) -> None:
    near, far = wires.connected()

    wires.relay.impair([ImpairedLink("a", "b", Impairment(resets_per_s=100))])

    for each in (near, far):
        with pytest.raises(ConnectionResetError):
            each.recv(1)


def test_relay_refuses_connections_while_the_node_is_not_listening(wires: Wires) -> None:
    near, far = wires.connected()
    wires.listener.close()
    far.close()
    assert near.recv(1) == b""

    def is_shut() -> bool:
        try:
            with wires.connect() as near:
                near.recv(1)  # Stay connected until the relay finds that the node is not listening.
        except ConnectionRefusedError:
            return True
        except ConnectionResetError:
            pass
        return False

    def opens() -> bool:
        try:
            wires.connect().close()
        except ConnectionRefusedError:
            return False
        return True

    wait_until(is_shut)
    wires.listener = wires.listening()
    wait_until(opens)


def test_sidecar_shares_the_links_of_its_node() -> None:
    with ExitStack() as stack:
        wires = Wires(stack, has_gateways=True)
        host, port = wires.port.address.split(":")
        program = f"import socket; socket.create_connection(({host!r}, {port})).recv(1)"
        environment = os.environ | {SOURCE_VARIABLE: "a"}
        sidecar = stack.enter_context(Popen([sys.executable, "-c", program], env=environment, stderr=PIPE))
        stack.callback(sidecar.kill)
        stack.enter_context(wires.listener.accept()[0])

        wires.relay.impair([ImpairedLink("a", "b", Impairment(cut="refused"))])

        assert b"ConnectionResetError" in sidecar.communicate(timeout=30)[1]
