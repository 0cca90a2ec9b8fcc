"""A seeded run of transactions. It is short and has few keys, so that they conflict and thousands of seeds are cheap.

A third of the faults are timed by the steps of transactions. Meanwhile, an operator drops and re-creates a bucket that
some of them write. Afterwards, one more coordinator stops together with its client, and another client needs its keys.
Some runs also check that no call starves while six clients keep the accounts busy.
"""

from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from random import Random

from msgspec.structs import replace

from zdynamo.client.api.buckets.drop import Drop
from zdynamo.client.api.steps import Pause, Steps
from zdynamo.core.records.dots import BIRTH_BYTES
from zdynamo.core.records.record import decode_record
from zdynamo.core.records.register import Register, decode_register, stamp_of
from zdynamo.core.settings import NodeLimits
from zdynamo.errors import RequestError
from zdynamo.protocol.keyspace import RECORDS_BUCKET
from zdynamo.simulation.checks import cluster_invariants, serializability
from zdynamo.simulation.checks.client_invariants import Violation
from zdynamo.simulation.checks.cluster_invariants import RECORDS_END, place_of, records
from zdynamo.simulation.checks.history import Key
from zdynamo.simulation.checks.register_invariants import no_registers
from zdynamo.simulation.checks.serializability import Call
from zdynamo.simulation.checks.trace import Line, format_trace
from zdynamo.simulation.clients import UnreliableDriver, connect
from zdynamo.simulation.faults.members import CHANGE_RETRY_MS
from zdynamo.simulation.faults.schedule import FaultSchedule
from zdynamo.simulation.faults.steps import INTERRUPTIONS, STEP_KINDS
from zdynamo.simulation.faults.votes import LOST_MAJORITY
from zdynamo.simulation.linearizable.administrator import Administrator
from zdynamo.simulation.linearizable.run import CONVERGED
from zdynamo.simulation.run_base import CONVERGENCE_MS, REAPED_MS, Run, RunPlan, choose_fault_kinds, enough_partitions
from zdynamo.simulation.scripts import DEFAULT_DEADLINE_MS, Scripts
from zdynamo.simulation.simulator import START_WALL_MS, Simulation
from zdynamo.simulation.transactions.operations import ACCOUNTS, BANK, JOURNALS, LEDGER, LOG, SCRATCH
from zdynamo.simulation.transactions.workload import RETENTION_MS, Session, TransactionWorkload
from zdynamo.simulation.upgrades import finalized
from zdynamo.simulation.virtual_driver import VirtualDriver

PACE = 0.125  # The workload and each fault last this share of their time in an eventually consistent run.
CLUSTERS = ((3, 3),) * 5 + ((3, 4),) * 3 + ((3, 5), (5, 5))  # N and the number of nodes
CLIENTS = 3
THINK_MS = (30, 150)  # Twice the mean pause between two actions of a session.
DROP_RATIO = 0.2  # The share of runs in which the operator drops a bucket.
REAPING_RATIO = 0.2  # The share of runs that finally skip the retention of all records.
CONTENTION_RATIO = 0.2  # The share of runs that check for starvation.
UPGRADE_MS = 200  # The upgrade is finalized early, because no transaction can run before that.
ABANDONED_MS = 100  # Enough for all steps of a transaction.
WAIT_MS_MAX = 1_300  # For a transaction that needs the keys of a stopped coordinator.


