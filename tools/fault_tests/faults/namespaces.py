"""The network of a run whose nodes have their own hosts. Its link faults drop and delay real packets."""

from collections.abc import Iterable, Sequence
from itertools import permutations

from harness.hosts import Hosts, Link

from fault_tests.relay.links import ImpairedLink, Impairment, merge_links
from fault_tests.relay.process import PORT

PEER_PORT, GOSSIP_PORT = PORT + 1, PORT + 2


def impair(hosts: Hosts, links: Iterable[ImpairedLink]) -> None:
    """Impair the given links and restore all other links."""
    hosts.impair({(link.source, link.target): _as_packets(link.impairment) for link in merge_links(links)})


def are_connected(hosts: Hosts, names: Sequence[str]) -> bool:
    """Return True if each node has a working connection to the peer port and to the gossip port of every other.

    The nodes' own reports cannot show this, because pings keep a member alive while its gossip is missing.
    """
    ends = {end for name in names for end in hosts.connections(name)}
    working = {(local[0], *remote) for local, remote in ends if (remote, local) in ends}
    return all(
        (hosts.ip(source), hosts.ip(target), port) in working
        for source, target in permutations(names, 2)
        for port in (PEER_PORT, GOSSIP_PORT)
    )


def _as_packets(fault: Impairment) -> Link:
    return Link(
        loss=1.0 if fault.cut == "silent" else fault.loss, refuses=fault.cut == "refused",
        delay_ms=fault.latency_ms, jitter_ms=fault.jitter_ms, bytes_per_s=fault.bytes_per_s,
    )  # fmt: skip
