"""Load threads for a linearizable bucket: compare-and-set registers, counters and locks.

Every worker has its own client, and all workers share all keys. Every value of a register is unique.
"""

import random
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from typing import Any

import msgspec

from fault_tests.experiment.convergence import READ_ATTEMPTS, RETRY_SECONDS
from fault_tests.experiment.history import LINEARIZABLE, LinearizableCall, LinearizableHeader, LockCall, Recorder
from fault_tests.experiment.plan import LinearizablePlan
from fault_tests.faults.cluster import ChaosCluster
from fault_tests.workloads.clients import LoadClient, client_at
from fault_tests.workloads.redis_workers import RedisWorker, targets_in, wait_for_gateways
from fault_tests.workloads.workers import PacedWorker, running
from zdynamo.client import Client
from zdynamo.errors import ConditionFailed, LockLost, LockTimeout, RequestError
from zdynamo.simulation.checks.register_model import Action, Operation, Value

BUCKET = LINEARIZABLE
CREATE_DEADLINE_MS = 30_000
LOCK_TTL_MS = 1_000
HOLD_SECONDS = 0.05  # The longest time for which a worker normally holds a lock.
RENEWED, ABANDONED = 0.3, 0.02  # The shares of locks that are renewed, and that are left to expire.
LOCK_CALLS = 4  # The most requests in one lock cycle.

Answer = tuple[Value | None, int | None]  # The `result` and `version` of an operation.


class LinearizableWorker(PacedWorker):
    """Runs and records one operation at a time."""

    def __init__(
        self, number: int, client: LoadClient, recorder: Recorder, plan: LinearizablePlan, deadline_ms: int, seed: int
    ) -> None:
        rng = random.Random(f"{seed}/linearizable/{number}")
        super().__init__(f"linearizable-{number}", rng, plan.workers / plan.rate, LOCK_CALLS * deadline_ms)
        self._client = client
        self._db = client.client
        self._recorder = recorder
        self._plan = plan
        self._sequence = 0
        self._versions: dict[str, int] = {}  # The last observed version of each register.

    def step(self) -> None:
        mix = msgspec.structs.asdict(self._plan.mix)
        [name] = self._random.choices(list(mix), list(mix.values()))
        getattr(self, f"_{name}")()

    def read_final_values(self) -> None:
        """Read every register and counter, retrying failed reads."""
        for key in [*self._plan.register_keys, *self._plan.counter_keys]:
            for _ in range(READ_ATTEMPTS):
                if self._read(key, is_final=True).outcome == "ok":
                    break
                time.sleep(RETRY_SECONDS)

    def _get(self) -> None:
        self._read(self._random.choice([*self._plan.register_keys, *self._plan.counter_keys]))

    def _put(self) -> None:
        key, value = self._random.choice(self._plan.register_keys), self._next_value()

        def put() -> Answer:
            self._db.put(key, value, bucket=BUCKET)
            return None, None

        self._call(key, "put", put, value=value)

    def _compare_and_set(self) -> None:
        (key, version), value = self._observed_register(), self._next_value()

        def put() -> Answer:
            return None, self._db.compare_and_set(key, value, version=version, bucket=BUCKET)

        self._call(key, "put", put, value=value, if_version=version)

    def _compare_and_delete(self) -> None:
        key, version = self._observed_register()

        def delete() -> Answer:
            self._db.compare_and_delete(key, version=version, bucket=BUCKET)
            return None, 0

        self._call(key, "delete", delete, if_version=version)

    def _increment(self) -> None:
        key = self._random.choice(self._plan.counter_keys)
        self._call(key, "increment", lambda: (self._db.increment(key, bucket=BUCKET), None), value=1)

    def _lock(self) -> None:
        """Try to acquire a lock. Hold it briefly, and then renew, release or abandon it."""
        key = f"lock-{self._random.randrange(self._plan.locks)}"
        lock = self._db.lock(key, bucket=BUCKET, ttl_ms=LOCK_TTL_MS, wait_ms=0, owner=self.name, auto_renew=False)
        call = LockCall(key=key, client=self.name, called_ms=self._recorder.now_ms())
        with self._recording_errors(call):
            try:
                lock.acquire()
            finally:
                call.returned_ms = self._recorder.now_ms()
            call.token = lock.token
            call.held_until_ms = self._recorder.now_ms() + lock.remaining_ms
            time.sleep(self._random.uniform(0, HOLD_SECONDS))
            if self._random.random() < RENEWED:
                lock.renew()
                call.held_until_ms = self._recorder.now_ms() + lock.remaining_ms
            if self._random.random() >= ABANDONED:
                call.held_until_ms = min(call.held_until_ms, self._recorder.now_ms())
                lock.release()
        self._recorder.add(call)

    @contextmanager
    def _recording_errors(self, call: LockCall) -> Iterator[None]:
        """Record the class of a request error. A lock that is taken or has expired is a regular outcome."""
        try:
            with suppress(LockTimeout, LockLost):
                yield
        except RequestError as error:
            call.error = type(error).__name__

    def _observed_register(self) -> tuple[str, int]:
        """Choose a register and return its last observed version. Half of the time, read the register first."""
        key = self._random.choice(self._plan.register_keys)
        if self._random.random() < 0.5:
            self._read(key)
        return key, self._versions.get(key, 0)

    def _next_value(self) -> str:
        self._sequence += 1
        return f"<{self.name}.{self._sequence}>"  # No value is a substring of another.

    def _read(self, key: str, *, is_final: bool = False) -> Operation:
        def get() -> Answer:
            found = self._db.get(key, bucket=BUCKET)
            return (found.value if found.siblings else None), found.version

        return self._call(key, "get", get, is_final=is_final)

    def _call(
        self, key: str, action: Action, send: Callable[[], Answer], *, is_final: bool = False, **arguments: Any
    ) -> Operation:
        """Run and record a call. `arguments` are further fields of the operation."""
        called_ms, error_name = self._recorder.now_ms(), ""
        try:
            arguments["result"], arguments["version"] = send()
        except ConditionFailed as error:
            arguments |= {"outcome": "condition_failed", "version": error.version}
        except RequestError as error:
            arguments["outcome"] = "unknown" if error.may_be_applied and action != "get" else "not_applied"
            error_name = type(error).__name__
        operation = Operation(key, action, called_ms, self._recorder.now_ms(), client=self.name, **arguments)
        is_direct = action == "get" and not error_name and self._client.was_direct()
        self._recorder.add(LinearizableCall(operation, error_name, is_final, is_direct))
        if operation.version is not None:
            self._versions[key] = operation.version
        return operation


