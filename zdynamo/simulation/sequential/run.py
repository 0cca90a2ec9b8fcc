"""A seeded run that checks calls that do not overlap, with production settings and routing.

If the calls on a key do not overlap and all succeed, every read returns exactly the last write, however long any
attempt is delayed. In a sloppy bucket, the clients must also reach a connected majority of the key's owners. Without
that majority, the last put or delete of an `lww` key still wins (`last_call.py`).

Runs have 3 to 9 nodes and the default R and W. A few have clients whose requests non-owners must forward, and their
sloppy buckets then set `pr` = `pw` = 2. Each connection delivers in order. A run has some of these faults:

- `pause` stops one node at a time for 30 to 900 ms, or starves all nodes of CPU. A resumed node reads its connections
  in any order.
- `delay` stalls one direction of a client's or node's connection for 30 ms to 12 s, often just as a retry is sent.
- `skew` makes each node's clock wrong by up to 40 ms.
- `halves` divides the nodes in two for up to 8 s. Most clients reach both sides.
- `kill` stops a node for as long, and `join` adds one. After `cancelled-join`, the new node leaves again.
"""

from collections import Counter
from collections.abc import Iterator, Sequence
from functools import partial
from itertools import permutations
from random import Random

from zdynamo.core.buckets.catalog import Section
from zdynamo.protocol.client import DataRequest
from zdynamo.protocol.cluster import Bucket, ClusterBucket
from zdynamo.protocol.peer import Forward
from zdynamo.simulation.checks import cluster_invariants
from zdynamo.simulation.checks.client_invariants import Violation
from zdynamo.simulation.checks.cluster_invariants import Audit
from zdynamo.simulation.checks.history import Key
from zdynamo.simulation.checks.trace import format_trace
from zdynamo.simulation.network import between
from zdynamo.simulation.run_base import (
    FORMING_MS,
    ProductionRun,
    RunPlan,
    RunResult,
    enough_partitions,
    shorten_contexts,
)
from zdynamo.simulation.scripts import Scripts
from zdynamo.simulation.sequential.delays import DELAY_FAULTS, SKEW, Delays
from zdynamo.simulation.sequential.last_call import LastCallSession
from zdynamo.simulation.sequential.oracle import COUNTERS, DEFAULT, GROUPS, LWW, MAPS, SETS, Oracle
from zdynamo.simulation.sequential.outages import OUTAGE_FAULTS, Outages
from zdynamo.simulation.sequential.reach import Reach
from zdynamo.simulation.sequential.recorder import Recorder
from zdynamo.simulation.sequential.workload import Checker, Session
from zdynamo.simulation.simulator import CLIENT
from zdynamo.simulation.virtual_driver import VirtualDriver

SEQUENTIAL_FAULTS = (*DELAY_FAULTS, *OUTAGE_FAULTS)
PACE = 0.1  # The workload lasts this share of its time in an eventually consistent run.
OUTAGE_PACE = 0.4  # The same in a run with outages, which must outlast their detection.
OUTAGES_RATIO = 0.6  # The share of runs with outages, if the plan also has delays.
COMBINED_RATIO = 0.3  # The share of those that have pauses and stalls too.
CONFINED_RATIO = 0.2  # The share of their limited clients to which partitions also apply.
FORWARDED_RATIO = 0.3  # The share of the other runs above N nodes that have forwarded clients.
NODES = (3, 3, 3, 4, 5, 5, 5, 6, 7, 8, 9)
CLIENTS = 3
SESSIONS = 20
OUTAGE_SESSIONS = 8
LAST_CALL_SESSIONS = 4
CLIENT_CLOCK_ERRORS_MS = (0, -30, 30, -100, 100, -2_000, 2_000, -100_000, 100_000)
MESSAGE_DELAYS_MS = ((1, 2), (1, 3), (1, 5))
POLL_MS = 100
SETTLING_MS = 1_500  # Late attempts take effect, and short TTLs pass, within this time after the last fault.
FINISHING_MS = 600_000  # Time allowed for the last calls, and for the final reads.
CONVERGED = (cluster_invariants.ready, cluster_invariants.hints_drained)  # The owners then have every write.
RETIRED_RATIO_MAX = 0.1  # A run fails if calls that reached a majority failed on a larger share of its keys.


