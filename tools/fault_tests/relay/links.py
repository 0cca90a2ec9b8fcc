"""Link impairments and the relay's JSON configuration."""

from collections.abc import Iterable
from itertools import product
from typing import Literal

from msgspec import Struct

SOURCE_VARIABLE = "RELAY_SOURCE"  # The environment variable that contains the name of a sidecar's node.


class Impairment(Struct, frozen=True, forbid_unknown_fields=True):
    """The faults of one direction of a link. The default is a healthy link."""

    cut: Literal["", "silent", "refused"] = ""
    """`silent` blocks data and new connections, like dropped packets. `refused` resets all connections."""
    latency_ms: float = 0.0
    jitter_ms: float = 0.0  # Upper bound of a uniformly distributed extra delay.
    bytes_per_s: float = 0.0  # Limit per connection. If zero, bandwidth is unlimited.
    resets_per_s: float = 0.0  # Mean rate per connection.
    stalls_per_s: float = 0.0
    stall_ms: float = 0.0  # Duration of a stall, which models the retransmission of a lost packet.
    loss: float = 0.0  # Share of dropped packets. It replaces resets and stalls in network namespaces.

    def __add__(self, other: "Impairment") -> "Impairment":
        """Combine two impairments of the same link."""
        return Impairment(
            cut=min(self.cut, other.cut) or max(self.cut, other.cut),  # "refused" takes precedence over "silent".
            latency_ms=self.latency_ms + other.latency_ms,
            jitter_ms=self.jitter_ms + other.jitter_ms,
            bytes_per_s=min(filter(None, (self.bytes_per_s, other.bytes_per_s)), default=0.0),
            resets_per_s=self.resets_per_s + other.resets_per_s,
            stalls_per_s=self.stalls_per_s + other.stalls_per_s,
            stall_ms=max(self.stall_ms, other.stall_ms),
            loss=max(self.loss, other.loss),
        )


class ImpairedLink(Struct, frozen=True):
    """An impaired one-way link between two nodes or between a client and a node."""

    source: str
    target: str
    impairment: Impairment


class ForwardedPort(Struct, frozen=True):
    """A forwarding rule: the relay listens on `address` and connects to the node at `target`."""

    node: str
    address: str
    target: str


class Setup(Struct, frozen=True):
    """The relay's startup configuration: the ports to forward and the names of the connecting hosts."""

    ports: list[ForwardedPort]
    sources: dict[str, str]  # Node or client name, by source host.
    seed: int = 0
    has_sidecars: bool = False  # Identify connections from other hosts by the `SOURCE_VARIABLE` of their process.


def both_ways(some: Iterable[str], others: Iterable[str], impairment: Impairment) -> list[ImpairedLink]:
    """Return the impaired links between two groups, in both directions."""
    pairs = list(product(some, others))
    return [ImpairedLink(*pair, impairment) for pair in [*pairs, *((other, one) for one, other in pairs)]]


def merge_links(links: Iterable[ImpairedLink]) -> list[ImpairedLink]:
    """Combine the impairments of duplicate links so that each link appears once."""
    found: dict[tuple[str, str], Impairment] = {}
    for link in links:
        found[link.source, link.target] = found.get((link.source, link.target), Impairment()) + link.impairment
    return [ImpairedLink(*ends, impairment) for ends, impairment in found.items()]
