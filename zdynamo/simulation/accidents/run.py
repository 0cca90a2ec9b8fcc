"""A seeded run in which several nodes start empty, and their disks or backups return later, in any order.

Clients write and delete, tombstones are reaped, and nodes join meanwhile. Until an operator accepts the loss, a strict
read must be right or fail. Every write that is still on a disk must be readable afterwards. Then one stale disk
returns to the recovered cluster, and must revive no deleted key.
A node with an old layout misplaces the keys of a grouped bucket, and must move them. Finally, half of the runs revert
several nodes to snapshots, after which a strict read must again be right or fail.
"""

from collections.abc import Collection, Container, Iterator, Sequence
from functools import partial
from random import Random

from msgspec.structs import replace

from zdynamo.core.ring.majorities import missing_majorities
from zdynamo.protocol.client import RecoverPartitions
from zdynamo.protocol.cluster import Bucket, ClusterBucket
from zdynamo.simulation.accidents.workload import LINEARIZABLE, AccidentWorkload
from zdynamo.simulation.backups import as_rejoining
from zdynamo.simulation.checks import cluster_invariants
from zdynamo.simulation.checks.client_invariants import Violation
from zdynamo.simulation.checks.cluster_invariants import RECORDS_END, Audit
from zdynamo.simulation.checks.history import Key
from zdynamo.simulation.checks.register_invariants import all_vote
from zdynamo.simulation.checks.trace import format_trace
from zdynamo.simulation.disk import Disk
from zdynamo.simulation.faults.members import CANCELLED_JOIN, cancel_join
from zdynamo.simulation.faults.schedule import FaultRecord
from zdynamo.simulation.latency.workload import BUCKETS
from zdynamo.simulation.run_base import CONVERGENCE_MS, POLL_MS, ProductionRun, RunPlan, enough_partitions
from zdynamo.simulation.simulator import Simulation
from zdynamo.simulation.virtual_driver import VirtualDriver

NODES = (3, 4, 5, 5)
CALL_INTERVAL_MS = 150
SHARING_MS = 3_000  # The time in which all owners must learn of a loss.
MARKS_HEARD_MS = 3_000  # The time in which all members hear a mark that covers a write.
PACE = 0.2  # Each pause between two faults lasts up to this share of the time of an eventually consistent run.
GROUPED = ClusterBucket(Bucket("grouped"), state="creating", grouped=True)


def _intact(simulation: Simulation, partitions: Container[int] | None = None) -> Iterator[Violation]:
    """Check that no owner still refuses the strict reads of these partitions, which default to all."""
    for name, process in simulation.nodes.items():
        for number in process.node.replica.partitions.lacking_writes:
            if partitions is None or number in partitions:
                yield Violation("serves-again", f"{name} still refuses strict reads of partition {number}")


def _refilled(first_owners: Sequence[Collection[str]], lost: set[str], simulation: Simulation) -> Iterator[Violation]:
    """Check that a partition needs no operator if it has kept its owners, and at most one of their disks is lost."""
    pairs = enumerate(zip(first_owners, cluster_invariants.owners_by_partition(simulation), strict=True))
    return _intact(simulation, {number for number, (old, new) in pairs if {*old} == {*new} and len(lost & {*old}) < 2})


def _records(disk: Disk) -> dict[bytes, bytes]:
    return dict(disk.store.scan(b"", RECORDS_END))


CONVERGED: list[Audit] = [
    cluster_invariants.ready,
    cluster_invariants.hints_drained,
    cluster_invariants.convergence,
    all_vote,
    _intact,
]


