"""A simulated cluster with virtual time and fault injection. The same seed reproduces the same run."""

import threading
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import fields
from random import Random
from typing import Any, Literal

from zdynamo.client.api.validation import Duration
from zdynamo.common.system.backlog import AFTER_MS
from zdynamo.core.membership.cluster_state import random_id
from zdynamo.core.membership.events import SavedMembership
from zdynamo.core.node import Node
from zdynamo.errors import ConfigError, WritesFailed
from zdynamo.errors import Refused as RequestRefused
from zdynamo.protocol.client import ChangeMember, ClientAnswer, Refused
from zdynamo.protocol.cluster import NodeId
from zdynamo.protocol.keyspace import DEFAULT_BUCKET, partition_of_storage_key
from zdynamo.server.settings import limits_of, timing_of
from zdynamo.simulation.checks.cluster_invariants import all_own
from zdynamo.simulation.simulator import CLIENT, Simulation
from zdynamo.testkit import mechanisms
from zdynamo.testkit.faults import check_skip, links_between
from zdynamo.testkit.inspection import Inspector, Message, Ring, StoredCopy, Topic
from zdynamo.testkit.lost_responses import Fate, LostResponses
from zdynamo.testkit.mechanisms import Mechanism
from zdynamo.testkit.shape import Shape
from zdynamo.testkit.virtual_client import VirtualClient

FORMING_MS = 10_000  # Virtual time allowed for the cluster to form.
FORMING_ROUND_TRIPS = 100  # Allowed in addition, between distant zones.
TRACE_LINES_MAX = 200  # The number of most recent lines in the event trace.


