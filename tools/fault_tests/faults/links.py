"""Network faults: cut, slow and lossy links."""

from typing import ClassVar, Literal

from fault_tests.faults.cluster import Facility
from fault_tests.faults.fault import ActiveFault, Fault, NonNegative, Positive, Share, Targets
from fault_tests.relay.links import ImpairedLink, Impairment, both_ways


class LinkFault(Fault):
    """A network fault, which requires all links to pass through the relay, or through the router of the namespaces."""

    needs: ClassVar[Facility | None] = "relay"


class CutFault(LinkFault):
    """Cuts links, either by silently blocking traffic or by resetting connections."""

    how: Literal["silent", "refused", "either"] = "silent"

    def cut(self, targets: Targets) -> Impairment:
        return Impairment(cut=targets.rng.choice(("silent", "refused")) if self.how == "either" else self.how)


class Cut(CutFault):
    """Cuts the link between two nodes, or between a client and a node."""

    clients: Share = 0.3  # Probability of choosing a client's link.

    def inject(self, targets: Targets) -> ActiveFault:
        one, other = self.pair(targets)
        cut = self.cut(targets)
        return ActiveFault(f"{one} and {other} cut ({cut.cut})", links=both_ways([one], [other], cut))

    def pair(self, targets: Targets) -> list[str]:
        rng, cluster = targets.rng, targets.cluster
        if rng.random() < self.clients:
            return [rng.choice(cluster.network.clients), rng.choice(cluster.names)]
        return rng.sample(cluster.names, 2)


class OneWayCut(Cut):
    """Cuts a link in one direction."""

    def inject(self, targets: Targets) -> ActiveFault:
        one, other = targets.rng.sample(self.pair(targets), 2)
        cut = self.cut(targets)
        return ActiveFault(f"{one} to {other} cut ({cut.cut})", links=[ImpairedLink(one, other, cut)])


class Isolation(CutFault):
    """Isolates a node from its peers. Clients can still reach the node."""

    def inject(self, targets: Targets) -> ActiveFault:
        victim, cut = targets.victim(), self.cut(targets)
        others = [name for name in targets.cluster.names if name != victim]
        what = f"{victim} isolated ({cut.cut})"
        return ActiveFault(what, down=victim, links=both_ways([victim], others, cut))


class BlockedRequests(CutFault):
    """Blocks client requests to a node until the fault ends, long after the clients have retried elsewhere."""

    def inject(self, targets: Targets) -> ActiveFault:
        victim, cut = targets.victim(), self.cut(targets)
        links = [ImpairedLink(client, victim, cut) for client in targets.cluster.network.clients]
        return ActiveFault(f"client requests to {victim} blocked ({cut.cut})", links=links)


class Halves(CutFault):
    """Partitions the nodes and clients into two halves."""

    bridges: ClassVar[int] = 0  # nodes that both halves see
    confines_clients: ClassVar[bool] = True

    def inject(self, targets: Targets) -> ActiveFault:
        names, cut = _shuffled(targets, targets.cluster.names), self.cut(targets)
        bridge, names = names[: self.bridges], names[self.bridges :]
        middle = (len(names) + 1) // 2
        one, other = names[:middle], names[middle:]
        clients = _shuffled(targets, targets.cluster.network.clients)  # Assigned alternately to the two sides.
        sides = [(one, other)]
        if self.confines_clients:
            sides += [(clients[::2], other), (clients[1::2], one)]
        between = f"- {bridge[0]} -" if bridge else "|"
        what = f"{'bridge' if bridge else 'halves'} {_listed(one)} {between} {_listed(other)} ({cut.cut})"
        return ActiveFault(what, links=[link for some, others in sides for link in both_ways(some, others, cut)])


class Split(Halves):
    """Partitions the nodes into two halves. Clients can still reach every node."""

    confines_clients: ClassVar[bool] = False


class Bridge(Halves):
    """Partitions the network into two halves, except for one node that all nodes and clients can reach."""

    nodes_min: ClassVar[int] = 3
    bridges: ClassVar[int] = 1


class SlowLinks(LinkFault):
    """Adds latency, jitter and an optional bandwidth limit to all links of a node, in both directions."""

    latency_ms: tuple[NonNegative, NonNegative] = (20.0, 200.0)
    jitter_ms: NonNegative = 20.0
    bytes_per_s: NonNegative = 0.0  # Limit per connection. If zero, bandwidth is unlimited.

    def inject(self, targets: Targets) -> ActiveFault:
        victim, latency_ms = targets.victim(), round(targets.rng.uniform(*self.latency_ms), 1)
        slow = Impairment(latency_ms=latency_ms, jitter_ms=self.jitter_ms, bytes_per_s=self.bytes_per_s)
        return ActiveFault(f"links of {victim} delayed by {latency_ms:g} ms", links=_all_links(victim, targets, slow))


class LossyLinks(LinkFault):
    """Drops a share of a node's packets. The relay cannot do that, and resets and stalls connections instead."""

    loss: Share = 0.05
    resets_per_s: NonNegative = 0.2  # Per connection.
    stalls_per_s: NonNegative = 1.0
    stall_ms: Positive = 200.0

    def inject(self, targets: Targets) -> ActiveFault:
        victim = targets.victim()
        lossy = Impairment(
            loss=self.loss, resets_per_s=self.resets_per_s, stalls_per_s=self.stalls_per_s, stall_ms=self.stall_ms
        )
        return ActiveFault(f"links of {victim} lossy", links=_all_links(victim, targets, lossy))


def _all_links(victim: str, targets: Targets, impairment: Impairment) -> list[ImpairedLink]:
    """Return the impaired links between `victim` and all other nodes and clients."""
    all_names = [*targets.cluster.names, *targets.cluster.network.clients]
    return both_ways([victim], [name for name in all_names if name != victim], impairment)


def _shuffled(targets: Targets, names: list[str]) -> list[str]:
    return targets.rng.sample(names, len(names))


def _listed(names: list[str]) -> str:
    return "".join(sorted(names)) if all(len(name) == 1 for name in names) else " ".join(sorted(names))