class TransactionRun(Run):
    """The history must be strictly serializable, also after a restore, and no transaction may stay unfinished."""

    poll_ms = 100
    pace = PACE
    availability_ratio = 0
    stays_down_ratio = 0
    failed_join_ratio = 0.2

    def __init__(self, plan: RunPlan, versions_of: Key | None = None) -> None:
        """Derive the run from the plan's seed. Its trace covers every key, not only `versions_of`."""
        random = self._random = Random(plan.seed)
        n, count = random.choice(CLUSTERS)
        count = plan.nodes or count
        n = n if n <= count else 3
        limits = NodeLimits(
            r=n // 2 + 1,
            w=n // 2 + 1,
            reap_interval_ms=random.choice((100, 300)),
            repair_interval_ms=1_000,
            receipt_ms=random.choice((400, 1_500, 60_000)),
            receipts_max=random.choice((2, 8, 512)),
        )
        partitions = enough_partitions(random.choice((2, 4)), count, n)
        simulation = Simulation(random.getrandbits(64), n=n, partitions=partitions, min_members=count, limits=limits)
        simulation.timing = replace(simulation.timing, heartbeat_ms=600, ping_ms=1_500)
        chosen = choose_fault_kinds(plan, random, excluded={LOST_MAJORITY})
        faults = FaultSchedule(simulation, self._fork(), chosen, losses=n // 2, lanes=random.randint(1, 3), pace=PACE)
        faults.add_kinds({name: kind for name, kind in STEP_KINDS.items() if name in plan.faults})
        super().__init__(plan, random, simulation, faults, count)
        simulation.durability = random.choice(("always", "interval", "never"))
        self.workload = TransactionWorkload(simulation)
        self._scripts = Scripts(simulation)
        self._cluster = ""
        self._labels: list[str] | None = None  # Those in the final journals.
        self._commits: list[tuple[int, str, bytes, bytes | None]] = []  # Time, node, storage key and stored record.

    def exercise(self) -> bool:
        has_worked = self.work() and self._sweep() and self._abandon_transfer() and self._contend()
        self._labels = self._read_labels() if has_worked else None
        return self._labels is not None and (self._random.random() >= REAPING_RATIO or self._reap_records())

    def check(self) -> Iterator[Violation]:
        workload = self.workload
        self.coverage.update(workload.coverage)
        yield from (*workload.violations, *workload.ranges.violations)
        if self._labels is not None:
            unknown = {label for call in workload.history if call.outcome == "unknown" for label in call.runs}
            self.coverage["unknown outcomes that committed"] += len(unknown.intersection(self._labels))
            yield from serializability.check(workload.history, self._labels)

    def outcomes(self) -> Iterator[tuple[str, str]]:
        return iter(self.workload.outcomes)

    def trace(self, key: Key | None) -> list[str]:
        lines: list[Line] = [(int(call.called), f"> {call}") for call in self.workload.history]
        lines += [(ms, f"  {name} stores {_format(each, stored)}") for ms, name, each, stored in self._commits]
        return list(format_trace([], self.faults.log, lines))

    def begin_from_backup(self) -> None:
        """Restore the backup. The new cluster must complete or abandon every transaction that was in progress."""
        history = self.workload.history
        history[:] = [call.as_of_backup(self.backup.began_ms, self.backup.ended_ms + 1) for call in history]
        if self.backup.omits_nodes:  # The operator must notice that a removal has finished, or would repeat it.
            self.simulation.run(CHANGE_RETRY_MS)
        self.backup.restore()
        self.upgrade.begin(0)  # The backup may predate the upgrade.
        self.coverage["restores with unfinished transactions"] += any(_finished(self.simulation))
        if self._until([cluster_invariants.one_view], CONVERGENCE_MS) and self._sweep():
            self._cluster = self.simulation.views[0].cluster
            if (labels := self._read_labels()) is not None:
                self.coverage["restored writes verified"] += len(labels)
                violations = serializability.check(history, labels)
                self.violations += (replace(each, what=f"after the restore, {each.what}") for each in violations)

    def _check_healed(self) -> None:
        """Leave the cost of calls after the faults to the other kinds of run."""

    def work(self) -> bool:
        """Create the buckets, and run the workload under faults. Return True if the cluster then converges."""
        simulation, random, scripts = self.simulation, self._random, self._scripts
        self._cluster = simulation.views[0].cluster
        operator, administrator = self._connect(), Administrator(simulation, self._fork())
        for bucket in (BANK, LEDGER, SCRATCH):
            scripts.start(administrator.create_bucket(bucket, grouped=bucket == BANK), operator)
        if not self._until([scripts.finished], CONVERGENCE_MS):
            return False
        self.upgrade.begin(UPGRADE_MS)
        for_ms, think_ms = int(self.plan.seconds * 1_000 * PACE), random.choice(THINK_MS)
        drivers = [self._connect(is_faulty=True) for _ in range(CLIENTS)]
        for journal in JOURNALS[1:]:
            session = Session(self.workload, random.sample(drivers, CLIENTS), journal, self._fork())
            scripts.start(session.steps(simulation.time_ms + for_ms, think_ms), session)
        if random.random() < DROP_RATIO:
            scripts.start(self._drop_and_create(administrator, random.random() * for_ms), operator)
        self._begin_faults(for_ms)
        self._run_for(for_ms)
        self._end_faults()
        return self._until(
            [scripts.finished, self.backup.finished, finalized, self._faults_over, *CONVERGED], CONVERGENCE_MS
        )

    def _faults_over(self, simulation: Simulation) -> Iterator[Violation]:
        """Check that no late frame can leave another intent, and that no removal can reach the restored cluster."""
        members = {member.record.id for view in simulation.views for member in view.members}
        members.update(*(view.layout.voters for view in simulation.views))  # A removed owner still lowers majorities.
        has_late_frames = simulation.network.impaired_links(simulation.nodes, since_ms=simulation.time_ms)
        if has_late_frames or members.intersection(self.faults.gone.values()):
            yield Violation("progress", "a link is still impaired, or a lost member has not been removed")

    def _drop_and_create(self, administrator: Administrator, after_ms: float) -> Steps:
        yield Pause(after_ms)
        drop = Drop(SCRATCH, DEFAULT_DEADLINE_MS, DEFAULT_DEADLINE_MS, lambda: self.simulation.time_ms)
        with suppress(RequestError):
            yield from drop.steps(force=True)
            self.coverage["drops"] += 1
            yield from administrator.create_bucket(SCRATCH)

    def _abandon_transfer(self) -> bool:
        """Stop a coordinator and its client, and time another transfer. Return True if the cluster then converges."""
        simulation, random = self.simulation, self._random
        kinds = [name for name in INTERRUPTIONS if name in self.plan.faults]
        if not kinds or self._zones or len(simulation.nodes) < 3:
            return True
        name, kind = random.choice(sorted(simulation.nodes)), random.choice(kinds)
        abandoning, waiting = self._connect(), self._connect()
        abandoning.unreachable, waiting.unreachable = set(simulation.nodes) - {name}, {name}
        waiting.has_resets = False  # After a lost response, the short `receipt_ms` could leave the outcome unknown.
        _, end = self.faults.inject(kind, partial(INTERRUPTIONS[kind], name=name))
        self._start_transfer(abandoning)
        self._run_for(ABANDONED_MS)
        call = self._start_transfer(waiting)
        self._run_for(WAIT_MS_MAX)
        end()
        self.coverage["waits for the keys of a stopped coordinator"] += call.returned - call.called > 3 * ABANDONED_MS
        if not call.observed:
            self.violations.append(Violation("bounded-wait", f"{name} has stopped, and a call is blocked: {call}"))
        return self._until([self._scripts.finished, *CONVERGED], CONVERGENCE_MS)

    def _contend(self) -> bool:
        """Time calls of every kind beside continuous transfers. Return True if the cluster then converges."""
        if self._zones or self._random.random() >= CONTENTION_RATIO:
            return True
        self.coverage["runs that check for starvation"] += 1
        competing = Scripts(self.simulation)
        sessions = [Session(self.workload, [self._connect()], each, self._fork()) for each in JOURNALS]
        competing.start(sessions[0].compete(), sessions[0])
        for payer in sessions[1:]:
            self._scripts.start(payer.keep_paying(lambda: not any(competing.finished(self.simulation))), payer)
        return self._until([self._scripts.finished, *CONVERGED], CONVERGENCE_MS)

    def _start_transfer(self, driver: VirtualDriver) -> Call:
        session = Session(self.workload, [driver], LOG, self._fork())
        self._scripts.start(session.transfer(len(ACCOUNTS)), session)
        return self.workload.history[-1]

    def _sweep(self) -> bool:
        """Return True if all intents and unfinished records disappear while no client needs their keys."""
        self.coverage["runs that need the sweep"] += any(_finished(self.simulation))
        if self.faults.clock_errors:
            self._skip_future(max((register.sweep_at_ms for _, _, register in _unfinished(self.simulation)), default=0))
        return self._until([_finished, cluster_invariants.one_view], CONVERGENCE_MS)

    def _read_labels(self) -> list[str] | None:
        """Read all keys, and return the labels in the journals, or None after a violation."""
        session = Session(self.workload, [self._connect()], LOG, self._fork())
        self._scripts.start(session.read_all(), session)
        return self.workload.history[-1].words if self._until([self._scripts.finished], CONVERGENCE_MS) else None

    def _reap_records(self) -> bool:
        """Return True if no record remains after the retention."""
        self.coverage["runs that reap all records"] += 1
        if not self._sweep():  # The retention of a record begins when it is finished.
            return False
        self._skip_future(START_WALL_MS + self.simulation.time_ms + 2 * RETENTION_MS)
        return self._until([partial(no_registers, bucket=RECORDS_BUCKET), cluster_invariants.indexed], REAPED_MS)

    def _connect(self, *, is_faulty: bool = False) -> UnreliableDriver:
        return connect(self.simulation, self._fork(), self._cluster, is_faulty=is_faulty)

    def _on_commit(self, name: str, staged: dict[bytes, bytes | None]) -> None:
        at_ms = self.simulation.time_ms
        self._commits += ((at_ms, name, key, stored) for key, stored in staged.items() if key < RECORDS_END)


def _unfinished(simulation: Simulation) -> Iterator[tuple[str, bytes, Register]]:
    """Yield the node, the storage key and the register of each intent and unfinished record."""
    for name in sorted(simulation.disks):
        for key, encoded in records(simulation, name):
            if stamp_of(decode_record(encoded)) and (register := decode_register(encoded)).sweep_at_ms:
                yield name, key, register


def _finished(simulation: Simulation) -> Iterator[Violation]:
    for name, key, _ in _unfinished(simulation):
        yield Violation("transactions-finish", f"{name} still stores an intent or an unfinished record", place_of(key))


def _format(key: bytes, stored: bytes | None) -> str:
    bucket, name = place_of(key)
    if not stored or not stamp_of(decode_record(stored[BIRTH_BYTES:])):
        return f"no register for {bucket}/{name!r}"
    register = decode_register(stored[BIRTH_BYTES:])
    held = f", held by {register.intent.attempt_id.hex()[:6]}" if register.intent else ""
    return f"{bucket}/{name!r}: {register.value[-30:]!r}, version {register.version}{held} [stamp {register.stamp}]"