class SequentialRun(ProductionRun):
    """A cluster whose busy clients take turns on each key during faults."""

    def __init__(self, plan: RunPlan, versions_of: Key | None = None) -> None:
        super().__init__(plan, NODES)
        count = len(self._names)
        self.simulation.partitions = enough_partitions(1, count, n=1)  # Each node can be a first owner.
        faults = _choose_faults(plan, self._random)
        self._has_outages = not faults.isdisjoint(OUTAGE_FAULTS)
        self._forwards = count > self.simulation.n and not self._has_outages and self._random.random() < FORWARDED_RATIO
        self.simulation.buckets = _bucket_sections(owners=2 if self._forwards and plan.is_sloppy else 0)
        self.simulation.network.delay_ms = self._random.choice(MESSAGE_DELAYS_MS)
        self.simulation.on_send = self._on_send
        self._reach = Reach(self.simulation)
        self._delays = Delays(self.simulation, self._reach, self._fork(), faults)
        self._outages = Outages(self.simulation, self._reach, self._fork(), faults)
        self._recorder = Recorder(self.simulation, self._result, versions_of)
        self._scripts = Scripts(self.simulation)
        shorten_contexts(self.simulation, plan, self._result.coverage)
        self._delays.skew_clocks(self._names)

    def result(self) -> RunResult:
        result = super().result()
        result.violations = result.violations or list(_judged_enough(result.coverage))
        result.faults = sorted([*self._delays.log, *self._outages.log], key=lambda fault: fault.begin_ms)
        return result

    def trace(self, key: Key | None) -> list[str]:
        return list(format_trace([], self._result.faults, self._recorder.lines if key else []))

    def _exercise(self) -> None:
        """Apply the workload under faults, wait for every delayed message, and read all keys again."""
        simulation = self.simulation
        for name, disk in simulation.disks.items():
            disk.store.watch = partial(self._recorder.on_commit, name)
        if not self._until(cluster_invariants.ready, FORMING_MS):
            return
        until_ms = simulation.time_ms + int(self.plan.seconds * 1_000 * (OUTAGE_PACE if self._has_outages else PACE))
        has_fallbacks = len(self._names) + self._outages.has_join > simulation.n
        may_be_sloppy = self.plan.is_sloppy and has_fallbacks and not self._forwards
        checker = Checker(Oracle(), self._recorder, self._reach, may_be_sloppy)
        clients = [self._connect(is_limited=number % 2 == 0) for number in range(CLIENTS)]
        count = OUTAGE_SESSIONS if self._has_outages else SESSIONS
        sidecars = [self._new_client(self._names, beside=name) for name in self._names]
        sessions: list[Session | LastCallSession] = [
            *(Session(f"key{each}", clients, self._connect, checker, self._fork()) for each in range(count)),
            *(LastCallSession(f"last{each}", sidecars, checker, self._fork()) for each in range(LAST_CALL_SESSIONS)),
        ]
        for session in sessions:
            self._scripts.start(session.work(until_ms), session)
        client_links = sorted(between((client.host for client in clients), self._names))
        self._delays.begin([*client_links, *permutations(self._names, 2)], until_ms)
        self._outages.begin(until_ms)
        simulation.run(until_ms - simulation.time_ms)
        if not self._until(self._scripts.finished, FINISHING_MS):
            return
        simulation.run(max(0, self._reach.healed_at_ms - simulation.time_ms) + SETTLING_MS)
        if not all(self._until(audit, FINISHING_MS) for audit in CONVERGED):
            return
        for session in sessions:
            self._scripts.start(session.read_finally(), session)
        self._until(self._scripts.finished, FINISHING_MS)

    def _connect(self, *, is_limited: bool = False) -> VirtualDriver:
        """Create a client.

        In some runs, a limited client reaches only two nodes, which forward the keys that they lack. With
        outages, it may be confined to one node's side of each partition.
        """
        is_forwarded = is_limited and self._forwards
        is_confined = is_limited and self._has_outages and self._random.random() < CONFINED_RATIO
        beside = self._random.choice(self._names) if is_confined else ""
        reached = self._random.sample(self._names, 2) if is_forwarded else self._names
        return self._new_client(reached, beside=beside)

    def _new_client(self, reached: Sequence[str], *, beside: str) -> VirtualDriver:
        error_ms = self._random.choice(CLIENT_CLOCK_ERRORS_MS)
        client = VirtualDriver(
            self.simulation,
            tuple(reached),
            random=self._fork(),
            beside=beside,
            clock_offset_ms=error_ms,
            hedge_after_ms=0,
        )
        client.unreachable = set(self._names) - set(reached)
        self._reach.clients[client.host] = beside
        client.on_send = self._on_send
        self._recorder.lines.append((0, f"  {client.host} reaches {' '.join(reached)}; its clock is {error_ms:+} ms"))
        return client

    def _on_send(self, sender: str, target: str, message: object) -> None:
        if sender == CLIENT:  # The client has already reported this request under its own name.
            return
        request = message.message if isinstance(message, Forward) else message
        if not isinstance(request, DataRequest):
            self._recorder.on_message(sender, target, message)
            return
        self._recorder.on_attempt(sender, target, request)
        if getattr(request, "attempt", 1) > 1:
            self._delays.on_retry((sender, target))

    def _until(self, audit: Audit, at_most_ms: int) -> bool:
        """Run until a check passes and return True. On timeout, record its violations and return False."""
        end_ms = self.simulation.time_ms + at_most_ms
        while any(audit(self.simulation)):
            if self.simulation.time_ms >= end_ms:
                self._result.violations += audit(self.simulation)
                return False
            self.simulation.run(POLL_MS)
        return True

    def _fork(self) -> Random:
        return Random(self._random.getrandbits(64))


def _choose_faults(plan: RunPlan, random: Random) -> set[str]:
    """Return the delays of a plan, its outages, or both. Under both, fewer calls reach a majority."""
    delays = set(plan.faults).intersection(DELAY_FAULTS)
    outages = set(plan.faults).intersection(OUTAGE_FAULTS)
    if not outages or (delays and random.random() >= OUTAGES_RATIO):
        return delays
    return outages | (delays if random.random() < COMBINED_RATIO else delays & {SKEW})


def _bucket_sections(owners: int) -> tuple[Section, ...]:
    """Return buckets whose `pr` and `pw` are `owners`."""
    bucket = partial(Bucket, pr=owners, pw=owners)
    return (
        bucket(DEFAULT),
        bucket(LWW, conflict="lww"),
        ClusterBucket(bucket(SETS, conflict="set"), state="creating"),
        ClusterBucket(bucket(MAPS, conflict="map"), state="creating", grouped=True),
        ClusterBucket(bucket(COUNTERS, conflict="counter"), state="creating", grouped=True),
        ClusterBucket(bucket(GROUPS), state="creating", grouped=True),
    )


def _judged_enough(coverage: Counter[str]) -> Iterator[Violation]:
    """Check that few calls with a majority have failed, because a failure ends the checks of its key."""
    if coverage["keys retired"] >= RETIRED_RATIO_MAX * coverage["keys"]:
        yield Violation("judged-enough", f"calls failed on {coverage['keys retired']} of {coverage['keys']} keys")
