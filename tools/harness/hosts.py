"""Hosts in network namespaces, with links that drop or delay IP packets, so that TCP behaves as in a real outage.

    with Hosts(["a", "b"]) as hosts:
        subprocess.Popen([*hosts.command("a"), "etcd", f"--listen-client-urls=http://{hosts.ip('a')}:2379"])
        hosts.impair(hosts.links_of("a", Link(loss=1)))  # Isolate a from b. Clients still reach it.
        hosts.impair(hosts.links_of("a", Link(delay_ms=100), clients=True))
        hosts.heal()

Each host is connected to a router, which has its own namespace and drops packets with nftables. The machine's own
interfaces and rules are never changed. The namespaces have no names, so they vanish with the last process in them.
"""

import ctypes
import json
import os
import shutil
import socket
import subprocess
import sys
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Self

from msgspec import Struct

from zdynamo.cli.devtools.local_cluster import ClusterFailed

LOCAL = "local"  # The host of the tool itself.
ROUTER = "router"
ROUTER_IP = "10.77.0.254"
DELAY_TABLE = 7  # The routing table that leads to the delay line.
PROGRAMS = {"ip": "iproute2", "nft": "nftables", "nsenter": "util-linux"}  # With their Debian packages.
CLONE_NEWNET = 0x40000000
OWN_NAMESPACE = "/proc/thread-self/ns/net"
ESTABLISHED = "01"  # In /proc/net/tcp.

_libc = ctypes.CDLL(None, use_errno=True)


class Link(Struct, frozen=True, kw_only=True):
    """The faults of one direction of a link. The default is a healthy link."""

    loss: float = 0.0  # The share of packets that are dropped silently. If 1, the link is cut.
    refuses: bool = False  # Answer every packet with a TCP reset.
    delay_ms: float = 0.0
    jitter_ms: float = 0.0  # Upper bound of an extra delay. Packets stay in order.
    bytes_per_s: float = 0.0  # If zero, bandwidth is unlimited.


Links = Mapping[tuple[str, str], Link]  # By source and target.
Address = tuple[str, int]


def why_unavailable() -> str:
    """Return the reason why this process cannot create hosts, or an empty string if it can."""
    if missing := [package for program, package in PROGRAMS.items() if not shutil.which(program)]:
        return f"network namespaces require root and the packages {', '.join(missing)}"
    try:
        os.close(_create_namespace())
        with open(OWN_NAMESPACE, "rb") as own:  # The root of a user namespace could not return.
            _check(_libc.setns(own.fileno(), CLONE_NEWNET))
    except OSError as error:
        return f"network namespaces require root ({error.strerror})"
    return ""


