"""Checks that every call that can succeed does, while a fault lasts.

The phase begins with a converged cluster, and uses its own buckets. Clients in different places make occasional calls
while the nodes notice the fault. After ten seconds, each client makes every kind of call. From the first moment of the
fault, a call must succeed if its client reaches a node that reaches the quorum. Only sloppy quorums include fallbacks,
but in every bucket, a put must leave a hint for an owner that is down.
"""

from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from random import Random

from msgspec.structs import replace

from zdynamo.client.api.steps import Pause, Steps
from zdynamo.client.api.validation import UNSENT, make_get, make_put
from zdynamo.client.values import encode_value
from zdynamo.core.settings import NodeLimits
from zdynamo.errors import RequestError
from zdynamo.protocol.client import BucketChanged, ChangeBucket
from zdynamo.protocol.keyspace import partition_of
from zdynamo.simulation.availability.probes import (
    BUCKET_CREATIONS,
    EXACT,
    PLAIN,
    STORED_KEYS,
    VALUE,
    WATCHED,
    LocatedClient,
    Probe,
    Probes,
)
from zdynamo.simulation.availability.quorums import has_quorum, hides_bridge
from zdynamo.simulation.checks import cluster_invariants
from zdynamo.simulation.checks.client_invariants import Violation, text
from zdynamo.simulation.checks.cluster_invariants import Audit
from zdynamo.simulation.checks.register_invariants import all_vote
from zdynamo.simulation.checks.watch_invariants import WatchHistory
from zdynamo.simulation.convergent.consumer import Consumer
from zdynamo.simulation.faults.kinds import KINDS
from zdynamo.simulation.faults.lasting import LASTING_KINDS, POWER_CUT_ALL, POWER_RETURNS_MS, SLOW_SYNC
from zdynamo.simulation.faults.schedule import End, FaultSchedule, FaultSkipped
from zdynamo.simulation.scripts import DEFAULT_DEADLINE_MS, RETRY_MS, Scripts, call, until_answered
from zdynamo.simulation.simulator import Simulation

NOTICED_MS = 10_000  # The nodes have noticed a fault by this time.
RESTARTED_MS = 1_000  # The same after the last node has restarted from a power cut.
SPREAD_MS = 1_000  # Each client then starts every kind of call within this time.
EARLY_CALLS = (0, 3, 10)  # How many calls a client makes before that.
TWO_FAULTS_RATIO = 0.3  # The share of faults that get a second, concurrent one.
REPEAT_RATIO = 0.2  # The share of runs in which another fault follows, which meets clients that have adapted.
ALONE = (SLOW_SYNC, POWER_CUT_ALL)  # These faults have their own checks, and are not combined with others.
LONG_KILL = "long-kill"
PREPARED_MS = 60_000
CHANGE_DEADLINE_MS = 60_000  # That of `zdynamo bucket create`.
CHANGE_SYNCS_MAX = 400  # A bucket or membership change must finish within the duration of this many fsyncs.

Until = Callable[[list[Audit], int], bool]  # Runs until the audits pass. At the time limit, it reports violations.


