"""The ordinary and linearizable workloads at a low rate, for deployments whose nodes need most of the CPU time."""

from collections.abc import Iterator
from contextlib import contextmanager

from harness.cluster import wait_until
from msgspec.structs import asdict

from fault_tests.experiment import history
from fault_tests.experiment.backups import read_restored_keys
from fault_tests.experiment.convergence import REPLICAS, converge
from fault_tests.experiment.plan import LinearizableMix, LinearizablePlan, LoadPlan
from fault_tests.workloads.clients import LoadClient
from fault_tests.workloads.linearizable_workers import LinearizableWorker
from fault_tests.workloads.redis_workers import RedisWorker
from fault_tests.workloads.workers import running, working

LOAD = LoadPlan(workers=4, rate=8, strict=0.25, lww=0.25, keys=20, sets=4, archive=200)
LINEARIZABLE_LOAD = LinearizablePlan(workers=2, rate=6, mix=LinearizableMix(put=20, compare_and_delete=20))
WRITES_PER_SCENARIO = 20  # Ordinary writes that the healthy cluster acknowledges before each scenario.
PATIENCE_SECONDS = 200  # For those writes, and for the replicas to converge.


class LightLoad:
    """The clients and workers of one run. `db` is the client that the ordinary workers share."""

    def __init__(self, addresses: list[str], recorder: history.Recorder, seed: int) -> None:
        self._recorder = recorder
        self._seed = seed
        names = (f"client-{number}" for number in range(1 + LINEARIZABLE_LOAD.workers))
        self._clients = [LoadClient(name, addresses, LOAD.deadline_ms) for name in names]
        self.db = self._clients[0].client
        self.workers: list[LinearizableWorker | RedisWorker] = [
            LinearizableWorker(number, client, recorder, LINEARIZABLE_LOAD, LOAD.deadline_ms, seed)
            for number, client in enumerate(self._clients[1:])
        ]

    @contextmanager
    def running(self) -> Iterator[None]:
        """Create the buckets, and run the workers within the context."""
        self.db.create_bucket(history.STRICT)
        self.db.create_bucket(history.SLOPPY, sloppy=True)
        self.db.create_bucket(history.LWW, conflict="lww")
        self.db.create_bucket(history.LINEARIZABLE, consistency="linearizable")
        self._recorder.add(history.LinearizableHeader(list(asdict(LINEARIZABLE_LOAD.mix))))
        with running(self.workers), working(LOAD, self._clients[:1], self._recorder, self._seed):
            yield

    def wait_for_writes(self, count: int = WRITES_PER_SCENARIO) -> None:
        required = self._recorder.acknowledged() + count
        wait_until(lambda: self._recorder.acknowledged() >= required, PATIENCE_SECONDS)

    def read_final_values(self) -> None:
        for worker in self.workers:
            worker.read_final_values()
        converge(self.db, history.written_keys(self._recorder.lines), self._recorder, PATIENCE_SECONDS)

    def read_restored_values(self) -> None:
        self._recorder.add(history.RestoreStart())
        for worker in self.workers:
            worker.read_final_values()
        read_restored_keys(self.db, self._recorder, quorum=REPLICAS)

    def close(self) -> None:
        for client in self._clients:
            client.close()