class SimulatedCluster:
    """A simulated cluster of nodes named `a`, `b`, `c` and so on.

    Times are virtual milliseconds. They advance only while a method runs the simulation or a client waits. The
    `simulation` attribute exposes the underlying simulator.
    """

    def __init__(
        self,
        seed: int,
        shape: Shape | None = None,
        *,
        without: Mechanism | Iterable[Mechanism] = (),
        has_fixed_ids: bool = False,
    ) -> None:
        """Start the nodes and run until the cluster has formed. `simulate` describes `without`.

        If `has_fixed_ids` is True, node IDs and therefore the owners of each key do not depend on the seed.
        """
        if type(seed) is not int:
            raise ValueError(f"seed is {seed!r}: pass an integer")
        self.seed = seed
        self.shape = shape or Shape()
        self._random = Random(seed)
        self.simulation = _simulation(seed, self.shape)
        mechanisms.disable(self.simulation, without)
        self._has_fixed_ids = has_fixed_ids
        self._inspector = Inspector(self.simulation)
        self._clients: list[VirtualClient] = []
        self._lost_responses = LostResponses()
        self._faults: list[tuple[int, str]] = []
        first, *others = self.shape.names
        self._add(first)
        for name in others:
            self._add(name, first)
        self.wait_until_ready(FORMING_MS + FORMING_ROUND_TRIPS * max(self.shape.round_trips_ms.values(), default=0))
        self._formed = len(self.simulation.notes)  # The event trace starts at this index.

    @property
    def names(self) -> tuple[str, ...]:
        """The names of all nodes, including stopped nodes but not those that left or were removed."""
        return tuple(sorted(self.simulation.disks))

    @property
    def processes(self) -> dict[str, Literal["running", "paused", "stopped"]]:
        """The true state of each node's process, by name. `state` returns the opinions of other nodes."""
        nodes = self.simulation.nodes
        return {
            name: "stopped" if name not in nodes else "paused" if nodes[name].paused else "running"
            for name in self.names
        }

    @property
    def faulty_links(self) -> dict[tuple[str, str], int | None]:
        """The links that are cut or delayed, by sender and target. A value is the delay in ms, or None if cut."""
        network = self.simulation.network
        delays: dict[tuple[str, str], int | None] = {link: ms for link, (ms, _) in network.slow.items()}
        return dict(sorted((delays | dict.fromkeys(network.cut)).items()))

    @property
    def commit_count(self) -> int:
        """The number of times that a node has committed changes to its store."""
        return self._inspector.commit_count

    @property
    def time_ms(self) -> int:
        return self.simulation.time_ms

    def client(self, *, beside: str = "", deadline_ms: int = 5_000, via: str = "") -> VirtualClient:
        """Return a `zdynamo.Client` for use on the thread that runs the simulation.

        If `beside` names a node, the client is in that node's zone and on its side of any network partition.
        Otherwise it reaches every running node, and none is distant. If `via` names a node, the client is beside that
        node and also sends every request to it.
        """
        if via and beside:
            raise ValueError(f"via is {via} and beside is {beside}: pass only one, because via implies beside")
        if beside := beside or via:
            self._known(beside)
        random = Random(self._random.getrandbits(64))
        client = VirtualClient(
            self.simulation, self.names, random=random, beside=beside, deadline_ms=deadline_ms, via=via
        )
        self._lost_responses.intercept(client._virtual_driver)
        self._clients.append(client)
        return client

    def run(self, for_ms: int) -> None:
        """Advance virtual time. Raises: ValueError if `for_ms` is not an integer of 0 or more."""
        if not isinstance(for_ms, int) or for_ms < 0:
            raise ValueError(f"for_ms is {for_ms!r}: pass a duration of 0 or more whole milliseconds")
        self.simulation.run(for_ms)

    def run_until(self, condition: Callable[[], bool], at_most_ms: int = 60_000) -> None:
        """Advance virtual time until `condition` returns True. Raises: AssertionError on timeout."""
        if not callable(condition):
            raise TypeError(f"condition is {condition!r}: pass a function, such as a lambda")
        self._wait(lambda: () if condition() else ("the condition was not met",), at_most_ms)

    def wait_until_ready(self, at_most_ms: int = 60_000) -> None:
        """Run until the nodes agree on members and buckets and finish transferring data. Raises: AssertionError."""
        self._wait(self._readiness_problems, at_most_ms)

    def wait_until_down(self, name: str, seen_by: Iterable[str] = (), at_most_ms: int = 60_000) -> None:
        """Run until the nodes in `seen_by`, or all other running nodes, mark `name` down. Raises: AssertionError."""
        self._known(name)
        observers = [self._running(other) for other in seen_by]
        observers = observers or [other for other in self._unpaused() if other != name]

        def unmet_conditions() -> list[str]:
            seen = {other: self.state(other, name) for other in observers}
            return [f"{other} sees {name} as {state}" for other, state in seen.items() if state != "down"]

        self._wait(unmet_conditions, at_most_ms)

    def cut(self, one: str, other: str, *, one_way: bool = False) -> None:
        """Drop all messages between two nodes, or with `one_way` only those from `one` to `other`."""
        self._record_fault(f"cut {self._known(one)} {'to' if one_way else 'and'} {self._known(other)}")
        self.simulation.network.cut.update(_links(one, other, one_way=one_way))

    def isolate(self, name: str) -> None:
        """Cut off one node from all others."""
        self._record_fault(f"isolate {self._known(name)}")
        self.simulation.network.isolate(name, set(self.names) - {name})

    def split(self, *sides: Iterable[str]) -> None:
        """Partition the network, as in `split("ab", "c")`. Each node must be on exactly one side."""
        groups = [tuple(side) for side in sides]
        self.simulation.network.cut |= links_between(groups, self.names)
        self._record_fault(f"split {' | '.join(' '.join(group) for group in groups)}")

    def disturb(self, *, loss: float = 0.0, duplication: float = 0.0, delay_ms: tuple[int, int] = (1, 5)) -> None:
        """Set the probabilities of loss and duplication between nodes, and the delay range of all messages."""
        for name, probability in {"loss": loss, "duplication": duplication}.items():
            if not isinstance(probability, int | float) or not 0 <= probability <= 1:
                raise ValueError(f"{name} is {probability!r}: pass a probability from 0 to 1")
        is_pair = isinstance(delay_ms, tuple | list) and [type(each) for each in delay_ms] == [int, int]
        if not is_pair or not 0 <= delay_ms[0] <= delay_ms[1]:
            raise ValueError(f"delay_ms is {delay_ms!r}: pass a minimum and a maximum, such as (1, 5)")
        self._record_fault(f"disturb loss={loss} duplication={duplication} delay_ms={delay_ms}")
        network = self.simulation.network
        network.loss, network.duplication, network.delay_ms = loss, duplication, delay_ms

    def delay(self, one: str, other: str, ms: int, *, one_way: bool = False) -> None:
        """Make messages between two nodes take `ms` until `heal`, or with `one_way` only those from `one`."""
        if type(ms) is not int or ms < 0:
            raise ValueError(f"ms is {ms!r}: pass a whole number of milliseconds, 0 or more")
        if self._known(one) == self._known(other):
            raise ValueError(f"both ends of the link are {one}: name two different nodes")
        self._record_fault(f"delay {one} {'to' if one_way else 'and'} {other} by {ms} ms")
        links = _links(one, other, one_way=one_way)
        self.simulation.network.slow.update(dict.fromkeys(links, (ms, ms)))

    def reconnect(self, one: str, other: str) -> None:
        """Repair the cut or delayed link between two nodes, in both directions. Other links keep their faults."""
        self._record_fault(f"reconnect {self._known(one)} and {self._known(other)}")
        for link in ((one, other), (other, one)):
            self.simulation.network.cut.discard(link)
            self.simulation.network.slow.pop(link, None)

    def lose_response(self, nth: int = 1, *, bucket: str | None = None, fate: Fate = "applied") -> threading.Event:
        """Make the call of the `nth` write from now raise `OutcomeUnknown` immediately.

        Args:
            nth: Each key of a batch counts as one write, and so does a whole transaction. Lock renewals do not count.
                For the fate `applied`, nor do writes that fail, such as those with a false condition.
            bucket: Count only the writes to this bucket. The writes of all clients count.
            fate: The write is `applied` before the call raises, is `never` applied, or is applied `late`: after the
                next get of one of its keys has read the old value, and before that get returns.

        Returns:
            An event that is set once the response has been lost. With a fixture, the test fails if that never happens,
            unless it has called the event's `is_set` and a client has used `bucket`.
        """
        has_happened = self._lost_responses.plan(nth, bucket, fate)
        self._record_fault(f"lose the response to write {nth} from now ({fate})")
        return has_happened

    def heal(self) -> None:
        """Undo `cut`, `isolate`, `split`, `disturb`, `delay` and `lose_response`. Nodes and clocks are unaffected."""
        self._lost_responses.cancel()
        self._record_fault("heal")
        self.simulation.network.heal()

    def kill(self, name: str) -> None:
        """Crash a node, like `kill -9`. Committed writes survive, and uncommitted work is lost."""
        self._record_fault(f"kill {self._running(name)}")
        self.simulation.kill(name)

    def stop(self, name: str) -> None:
        """Stop a node gracefully, like SIGTERM. Use `wait_until_down` to wait until its peers notice."""
        self._record_fault(f"stop {self._running(name)}")
        self.simulation.stop(name)

    def cut_power(self, name: str) -> None:
        """Simulate a power failure. The node loses acknowledged writes only if `durability` is not `always`."""
        self._record_fault(f"cut power of {self._running(name)}")
        self.simulation.cut_power(name)

    def pause(self, name: str) -> None:
        """Freeze a node, like SIGSTOP. Its connections stay open, and its messages wait until `resume`."""
        if self.processes[self._running(name)] == "paused":
            raise ValueError(f"the node {name} is already paused: resume it first")
        self._record_fault(f"pause {name}")
        self.simulation.pause(name)

    def resume(self, name: str) -> None:
        """Let a paused node continue, like SIGCONT."""
        if self.processes[self._known(name)] != "paused":
            raise ValueError(f"the node {name} is not paused")
        self._record_fault(f"resume {name}")
        self.simulation.resume(name)

    def start(self, name: str, *, empty: bool = False) -> None:
        """Restart a stopped node without waiting for it to be ready. If `empty` is True, erase its data first."""
        self._known(name)
        if name in self.simulation.nodes:
            raise ValueError(f"the node {name} is running: stop it first")
        self._record_fault(f"start {name}{' with an empty disk' * empty}")
        if empty:
            self.simulation.lose_disk(name)
        self.simulation.start(name, *(other for other in self.names if other != name))

    def join(self, name: str, *, via: str = "") -> None:
        """Add a node that takes over a share of the keys. `wait_until_ready` waits for the rebalance.

        The new node knows only the address of the node `via`, or by default the addresses of all nodes.
        """
        self._require_unused(name)
        seeds = (self._known(via),) if via else self.names
        self._record_fault(f"join {name}")
        self._add(name, *seeds)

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
        if not isinstance(ms, int | float):
            raise ValueError(f"ms is {ms!r}: pass a whole number of milliseconds")
        self._record_fault(f"skew clock of {self._known(name)} by {ms} ms")
        self.simulation.clock_skew_ms[name] = ms

    def skip_time(self, ms: Duration) -> None:
        """Pause all nodes for `ms`, so that values and leases expire. With idle clients, this takes no real time.

        The simulation then runs for one more second, in which the nodes refuse requests that may have waited for them.
        """
        ms, names = check_skip(ms), self._unpaused()
        self._record_fault(f"skip {ms} ms")
        for name in names:
            self.simulation.pause(name)
        self.run(ms)
        for name in names:
            self.simulation.resume(name)
        self.run(AFTER_MS)

    def purge_tombstones(self) -> int:
        """Erase all tombstones from the running nodes, and return their number.

        Real nodes first prove that no older copy remains. This method skips the proof, so deleted values can return.
        """
        self._record_fault("purge tombstones")
        return sum(mechanisms.purge_tombstones(node.node) for node in self.simulation.nodes.values())

    def partition(self, key: str | bytes, *, bucket: str = DEFAULT_BUCKET) -> int:
        """Return the number of the partition that contains a key."""
        return partition_of_storage_key(self._inspector.storage_key(bucket, key))

    def owners(self, key: str | bytes, *, bucket: str = DEFAULT_BUCKET) -> list[str]:
        """Return the names of a key's owners in order of preference, according to the newest layout."""
        return self._inspector.owners(self.partition(key, bucket=bucket))

    def ring(self) -> Ring:
        """Return the owners of every partition, according to the newest layout."""
        return self._inspector.ring()

    def replicas(self, key: str | bytes, *, bucket: str = DEFAULT_BUCKET) -> dict[str, StoredCopy]:
        """Return the stored copies of a key by node name, including those of stopped nodes and fallbacks.

        Unlike a get, this sends no messages and repairs nothing. Nodes without a copy are omitted.
        """
        return self._inspector.copies(self._inspector.storage_key(bucket, key))

    def members(self, observer: str) -> dict[str, str]:
        """Return the members that a running node knows, including itself, with their states. See `state`."""
        view = self.simulation.nodes[self._running(observer)].view
        return dict(sorted((member.record.name, member.state) for member in (view.members if view else ())))

    def state(self, observer: str, name: str) -> str:
        """Return a running node's opinion of another: `alive`, `suspect`, `unreachable`, `down` or `unknown`."""
        return self.members(observer).get(self._known(name), "unknown")

    @contextmanager
    def trace(self, *topics: Topic) -> Iterator[list[Message]]:
        """Collect the messages that nodes and clients send during a `with` block, including lost messages.

        Args:
            topics: Any of `requests`, `membership`, `failure_detection`, `anti_entropy` and `maintenance` (partition
                transfers and tombstone reaping). The default is all topics. Read repairs and hints are `requests`.

        Raises:
            ValueError: A topic is unknown.

        Example:
            with sim.trace("requests") as messages:
                db.put("cart", ["milk"])
            print(*messages, sep="\\n")
        """
        with self._inspector.trace(topics) as messages:
            yield messages

    def story(self) -> list[str]:
        """Return the most recent injected faults and log events since the cluster formed, one per line."""
        notes = self.simulation.notes[self._formed :]
        noted = [(at, f"{name}: {note.name} {_fields(note.fields)}") for at, name, note in notes]
        lines = sorted([*self._faults, *noted], key=lambda entry: entry[0])
        return [f"{at:>8,} ms  {what}" for at, what in lines[-TRACE_LINES_MAX:]]

    def close(self) -> None:
        for client in self._clients:
            with suppress(WritesFailed):  # A test may have caused them on purpose.
                client.close()

    def _wait(self, unmet_conditions: Callable[[], Iterable[str]], at_most_ms: int) -> None:
        """Run until no unmet condition remains. Raises: AssertionError, which lists the conditions."""
        if not isinstance(at_most_ms, int | float):
            raise ValueError(f"at_most_ms is {at_most_ms!r}: pass a number of milliseconds")
        end_ms = self.time_ms + at_most_ms
        while problems := list(unmet_conditions()):
            if self.time_ms >= end_ms:
                raise AssertionError(f"timed out after {at_most_ms} ms (seed {self.seed}): {'; '.join(problems)}")
            self.simulation.run(self.simulation.tick_ms)

    def _readiness_problems(self) -> Iterator[str]:
        nodes = self.simulation.nodes
        for name, node in nodes.items():
            members = node.view.members if node.view else ()
            alive = {member.record.name for member in members if member.state == "alive"}
            for other in sorted(alive ^ nodes.keys()):
                actual = "running" if other in nodes else "not running"
                yield f"{name} sees {other} as {self.members(name).get(other, 'unknown')}, but {other} is {actual}"
            records = (member.record for member in members)
            yield from (f"{name} sees {each.name} leaving" for each in records if each.status == "leaving")
            if node.node.counters.get("partitions.recovering"):
                yield f"{name} is recovering partitions"
            if node.node.placement and node.node.placement.view.listens:
                yield f"{name} is waiting for contact from other members"
            if not _is_voting(node.node):
                yield f"{name} is waiting for a layout, a bucket or the right to vote"
        yield from (violation.what for violation in all_own(self.simulation))

    def _add(self, name: str, *seeds: str) -> None:
        """Start a node for the first time."""
        if self._has_fixed_ids and not self._inspector.has_ever_started(name):  # The ID of a removed node is barred.
            self.simulation.disks[name] = self.simulation.empty_disk()
            self.simulation.disks[name].kept = SavedMembership(node=random_id(Random(name)))
        self.simulation.start(name, *seeds)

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

    def _unpaused(self) -> list[str]:
        return [name for name, node in self.simulation.nodes.items() if not node.paused]

    def _require_unused(self, name: str) -> None:
        if not isinstance(name, str) or name in ("", CLIENT):
            raise ValueError(f"{name!r} cannot be the name of a node: use a name such as 'd'")
        if name in self.names:
            raise ValueError(f"a node named {name} already exists: choose another name")

    def _wait_until_removable(self, name: str) -> str:
        """Run until one running node marks `name` down, and return that node's name."""
        if self._known(name) in self.simulation.nodes:
            raise ValueError(f"the node {name} is running: use leave(), or call kill() first")
        if not self._unpaused():
            raise ValueError("no node is running: start one first")
        noticing = min(self._unpaused())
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


