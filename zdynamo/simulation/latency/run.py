"""A seeded run in which every call must succeed promptly while one node is impaired or the network is split.

The cluster is on a LAN, with production settings and routing. Calls start at a fixed rate, whether or not earlier ones
have returned. One client makes its first call after the fault has begun.
"""

from functools import partial

from zdynamo.client.engine.outcomes import Outcome
from zdynamo.protocol.client import DataRequest
from zdynamo.protocol.request_types import SUCCESS_RESPONSES
from zdynamo.simulation.checks import cluster_invariants
from zdynamo.simulation.checks.client_invariants import Violation
from zdynamo.simulation.checks.history import Key
from zdynamo.simulation.checks.register_invariants import all_vote
from zdynamo.simulation.checks.trace import format_trace
from zdynamo.simulation.faults.schedule import FaultRecord
from zdynamo.simulation.latency.faults import IMPAIRMENTS
from zdynamo.simulation.latency.workload import BUCKETS, CALL_KINDS, KEYS, CallKind
from zdynamo.simulation.run_base import FORMING_MS, SLOWEST_SYNCS_MS, ProductionRun, RunPlan
from zdynamo.simulation.scripts import DEFAULT_DEADLINE_MS
from zdynamo.simulation.virtual_driver import VirtualDriver

HEDGED_MS_MAX = 150
CONDITIONAL_MS_MAX = 1_500  # The client's timeout, and then the next owner's wait for the first.
TAKEOVER_SYNCS = 4  # A takeover has two rounds, and each can wait for a running fsync and then for its own.
PACE = 0.2  # The fault lasts this share of the time of an eventually consistent run.
NODES = (3, 3, 5)
CLIENTS = 3
MESSAGE_DELAY_MS = (1, 2)
CALL_INTERVAL_MS = 5
HEALTHY_MS = 500  # The calls begin this long before the fault.


class LatencyRun(ProductionRun):
    """A cluster under a steady load. Consecutive seeds take the impairments in turn."""

    def __init__(self, plan: RunPlan, versions_of: Key | None = None) -> None:
        super().__init__(plan, NODES)
        self.simulation.buckets = BUCKETS
        self.simulation.network.delay_ms = MESSAGE_DELAY_MS
        self.simulation.order_connections()
        self._traced_key = versions_of
        self._lines: list[tuple[int, str]] = []

    def trace(self, key: Key | None) -> list[str]:
        """Return the fault, and the attempts on the key that the run was created to trace, in chronological order."""
        return list(format_trace([], self._result.faults, self._lines))

    def _exercise(self) -> None:
        simulation = self.simulation
        audits = (cluster_invariants.ready, all_vote)
        simulation.run_until(lambda: not any(any(audit(simulation)) for audit in audits), FORMING_MS)
        clients = [self._connect() for _ in range(CLIENTS)]
        fault_at_ms = simulation.time_ms + HEALTHY_MS
        fault_ms = int(self.plan.seconds * 1_000 * PACE)
        last_client_at_ms = fault_at_ms + self._random.randrange(fault_ms)
        simulation.at(fault_at_ms, self._impair, [client.host for client in clients])
        starts_ms = range(simulation.time_ms, fault_at_ms + fault_ms, CALL_INTERVAL_MS)
        for at_ms in starts_ms:
            client = self._random.choice(clients if at_ms >= last_client_at_ms else clients[:-1])
            simulation.at(at_ms, self._call, client, self._random.choice(CALL_KINDS))
        at_most_ms = HEALTHY_MS + fault_ms + 2 * DEFAULT_DEADLINE_MS
        simulation.run_until(lambda: self._result.operations.total() == len(starts_ms), at_most_ms)

    def _connect(self) -> VirtualDriver:
        client = VirtualDriver(self.simulation, self._names, random=self._random, hedge_after_ms=0)
        client.on_send = self._on_send
        return client

    def _impair(self, hosts: list[str]) -> None:
        if allowed := [(name, impair) for name, impair in IMPAIRMENTS if name in self.plan.faults]:
            name, impair = allowed[self.plan.seed % len(allowed)]
            what = impair(self.simulation, self._random.choice(self._names), hosts, self._random)
            self._result.faults.append(FaultRecord(name, what, self.simulation.time_ms))

    def _call(self, client: VirtualDriver, kind: CallKind) -> None:
        now_ms = self.simulation.time_ms
        request = kind.make(f"key{self._random.randrange(KEYS)}", f"new{now_ms}")
        client.ask(
            request, DEFAULT_DEADLINE_MS, partial(self._judge, client.host, kind, (request.bucket, request.key), now_ms)
        )

    def _judge(self, host: str, kind: CallKind, key: Key, began_ms: int, outcome: Outcome) -> None:
        result = self._result
        took_ms = self.simulation.time_ms - began_ms
        has_succeeded = type(outcome) in SUCCESS_RESPONSES
        result.operations[kind.name, "ok" if has_succeeded else "failed"] += 1
        if kind.is_hedged:
            result.latencies_ms[took_ms] += 1
        what = f"a {kind.name} by {host} at {began_ms} ms"
        if not has_succeeded:
            result.violations.append(Violation("availability", f"{what} failed: {outcome}", key))
        elif took_ms > (ms_max := self._bound_ms(kind, key)):
            result.violations.append(Violation("latency", f"{what} took {took_ms} ms, above {ms_max} ms", key))

    def _bound_ms(self, kind: CallKind, key: Key) -> float:
        bucket, _ = key
        if bucket == "linearizable" and self._slowest_sync_ms == max(SLOWEST_SYNCS_MS):  # [exemption: slow-takeover]
            return HEDGED_MS_MAX + TAKEOVER_SYNCS * self._slowest_sync_ms
        if kind.is_hedged:
            return HEDGED_MS_MAX
        return DEFAULT_DEADLINE_MS if self.simulation.network.slow else CONDITIONAL_MS_MAX  # [exemption: first-owner]

    def _on_send(self, host: str, node: str, request: object) -> None:
        if isinstance(request, DataRequest) and (request.bucket, request.key) == self._traced_key:
            self._lines.append((self.simulation.time_ms, f"> {host} sends {type(request).__name__} to {node}"))
