"""A zdynamo cluster whose Python clients read a linearizable bucket, also where direct reads can miss.

A workload's feature names its situation: `absent`, `expired`, `hot` or `restart`.
"""

from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from itertools import count, cycle
from threading import Event

from harness.background import background_thread
from harness.cluster import READY_SECONDS, KillableCluster, kill, node_status, wait_until

from benchmarks.consensus.ours import BUCKET
from benchmarks.systems.ours import FILL_MS, Zdynamo, fill
from benchmarks.systems.system import NAMES, Load, SystemFailed, Workload
from zdynamo.client import Client

ABSENT_NAMES = [f"absent-{name}" for name in NAMES]
EXPIRED_NAMES = [f"expired-{name}" for name in NAMES[:2_000]]
HOT_NAME = "hot"
HOT_PERIOD = 10  # One of this many gets reads the hot key.


class Gets(Zdynamo):
    """Implements `System`."""

    def __init__(self, cluster: KillableCluster, workloads: Sequence[Workload]) -> None:
        super().__init__(cluster, workloads)
        self._counted = {child.name: Counter[str]() for child in cluster.children}
        self.take_counters()

    def prepare(self, workload: Workload) -> None:
        """Create the workload's situation again, because gets resolve it. Raises: ClusterFailed, SystemFailed."""
        if workload.feature == "expired":
            with Client(self._address, deadline_ms=FILL_MS) as client:
                fill(client, BUCKET, EXPIRED_NAMES, ttl_ms=1)
        elif workload.feature == "restart":
            node = self._cluster.children[-1]
            kill(node)
            self._counted[node.name].clear()
            self._cluster.restart(node)
            self._cluster.wait_ready(READY_SECONDS)
            wait_until(lambda: not node_status(node).not_voting)
            self.pids = self._running_pids()

    def take_counters(self) -> Counter[str]:
        """Return the increase of each counter since the last call, over all nodes. Raises: RequestError."""
        before = self._counted
        self._counted = {child.name: Counter(node_status(child).counters) for child in self._cluster.children}
        return sum((counters - before[name] for name, counters in self._counted.items()), Counter())

    @contextmanager
    def connect(self, workload: Workload) -> Iterator[Load]:
        errors: list[str] = []

        def write(stop: Event) -> None:
            self._store.write_until(stop, HOT_NAME.encode(), acknowledged=[], errors=errors)

        with ExitStack() as stack:
            if workload.feature == "hot":
                stack.enter_context(background_thread(write))
            yield stack.enter_context(super().connect(workload))
        if errors:
            raise SystemFailed(f"a put of the hot key failed: {errors[0]}")

    def _bucket_of(self, workload: Workload) -> str:
        return BUCKET if workload.driver in ("async", "blocking") else super()._bucket_of(workload)

    def _names_of(self, workload: Workload) -> Iterator[str]:
        stored = super()._names_of(workload)
        situations: dict[str, Iterator[str]] = {
            "absent": cycle(ABSENT_NAMES),
            "expired": cycle(EXPIRED_NAMES),
            "hot": (next(stored) if number % HOT_PERIOD else HOT_NAME for number in count()),
        }
        return situations.get(workload.feature, stored)