class AccidentRun(ProductionRun):
    """Half of the runs have no linearizable bucket, because a partition cannot move without its voting majority."""

    def __init__(self, plan: RunPlan, versions_of: Key | None = None) -> None:
        super().__init__(plan, NODES)
        simulation = self.simulation
        simulation.partitions = enough_partitions(4, nodes=len(self._names) + 2)
        simulation.limits = replace(simulation.limits, reap_interval_ms=self._random.choice((300, 1_000)))
        simulation.timing = replace(simulation.timing, heartbeat_ms=400, ping_ms=1_000)
        simulation.durability = Random(f"durability of {plan.seed}").choice(("always", "interval"))
        simulation.make_disk = self._make_disk
        buckets = {each.name if isinstance(each, Bucket) else each.settings.name: each for each in (*BUCKETS, GROUPED)}
        if self._toss_coin():
            del buckets[LINEARIZABLE]
        simulation.buckets = tuple(buckets.values())
        client = VirtualDriver(simulation, self._names, random=self._random)
        self._workload = AccidentWorkload(client, ["default", *buckets], self._random, self._result)

    def trace(self, key: Key | None) -> list[str]:
        lines = [line for place, line in self._workload.lines if place == key]
        return list(format_trace([], self._result.faults, lines))

    def _exercise(self) -> None:
        self._wait_for(CONVERGED)
        self._work()
        victims = self._random.sample(self._names, max(2, len(self._names) - self._random.choice((1, 1, 2))))
        backups = {name: self._back_up(name) for name in victims if self._toss_coin()}
        self._perhaps_cancel_join()
        self._perhaps_join()
        first_owners = cluster_invariants.owners_by_partition(self.simulation)
        disks = self._start_empty(victims) | backups
        self._read_all(is_final=False)
        owners = cluster_invariants.owners_by_partition(self.simulation)
        self._perhaps_join()
        has_moved = owners != cluster_invariants.owners_by_partition(self.simulation)
        self._result.coverage["runs with a rebalance among empty owners"] += has_moved
        returned = self._return_disks(disks)
        lost = set(victims).difference(returned).union(backups)
        self._wait_for([partial(_refilled, first_owners, lost)])
        self._recover()
        self._read_all()
        self._return_one_stale_disk()
        self._read_all()
        self._write_under_old_layout()
        self._read_all()
        if self._toss_coin():
            self._revert_owners()
            self._read_all()

    def _start_empty(self, victims: list[str]) -> dict[str, Disk]:
        """Restart nodes without their disks, and return those. One node misses the last writes before that."""
        survivors = [name for name in self._names if name not in victims]
        self.simulation.network.isolate(self._random.choice([victims[0], *survivors]), self.simulation.disks)
        self._work()
        disks = {name: self.simulation.disks[name] for name in victims}
        self.simulation.network.heal()
        if self._toss_coin():  # The mounts fail after a blackout.
            if self.simulation.durability == "interval":
                self._workload.before_power_cut(emptied=set(victims))
            for name in survivors:
                self.simulation.cut_power(name)
                self._restart(name, self.simulation.disks[name], fault="power-cut")
        self._workload.before_loss()
        for name in victims:
            self._restart(name, self._make_disk(name), fault="start-empty")
        self._wait_for([cluster_invariants.one_view])
        self._work()
        self._work()
        return disks

    def _return_disks(self, disks: dict[str, Disk]) -> list[str]:
        """Reattach all disks or all but one, in any order, some together and some after a pause. Return the nodes."""
        self._workload.have_disks_returned = True
        names = self._random.sample(sorted(disks), len(disks) - self._toss_coin())
        for name in names:
            self._restart(
                name, disks[name], fault="backup-returns" if disks[name].kept.is_rejoining else "disk-returns"
            )
            if self._toss_coin():
                self._work()
        self._wait_for([cluster_invariants.one_view])
        self._work()
        return names

    def _recover(self) -> None:
        """Check that no key has gone back in time, and then act like `zdynamo bucket recover`."""
        self._read_all(is_final=False)
        self._workload.forget_destroyed()
        self._wait_for(CONVERGED, recovers=True)

    def _return_one_stale_disk(self) -> None:
        self.simulation.run(SHARING_MS)
        name = self._random.choice(self._names)
        stale = self.simulation.disks[name].copy()
        for key in list(self._workload.labels)[::2]:
            self._workload.delete(key)
        self._wait_for([*CONVERGED, cluster_invariants.reaped])
        self._restart(name, stale, fault="old-copy")
        self._wait_for(CONVERGED)

    def _write_under_old_layout(self) -> None:
        """Write to a grouped bucket through an isolated node whose layout predates it. The node misplaces the keys."""
        simulation = self.simulation
        name = self._random.choice(self._names)
        disk = simulation.disks[name]
        old_membership = disk.kept
        self._workload.create_late_bucket()
        self._wait_for(CONVERGED)
        disk.kept = old_membership
        simulation.network.isolate(name, simulation.disks)
        self._restart(name, disk, fault="old-layout")
        node = simulation.nodes[name].node
        simulation.run_until(lambda: not node.clock_monitor.refusal)
        self._workload.write_to_late_bucket(only_at=name)
        self._wait_for([])
        simulation.network.heal()
        self._wait_for(CONVERGED)
        self._result.coverage["records relocated"] = node.counters["buckets.records_relocated"]

    def _revert_owners(self) -> None:
        """Revert several nodes together. Another has heard their later marks, but misses their last writes."""
        simulation = self.simulation
        witness, *others = self._random.sample(sorted(simulation.nodes), len(simulation.nodes))
        victims = others[: self._random.randint(2, len(others))]
        snapshots = {name: simulation.disks[name].copy(snapshot=self._toss_coin()) for name in victims}
        self._work()
        # Until a node stores a write, it has no later mark, and no member can know of its reversion.
        while not self._result.violations and any(
            _records(simulation.disks[name]) == _records(snapshots[name]) for name in victims
        ):
            self._work()
        simulation.run(MARKS_HEARD_MS)
        simulation.network.isolate(witness, simulation.disks)
        self._work()
        self._wait_for([])
        owners = cluster_invariants.owners_by_partition(simulation)
        self._workload.before_loss()
        simulation.network.heal()
        for name in victims:
            self._restart(name, snapshots[name], fault="owners-reverted")
        self._read_all(is_final=False)
        self._wait_for([cluster_invariants.one_view, partial(_refilled, owners, set(victims))])
        self._result.coverage["runs with several reverted owners"] = 1
        self._recover()

    def _perhaps_cancel_join(self) -> None:
        if self._toss_coin():
            self._restart("new", self._make_disk("new"), fault=CANCELLED_JOIN)
            cancel_join(self.simulation, "new")
            self._work()
            self.simulation.run_until(lambda: "new" not in self.simulation.disks, CONVERGENCE_MS)

    def _perhaps_join(self) -> None:
        if self._toss_coin():
            name = f"j{len(self.simulation.disks)}"
            self._restart(name, self._make_disk(name), fault="join")
            self._wait_for([cluster_invariants.one_view])
        self._work()

    def _back_up(self, name: str) -> Disk:
        view = self.simulation.nodes[name].view
        assert view is not None
        return as_rejoining(self.simulation.disks[name].copy(), view)

    def _restart(self, name: str, disk: Disk, *, fault: str) -> None:
        simulation = self.simulation
        simulation.kill(name)
        simulation.disks[name] = disk
        simulation.start(name, *sorted(simulation.disks.keys() - {name}))
        self._result.faults.append(FaultRecord(fault, name, simulation.time_ms))

    def _work(self) -> None:
        for _ in range(1 + int(self._random.random() * self.plan.seconds * 1_000 * PACE / CALL_INTERVAL_MS)):
            self._workload.make_random_calls()
            self.simulation.run(CALL_INTERVAL_MS)

    def _read_all(self, *, is_final: bool = True) -> None:
        for key in list(self._workload.labels):
            self._workload.read(key, is_final=is_final)
        self._wait_for([])

    def _wait_for(self, audits: list[Audit], *, recovers: bool = False) -> None:
        """Run until all calls have ended and the audits pass, or else record their violations."""
        simulation = self.simulation
        for _ in range(CONVERGENCE_MS // POLL_MS):
            simulation.run(POLL_MS)
            is_done = not self._workload.client.pending and not any(any(audit(simulation)) for audit in audits)
            if is_done or self._result.violations:
                return
            if recovers:
                self._request_recovery()
        self._result.violations += [violation for audit in audits for violation in audit(simulation)]

    def _request_recovery(self) -> None:
        nodes = [each.node for each in self.simulation.nodes.values()]
        not_voting = {
            each.placement.me: each.replica.votes.not_voting(each.placement) for each in nodes if each.placement
        }
        layout = self.simulation.views[0].layout
        lacking = {number for each in nodes for number in each.replica.partitions.lacking_writes}
        if partitions := tuple(sorted(lacking.union(missing_majorities(layout, not_voting).incomplete))):
            self._result.coverage["runs with a forced recovery"] = 1
            for name in self.simulation.nodes:
                self.simulation.request(
                    name, RecoverPartitions(bytes(16), "", layout.number, partitions), lambda _: None
                )

    def _make_disk(self, name: str) -> Disk:
        disk = self.simulation.empty_disk()
        disk.store.watch = partial(self._workload.on_commit, name)
        return disk

    def _toss_coin(self) -> bool:
        return self._random.random() < 0.5