class AvailabilityPhase:
    """The lasting faults of a run, and the clients that must not notice them."""

    def __init__(self, faults: FaultSchedule, random: Random, until: Until) -> None:
        self.violations: list[Violation] = []
        self.counts: Counter[str] = Counter()
        self._simulation = simulation = faults.simulation
        self._faults = faults
        self._random = random
        self._until = until
        self._probes = Probes(simulation, random)
        self._required = Scripts(simulation)  # The calls that must succeed.
        self._optional = Scripts(simulation)
        self._restarting_until_ms = 0  # After a power cut of all machines.
        self._without_data: set[str] = set()  # These nodes have lost their disks, and count towards no quorum.
        self._missed_puts: list[bytes] = []  # The keys of those that began while an owner was stopped.
        self._clients: dict[str, LocatedClient] = {}  # By description.
        self._operator = LocatedClient(simulation, random, tuple(sorted(simulation.disks)))

    def run(self, kinds: list[str]) -> None:
        """Inject lasting faults of the given kinds, check the calls, and end the faults."""
        self._connect()
        if self.prepare():
            watcher = self._random.choice(list(self._clients))
            history = WatchHistory(name="probe", bucket=EXACT, key=WATCHED, is_prefix=self._random.random() < 0.5)
            consumer = Consumer(
                self._simulation, self._random, lambda: self._clients[watcher], history, (DEFAULT_DEADLINE_MS,)
            )
            for _ in range(1 + (self._random.random() < REPEAT_RATIO)):
                if not self._is_healthy() or not self._endure(kinds, watcher, history):
                    break
            self.violations += consumer.check()
            consumer.close()
        self._close()

    def _close(self) -> None:
        self._optional.abandon()
        for client in (self._operator, *self._clients.values()):
            client.close()

    def prepare(self) -> bool:
        """Create the buckets, and store the keys on all owners' disks. Return True if that succeeds."""
        simulation, stored = self._simulation, encode_value(VALUE)

        def steps() -> Steps:
            for creation in BUCKET_CREATIONS:
                yield from _until_changed(creation)
            for key in STORED_KEYS:
                self._required.start(until_answered(make_put(key, stored, PLAIN, pw=simulation.n)), self._operator)
                self._required.start(until_answered(make_put(key, stored, EXACT)), self._operator)

        self._required.start(steps(), self._operator)
        if not self._until([self._required.finished], PREPARED_MS) or not self._is_healthy():
            return False
        for disk in simulation.disks.values():
            disk.store.sync()
        return True

    def _is_healthy(self) -> bool:
        audits: list[Audit] = [cluster_invariants.one_view, cluster_invariants.settled, all_vote]
        if self._simulation.n == 2:  # A moving partition then needs every new owner, which `has_quorum` ignores.
            audits.append(cluster_invariants.all_own)
        return self._until(audits, PREPARED_MS)

    def _connect(self) -> None:
        """Create two external clients, which reach all nodes or only some, and two that are colocated with nodes."""
        random, names = self._random, sorted(self._simulation.disks)
        some = sorted(random.sample(names, random.randint(1, len(names) - 1)))
        places = {"a client of all nodes": ("", names), f"a client of only {', '.join(some)}": ("", some)}
        places |= {f"a client beside {name}": (name, names) for name in random.sample(names, 2)}
        for description, (beside, reached) in places.items():
            first = beside or random.choice(reached)
            seeds = random.choice((reached, [first])) if first in self._simulation.nodes else reached
            client = self._clients[description] = LocatedClient(self._simulation, random, tuple(seeds), beside)
            client.unreachable.update({*names} - {*reached})
            self._required.start(until_answered(make_get(b"absent", PLAIN)), client)  # It learns the other addresses.

    def _endure(self, kinds: list[str], watcher: str, history: WatchHistory) -> bool:
        """Check the calls, and the watch of the client `watcher`, under one or two faults. Return True if all pass."""
        simulation, random = self._simulation, self._random
        kind, others = random.choice(kinds), [each for each in kinds if each not in ALONE]
        if kind == SLOW_SYNC and not self._restore_rollback_delay():
            return False
        ends: list[End] = [self._faults.inject(kind, LASTING_KINDS[kind])[1]]
        if kind not in ALONE and random.random() < TWO_FAULTS_RATIO:
            second = random.choice(others)
            with suppress(FaultSkipped):
                ends.append(self._faults.inject(second, LASTING_KINDS[second])[1])
        sync_ms = max(disk.sync_ms for disk in simulation.disks.values())  # A node that has left may exit later.
        after_ms = POWER_RETURNS_MS + RESTARTED_MS if kind == POWER_CUT_ALL else NOTICED_MS
        if kind == POWER_CUT_ALL:
            self._restarting_until_ms = simulation.time_ms + after_ms
        self._missed_puts.clear()
        self._schedule_calls(after_ms)
        watch = self._probes.watch(history)
        simulation.at(simulation.time_ms + after_ms, self._call, watcher, self._clients[watcher], "watches", watch)
        simulation.run(after_ms + SPREAD_MS)
        has_passed = self._until([self._required.finished], PREPARED_MS)
        if has_passed and kind == SLOW_SYNC:
            has_passed = self._change_cluster(at_most_ms=CHANGE_SYNCS_MAX * sync_ms)
        if has_passed and kind == LONG_KILL and len(ends) == 1:  # A second fault can lose a hint in transit.
            self.counts["puts whose hints were checked"] += len(self._missed_puts)
            has_passed = self._until([self._hints_stored], DEFAULT_DEADLINE_MS)
        for end in ends:
            end()
        return has_passed and not self.violations

    def _restore_rollback_delay(self) -> bool:
        """Restart the nodes with the real delay, if the run has shortened it. Return True once they are healthy.

        The short delay ends within one slow fsync, so every move to a node with such a disk would be rolled back.
        """
        simulation = self._simulation
        limits = replace(simulation.limits, rollback_ms=NodeLimits().rollback_ms)
        if limits == simulation.limits:
            return True
        simulation.limits = limits
        self._faults.restart_all()
        simulation.run(RESTARTED_MS)
        return self._is_healthy()

    def _schedule_calls(self, after_ms: int) -> None:
        simulation, random, kinds = self._simulation, self._random, self._probes.kinds
        for description, client in self._clients.items():
            for kind in random.choices(list(kinds), k=random.choice(EARLY_CALLS)):
                at_ms = simulation.time_ms + random.randrange(after_ms)
                simulation.at(at_ms, self._call, description, client, kind, kinds[kind]())
            for kind, probe in kinds.items():
                at_ms = simulation.time_ms + after_ms + random.randrange(SPREAD_MS)
                simulation.at(at_ms, self._call, description, client, kind, probe())
        new = LocatedClient(simulation, random, tuple(sorted(simulation.disks)))  # Its first call connects it.
        kind = random.choice(list(kinds))
        simulation.at(simulation.time_ms + after_ms, self._call, "a new client", new, kind, kinds[kind]())

    def _call(self, description: str, client: LocatedClient, kind: str, probe: Probe) -> None:
        simulation = self._simulation
        partition = partition_of(probe.bucket.encode(), probe.key, simulation.partitions)
        owners = cluster_invariants.owners_by_partition(simulation)[partition]
        reached = list(filter(client.reaches, sorted(simulation.nodes)))
        can_serve = partial(has_quorum, simulation, without=self._without_data, leaving=self._faults.leaving)
        coordinators = [name for name in reached if can_serve(name, owners, probe.quorum)]
        if simulation.time_ms < self._restarting_until_ms:  # [exemption: power-returns]
            coordinators = []
        # [exemption: slow-bridge]
        if probe.quorum == "update" and hides_bridge(simulation, owners, reached, coordinators):
            coordinators = []
        if coordinators:
            self.counts[f"available {kind}"] += 1
            if kind == "puts" and not simulation.nodes.keys() >= set(owners):
                self._missed_puts.append(probe.key)
            self.counts["available calls during recovery"] += any(cluster_invariants.settled(simulation))
        else:
            self.counts["calls without a quorum"] += 1
        scripts = self._required if coordinators else self._optional
        scripts.start(self._checked(f"{description} (owners {', '.join(owners)})", kind, probe, coordinators), client)

    def _checked(self, client: str, kind: str, probe: Probe, coordinators: list[str]) -> Steps:
        """Make a call. Its result must be right, and it must not fail if any of the `coordinators` has its quorum."""
        place, begin_ms = (probe.bucket, probe.key), self._simulation.time_ms
        what = f"one of the {kind}, on {text(probe.key)} at {begin_ms} ms by {client},"
        try:
            if not (yield from probe.steps):
                self.violations.append(Violation("regular-reads", f"{what} had a wrong result", place))
        except RequestError as error:
            if coordinators:
                description = f"{what} failed although {', '.join(coordinators)} could serve it: {error}"
                self.violations.append(Violation("availability", description, place))

    def _hints_stored(self, simulation: Simulation) -> Iterator[Violation]:
        hints = [each.node.replica.hints for each in simulation.nodes.values()]
        for key in self._missed_puts:
            if not any(each.targets_of(simulation.storage_key(PLAIN, key)) for each in hints):
                yield Violation("hinted-handoff", f"no node has a hint for the put of {text(key)}", (PLAIN, key))

    def _change_cluster(self, at_most_ms: int) -> bool:
        """Return True if a join, a leave or a bucket change finishes, although every vote takes seconds."""
        simulation, kind = self._simulation, self._random.choice(("join", "leave", "bucket", "bucket"))
        if kind in KINDS:
            with suppress(FaultSkipped):
                _, end = self._faults.inject(kind, KINDS[kind])
                end()
                self.counts["membership changes with slow syncs"] += 1
                member = self._faults.log[-1].what
                for client in self._clients.values():
                    if client.unreachable and kind == "join":  # A client of only some nodes gains no other.
                        client.unreachable.add(member)  # [exemption: partial-reach]
                rebalanced = partial(_rebalanced, member=member, is_joining=kind == "join")
                return self._until([rebalanced], at_most_ms)
        creation = ChangeBucket(UNSENT, "", 0, f"slow-{simulation.time_ms}", "create", conflict="lww")
        self._required.start(_until_changed(creation), self._operator)
        self.counts["bucket changes with slow syncs"] += 1
        return self._until([self._bucket_created], at_most_ms)

    def _bucket_created(self, simulation: Simulation) -> Iterator[Violation]:
        if any(self._required.finished(simulation)):
            yield Violation("availability", "a bucket change does not finish while syncs are slow")


def _rebalanced(simulation: Simulation, member: str, *, is_joining: bool) -> Iterator[Violation]:
    """Check that every other node has a final layout with, or without, the member."""
    for name, node in sorted(simulation.nodes.items()):
        if node.view and name != member:
            layout = node.view.layout
            names = {node.members.get(each.id) for each in layout.members}  # With few partitions, some own none.
            if layout.step != "rest" or (member in names) != is_joining:
                yield Violation("availability", f"a membership change does not finish on {name} while syncs are slow")


def _until_changed(request: ChangeBucket) -> Steps:
    while not isinstance((yield call(request, CHANGE_DEADLINE_MS)), BucketChanged):
        yield Pause(RETRY_MS)