def simulate(*, seed: int = 0, without: Mechanism | Iterable[Mechanism] = (), **settings: Any) -> SimulatedCluster:
    """Return a ready simulated cluster, which runs the production protocol on the calling thread.

    Args:
        seed: Determines message delays and all other random choices, except the owners of each key.
        without: The mechanisms to disable: `gossip`, `indirect_pings`, `hinted_handoff`, `read_repair` or
            `anti_entropy`. The last three all repair replicas, so disable two to observe the third. Without
            `hinted_handoff`, fallbacks also refuse writes. Without `gossip`, start with one node and call `join`.
            Without `neighbour_placement`, the cluster has scattered placement.
        **settings: The attributes of `Shape`, such as `nodes=5`.

    Raises:
        ConfigError: A setting is unknown or invalid.
        ValueError: The seed or a mechanism is invalid.

    Example:
        sim = simulate(nodes=5, without="read_repair")
        sim.client().put("cart", ["milk"])
        print(sim.owners("cart"), sim.replicas("cart"))
    """
    known = [each.name for each in fields(Shape)]
    if unknown := sorted(settings.keys() - known):
        raise ConfigError(f"there is no setting {unknown[0]}: the settings are seed, without, {', '.join(known)}")
    return SimulatedCluster(seed, Shape(**settings), without=without, has_fixed_ids=True)