@contextmanager
def linearizable_load(
    plan: LinearizablePlan, cluster: ChaosCluster, recorder: Recorder, deadline_ms: int, seed: int
) -> Iterator[None]:
    """Create the bucket, run the workers within the context, and then read the final values.

    Raises: RequestError if the bucket cannot be created, and the exceptions of `running`.
    """
    with Client(*cluster.addresses, deadline_ms=CREATE_DEADLINE_MS) as admin:
        if plan.consistency == "linearizable":
            admin.create_bucket(BUCKET, consistency="linearizable")
        else:
            admin.create_bucket(BUCKET, conflict="lww")  # The checker's model has no siblings.
    kinds = [name for name, weight in msgspec.structs.asdict(plan.mix).items() if weight]
    recorder.add(LinearizableHeader(kinds, plan.must_not_fail, plan.must_read_directly))
    with ExitStack() as stack:
        names = cluster.network.clients
        clients = (client_at(cluster, names[number % len(names)], deadline_ms) for number in range(plan.workers))
        workers = [
            LinearizableWorker(number, stack.enter_context(closing(client)), recorder, plan, deadline_ms, seed)
            for number, client in enumerate(clients)
        ]
        redis_workers = []
        if plan.redis_workers:
            wait_for_gateways(cluster)
            native = stack.enter_context(closing(client_at(cluster, names[0], deadline_ms)))
            targets = targets_in(cluster, native.client)
            redis_workers = [
                stack.enter_context(closing(RedisWorker(number, targets, recorder, plan, deadline_ms, seed)))
                for number in range(plan.redis_workers)
            ]
        with running([*workers, *redis_workers]):
            yield
    read_linearizable_keys(plan, cluster, recorder, deadline_ms)


def read_linearizable_keys(plan: LinearizablePlan, cluster: ChaosCluster, recorder: Recorder, deadline_ms: int) -> None:
    """Record the final value of every register and counter, including those of the Redis clients."""
    with closing(client_at(cluster, cluster.network.clients[0], deadline_ms)) as client:
        LinearizableWorker(0, client, recorder, plan, deadline_ms, 0).read_final_values()
        if plan.redis_workers:
            wait_for_gateways(cluster)
            with closing(RedisWorker(0, targets_in(cluster, client.client), recorder, plan, deadline_ms, 0)) as worker:
                worker.read_final_values()