class Hosts:
    """A private network. Within its `with` block, the calling thread is on the host `LOCAL`.

    Threads and processes start on the host of the thread that starts them, so create clients inside the block.
    `clients` names further addresses of `LOCAL`, for clients that bind a source address and have separate links.
    """

    def __init__(self, names: Sequence[str], clients: Sequence[str] = ()) -> None:
        self.names = list(names)
        self.clients = [LOCAL, *clients]
        self._ips = {name: f"10.77.0.{1 + at}" for at, name in enumerate([*self.names, *self.clients])}
        self._namespaces: dict[str, int] = {}  # A descriptor for each host and the router.
        self._delay_line: subprocess.Popen[str] | None = None
        self._delayed: set[tuple[str, str]] = set()
        self._cleanup = ExitStack()

    def __enter__(self) -> Self:
        """Create the hosts. Raises: ClusterFailed."""
        if reason := why_unavailable():
            raise ClusterFailed(reason)
        with ExitStack() as stack:
            for name in (ROUTER, LOCAL, *self.names):
                self._namespaces[name] = _create_namespace()
                stack.callback(os.close, self._namespaces[name])
            for setting, value in {"ip_forward": 1, "conf/all/rp_filter": 0, "conf/default/rp_filter": 0}.items():
                self.configure(ROUTER, setting, value)
            for name in (LOCAL, *self.names):
                self._attach(name)
            stack.enter_context(self.entered(LOCAL))
            self._cleanup = stack.pop_all()
        return self

    def __exit__(self, *_: object) -> None:
        self._cleanup.close()

    def ip(self, name: str) -> str:
        return self._ips[name]

    def command(self, name: str) -> list[str]:
        """Return the prefix that runs a command line on a host. The command keeps the process ID."""
        return ["nsenter", f"--net={self._path(name)}"]

    @contextmanager
    def entered(self, name: str) -> Iterator[None]:
        """Move the calling thread to a host. A socket stays on the host on which it was created."""
        with open(OWN_NAMESPACE, "rb") as previous:
            _check(_libc.setns(self._namespaces[name], CLONE_NEWNET))
            try:
                yield
            finally:
                _check(_libc.setns(previous.fileno(), CLONE_NEWNET))

    def configure(self, name: str, setting: str, value: int | str) -> None:
        """Change one of a host's `net.ipv4` kernel settings, such as `tcp_retries2`."""
        with self.entered(name):
            Path("/proc/sys/net/ipv4", setting).write_text(str(value))

    def forward(self, ports: Mapping[int, Address]) -> None:
        """Forward loopback ports of `LOCAL` to other hosts. The faults of the links apply. Raises: ClusterFailed."""
        self.configure(LOCAL, "conf/all/route_localnet", 1)
        rules = [
            "add table ip ports",
            "add chain ip ports output { type nat hook output priority -100; }",
            "add chain ip ports postrouting { type nat hook postrouting priority 100; }",
            f'add rule ip ports postrouting oifname "eth0" ip saddr 127.0.0.1 snat to {self.ip(LOCAL)}',
        ]
        for port, (ip, target_port) in ports.items():
            rules.append(f"add rule ip ports output ip daddr 127.0.0.1 tcp dport {port} dnat to {ip}:{target_port}")
        self._run(LOCAL, ["nft", "-f", "-"], rules)

    def connections(self, name: str) -> set[tuple[Address, Address]]:
        """Return the local and remote address of a host's TCP connections that are established and not backing off."""
        with self.entered(name):
            rows = [line.split() for line in Path("/proc/thread-self/net/tcp").read_text().splitlines()[1:]]
        return {
            (_parse_address(local), _parse_address(remote))
            for _, local, remote, state, _, _, retransmissions, *_ in rows
            if state == ESTABLISHED and not int(retransmissions, 16)
        }

    def links_of(self, name: str, link: Link, *, clients: bool = False) -> Links:
        """Return both directions between a host and the other hosts, and optionally the clients."""
        others = [other for other in [*self.names, *(self.clients if clients else ())] if other != name]
        return {ends: link for other in others for ends in ((name, other), (other, name))}

    def impair(self, links: Links) -> None:
        """Impair the given links and restore all other links. Raises: ClusterFailed."""
        rules = ["flush ruleset", "table ip faults {", "chain forward {", "type filter hook forward priority 0"]
        for (source, target), link in links.items():
            match = f'iifname "{self._device(source)}" ip saddr {self.ip(source)} ip daddr {self.ip(target)}'
            if link.refuses:
                rules.append(f"{match} meta l4proto tcp reject with tcp reset")
            elif link.loss:
                rules.append(f"{match} numgen random mod 10000 <= {max(0, round(link.loss * 10_000) - 1)} drop")
        self._run(ROUTER, ["nft", "-f", "-"], [*rules, "}", "}"])
        self._delay({ends: link for ends, link in links.items() if link.delay_ms or link.jitter_ms or link.bytes_per_s})

    def heal(self) -> None:
        self.impair({})

    def _attach(self, name: str) -> None:
        """Connect a host to the router."""
        device, ips = self._device(name), [self.ip(each) for each in (self.clients if name == LOCAL else [name])]
        self._ip(
            ROUTER,
            f"link add {device} up type veth peer name eth0 netns {self._path(name)}",
            f"address add {ROUTER_IP} dev {device}",
            *(f"route add {ip} dev {device}" for ip in ips),
        )
        self._ip(
            name,
            "link set lo up",
            "link set eth0 up",
            *(f"address add {ip} dev eth0" for ip in ips),
            f"route add default via {ROUTER_IP} dev eth0 onlink src {ips[0]}",
        )

    def _delay(self, links: Links) -> None:
        """Route exactly these links through the delay line."""
        if not links and not self._delayed:
            return
        line = self._delay_line = self._delay_line or self._start_delay_line()
        assert line.stdin and line.stdout
        rows = [[*map(self.ip, ends), link.delay_ms, link.jitter_ms, link.bytes_per_s] for ends, link in links.items()]
        print(json.dumps(rows), file=line.stdin, flush=True)
        if not line.stdout.readline():
            raise ClusterFailed("the delay line has exited")
        rules = [
            f"rule {'add' if (source, target) in links else 'delete'} from {self.ip(source)} to {self.ip(target)} "
            f"iif {self._device(source)} table {DELAY_TABLE}"
            for source, target in self._delayed ^ links.keys()
        ]
        self._ip(ROUTER, *rules)
        self._delayed = set(links)

    def _start_delay_line(self) -> "subprocess.Popen[str]":
        route = f"route add default dev delay table {DELAY_TABLE}"
        self._ip(ROUTER, "tuntap add delay mode tun", "link set delay txqueuelen 10000 up", route)
        program = [*self.command(ROUTER), sys.executable, "-I", str(Path(__file__).with_name("delay_line.py")), "delay"]
        line = subprocess.Popen(program, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, process_group=0)
        return self._cleanup.enter_context(line)

    def _device(self, name: str) -> str:
        """Return the router's interface to a host or client."""
        return LOCAL if name in self.clients else f"host{self.names.index(name)}"

    def _path(self, name: str) -> str:
        return f"/proc/{os.getpid()}/fd/{self._namespaces[name]}"

    def _ip(self, name: str, *commands: str) -> None:
        self._run(name, ["ip", "-batch", "-"], commands)

    def _run(self, name: str, program: list[str], lines: Sequence[str]) -> None:
        script = "".join(f"{line}\n" for line in lines)
        done = subprocess.run(self.command(name) + program, input=script, capture_output=True, text=True, check=False)
        if done.returncode:
            raise ClusterFailed(f"{program[0]} failed on {name}: {' '.join(done.stderr.split())}")


def _create_namespace() -> int:
    """Return the descriptor of a new network namespace. Raises: OSError."""

    def create() -> int:
        _check(_libc.unshare(CLONE_NEWNET))
        return os.open(OWN_NAMESPACE, os.O_RDONLY)

    with ThreadPoolExecutor(1) as thread:  # Only the thread that calls `unshare` moves.
        return thread.submit(create).result()


def _parse_address(text: str) -> Address:
    ip, port = (int(part, 16) for part in text.split(":"))
    return socket.inet_ntoa(ip.to_bytes(4, sys.byteorder)), port


def _check(result: int) -> None:
    if result:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
