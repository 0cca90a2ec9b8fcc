"""A simulated cluster with virtual time and fault injection. The same seed reproduces the same run."""

import itertools
from collections.abc import Callable, Iterable
from random import Random
from typing import Any, Literal

import msgspec

from zdynamo.core.node import Node
from zdynamo.core.settings import NodeLimits
from zdynamo.errors import Refused as RequestRefused
from zdynamo.protocol.client import ChangeMember, ClientAnswer, Refused
from zdynamo.protocol.cluster import NodeId
from zdynamo.simulation.checks.cluster_invariants import all_own
from zdynamo.simulation.simulator import Simulation
from zdynamo.testkit.shape import Shape
from zdynamo.testkit.virtual_client import VirtualClient

FORMING_MS = 10_000  # Virtual time allowed for the cluster to form.
TRACE_LINES_MAX = 200  # The number of most recent lines in the event trace.


class SimulatedCluster:
    """A simulated cluster of nodes named `a`, `b`, `c` and so on.

    Times are virtual milliseconds. They advance only while a method runs the simulation or a client waits. The
    `simulation` attribute exposes the underlying simulator.
    """

    def __init__(self, seed: int, shape: Shape | None = None) -> None:
        """Start the nodes and run until the cluster has formed."""
        self.seed = seed
        self.shape = shape or Shape()
        self._random = Random(seed)
        self.simulation = _simulation(seed, self.shape)
        self._clients: list[VirtualClient] = []
        self._faults: list[tuple[int, str]] = []
        first, *others = self.shape.names
        self.simulation.start(first)
        for name in others:
            self.simulation.start(name, first)
        self.wait_until_ready(FORMING_MS)
        self._formed = len(self.simulation.notes)  # The event trace starts at this index.

    @property
    def names(self) -> tuple[str, ...]:
        """The names of all nodes, including stopped nodes but not those that left or were removed."""
        return tuple(sorted(self.simulation.disks))

    @property
    def time_ms(self) -> int:
        return self.simulation.time_ms

    def client(self, *, beside: str = "", deadline_ms: int = 5_000) -> VirtualClient:
        """Return a `zdynamo.Client` for use on the thread that runs the simulation.

        If `beside` names a node, the client is on that node's side of any network partition. Otherwise it reaches every
        running node.
        """
        if beside:
            self._known(beside)
        random = Random(self._random.getrandbits(64))
        client = VirtualClient(self.simulation, self.names, random=random, beside=beside, deadline_ms=deadline_ms)
        self._clients.append(client)
        return client

    def run(self, for_ms: int) -> None:
        """Advance virtual time. Raises: ValueError if `for_ms` is negative."""
        if for_ms < 0:
            raise ValueError(f"for_ms is {for_ms}: pass a duration of 0 or more")
        self.simulation.run(for_ms)

    def run_until(self, condition: Callable[[], bool], at_most_ms: int = 60_000) -> None:
        """Advance virtual time until `condition` returns True. Raises: AssertionError on timeout."""
        self.simulation.run_until(condition, at_most_ms)

    def wait_until_ready(self, at_most_ms: int = 60_000) -> None:
        """Run until the nodes agree on members and buckets and finish transferring data. Raises: AssertionError."""
        nodes = self.simulation.nodes

        def ready() -> bool:
            recovering = any(node.node.counters.get("partitions.recovering") for node in nodes.values())
            members = (member for node in nodes.values() if node.view for member in node.view.members)
            leaving = any(member.record.status == "leaving" for member in members)
            owning = not any(True for _ in all_own(self.simulation))
            voting = all(_is_voting(node.node) for node in nodes.values())
            return self.simulation.all_see(nodes) and owning and voting and not recovering and not leaving

        self.run_until(ready, at_most_ms)

    def wait_until_down(self, name: str, seen_by: Iterable[str] = (), at_most_ms: int = 60_000) -> None:
        """Run until the nodes in `seen_by`, or all other running nodes, mark `name` down. Raises: AssertionError."""
        self._known(name)
        observers = [self._running(other) for other in seen_by]
        observers = observers or [other for other in self.simulation.nodes if other != name]
        self.run_until(lambda: all(self._state(other, of=name) == "down" for other in observers), at_most_ms)

    def cut(self, one: str, other: str, *, one_way: bool = False) -> None:
        """Drop all messages between two nodes, or with `one_way` only those from `one` to `other`."""
        self._record_fault(f"cut {one} {'to' if one_way else 'and'} {other}")
        self._cut(one, other)
        if not one_way:
            self._cut(other, one)

    def isolate(self, name: str) -> None:
        """Cut off one node from all others."""
        self._record_fault(f"isolate {name}")
        for other in self.names:
            if other != name:
                self._cut(name, other)
                self._cut(other, name)

    def split(self, *sides: Iterable[str]) -> None:
        """Partition the network, as in `split("ab", "c")`. Each node must be on exactly one side."""
        groups = [tuple(side) for side in sides]
        named = sorted(itertools.chain.from_iterable(groups))
        if named != sorted(self.names):
            raise ValueError(f"the sides contain {', '.join(named)}: name each of {', '.join(self.names)} once")
        self._record_fault(f"split {' | '.join(' '.join(group) for group in groups)}")
        for side, beyond in itertools.permutations(groups, 2):
            for one, other in itertools.product(side, beyond):
                self._cut(one, other)

    def disturb(self, *, loss: float = 0.0, duplication: float = 0.0, delay_ms: tuple[int, int] = (1, 5)) -> None:
        """Set the loss probability, duplication probability and delay range of messages between nodes."""
        self._record_fault(f"disturb loss={loss} duplication={duplication} delay_ms={delay_ms}")
        network = self.simulation.network
        network.loss, network.duplication, network.delay_ms = loss, duplication, delay_ms

    def heal(self) -> None:
        """Restore all links and stop loss and duplication. Clock skew and stopped nodes are unaffected."""
        self._record_fault("heal")
        self.simulation.network.heal()

    def kill(self, name: str) -> None:
        """Crash a node, like `kill -9`. Committed writes survive."""
        self._record_fault(f"kill {self._running(name)}")
        self.simulation.kill(name)

    def stop(self, name: str) -> None:
        """Stop a node gracefully, like SIGTERM."""
        self._record_fault(f"stop {self._running(name)}")
        self.simulation.stop(name)

    def cut_power(self, name: str) -> None:
        """Simulate a power failure. The node may lose the writes of the last second."""
        self._record_fault(f"cut power of {self._running(name)}")
        self.simulation.cut_power(name)

    def start(self, name: str, *, empty: bool = False) -> None:
        """Restart a stopped node. If `empty` is True, erase its data first."""
        self._known(name)
        if name in self.simulation.nodes:
            raise ValueError(f"the node {name} is running: stop it first")
        self._record_fault(f"start {name}{' with an empty disk' * empty}")
        if empty:
            self.simulation.lose_disk(name)
        self.simulation.start(name, *(other for other in self.names if other != name))

    def join(self, name: str) -> None:
        """Add a node that takes over a share of the keys. `wait_until_ready` waits for the rebalance."""
        self._require_unused(name)
        self._record_fault(f"join {name}")
        self.simulation.start(name, *self.names)

    def leave(self, name: str, *, fewer_copies: bool = False) -> None:
        """Decommission a node. `wait_until_ready` waits until it has transferred its data and exited.

        Raises: Refused, for example if fewer than N members would remain and `fewer_copies` is False.
        """
        node = self.simulation.nodes[self._running(name)]
        self.run_until(lambda: node.view is not None)
        self._record_fault(f"leave {name}")
        self._request_change(name, self._id(name, seen_by=name), "leave", force=fewer_copies)

    def remove(self, name: str) -> None:
        """Remove a stopped node and discard its data. Other nodes take over its partitions. Raises: Refused."""
        contact = self._wait_until_removable(name)
        self._record_fault(f"remove {name}")
        self._request_change(contact, self._id(name, seen_by=contact), "remove")
        self.simulation.lose_disk(name)

    def replace(self, name: str, by: str) -> None:
        """Replace the stopped node `name`, discarding its data, with a new node named `by`."""
        self._wait_until_removable(name)
        self._require_unused(by)
        self._record_fault(f"replace {name} by {by}")
        self.simulation.lose_disk(name)
        self.simulation.start(by, *self.names, replaces=name)

    def skew_clock(self, name: str, ms: int) -> None:
        """Set a node's wall clock `ms` ahead of the true time, or behind it if `ms` is negative.

        A node whose clock is more than 500 ms off most other nodes stops coordinating requests.
        """
        self._record_fault(f"skew clock of {self._known(name)} by {ms} ms")
        self.simulation.clock_skew_ms[name] = ms

    def story(self) -> list[str]:
        """Return the most recent injected faults and log events since the cluster formed, one per line."""
        notes = self.simulation.notes[self._formed :]
        noted = [(at, f"{name}: {note.name} {_fields(note.fields)}") for at, name, note in notes]
        lines = sorted([*self._faults, *noted], key=lambda entry: entry[0])
        return [f"{at:>8,} ms  {what}" for at, what in lines[-TRACE_LINES_MAX:]]

    def close(self) -> None:
        for client in self._clients:
            client.close()

    def _cut(self, one: str, other: str) -> None:
        self.simulation.network.cut.add((self._known(one), self._known(other)))

    def _record_fault(self, what: str) -> None:
        self._faults.append((self.time_ms, what))

    def _known(self, name: str) -> str:
        if name not in self.names:
            raise ValueError(f"there is no node {name}: the nodes are {', '.join(self.names)}")
        return name

    def _running(self, name: str) -> str:
        if self._known(name) not in self.simulation.nodes:
            raise ValueError(f"the node {name} is not running")
        return name

    def _require_unused(self, name: str) -> None:
        if name in self.names:
            raise ValueError(f"a node named {name} already exists: choose another name")

    def _wait_until_removable(self, name: str) -> str:
        """Run until one running node marks `name` down, and return that node's name."""
        if self._known(name) in self.simulation.nodes:
            raise ValueError(f"the node {name} is running: use leave(), or call kill() first")
        if not self.simulation.nodes:
            raise ValueError("no node is running: start one first")
        noticing = min(self.simulation.nodes)
        self.wait_until_down(name, [noticing])
        return noticing

    def _id(self, name: str, *, seen_by: str) -> NodeId:
        view = self.simulation.nodes[seen_by].view
        return next(member.record.id for member in view.members if member.record.name == name) if view else ""

    def _request_change(
        self, contact: str, member: NodeId, action: Literal["leave", "remove"], *, force: bool = False
    ) -> None:
        """Send a membership change to the node `contact` and wait for the response. Raises: Refused."""
        request = self._random.getrandbits(128).to_bytes(16, "big")
        answers: list[ClientAnswer] = []
        self.simulation.request(contact, ChangeMember(request, "", member, action, force), answers.append)
        self.run_until(lambda: bool(answers))
        if isinstance(answers[0], Refused):
            raise RequestRefused(answers[0].reason)

    def _state(self, observer: str, *, of: str) -> str:
        view = self.simulation.nodes[observer].view
        members = view.members if view else ()
        return next((member.state for member in members if member.record.name == of), "")


def _simulation(seed: int, shape: Shape) -> Simulation:
    """Create a simulator with the same settings as an in-process cluster built from `shape`."""
    config = shape.config("a", "inproc://a")
    simulation = Simulation(
        seed,
        n=shape.copies,
        partitions=config.cluster.partitions,
        min_members=shape.nodes,
        limits=NodeLimits(r=config.quorum.r, w=config.quorum.w, **msgspec.to_builtins(config.limits)),
    )
    simulation.buckets = tuple(rules.to_section(name) for name, rules in config.buckets.items())
    return simulation


def _is_voting(node: Node) -> bool:
    """Return True if the node's linearizable buckets are active and it can vote in all of its partitions."""
    return not (node.placement is None or node.buckets.awaited or node.replica.votes.not_voting(node.placement))


def _fields(fields: dict[str, Any]) -> str:
    return " ".join(f"{key}={value}" for key, value in fields.items())