def _simulation(seed: int, shape: Shape) -> Simulation:
    """Create a simulator with the same settings as an in-process cluster built from `shape`."""
    config = shape.config("a", "inproc://a")
    if config.cluster.partitions * shape.copies < shape.nodes:
        raise ConfigError(f"partitions is {shape.partitions}, so some nodes would own none: use more, or fewer nodes")
    simulation = Simulation(
        seed,
        n=shape.copies,
        partitions=config.cluster.partitions,
        min_members=shape.nodes,
        limits=limits_of(config),
    )
    simulation.timing, simulation.zones = timing_of(config), dict(shape.zones)
    simulation.priorities, simulation.network.round_trips_ms = dict(shape.priorities), dict(shape.round_trips_ms)
    simulation.durability = config.storage.durability
    simulation.buckets = tuple(rules.to_section(name) for name, rules in config.buckets.items())
    return simulation


def _links(one: str, other: str, *, one_way: bool) -> list[tuple[str, str]]:
    return [(one, other)] if one_way else [(one, other), (other, one)]


def _is_voting(node: Node) -> bool:
    """Return True if the node's linearizable buckets are active and it can vote in all of its partitions."""
    return not (node.placement is None or node.buckets.awaited or node.replica.votes.not_voting(node.placement))


def _fields(fields: dict[str, Any]) -> str:
    return " ".join(f"{key}={value}" for key, value in fields.items())
