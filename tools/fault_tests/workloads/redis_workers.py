"""Load threads that use registers and counters through redis-py and the nodes' Redis gateways.

The operations join the history of the linearizable workload. A command is never resent.
"""

import os
import random
import time
from collections.abc import Callable
from typing import Any

from redis import Redis, RedisError, ResponseError
from redis.backoff import NoBackoff
from redis.retry import Retry

from fault_tests.experiment.convergence import READ_ATTEMPTS, RETRY_SECONDS
from fault_tests.experiment.history import REDIS, LinearizableCall, Recorder
from fault_tests.experiment.plan import LinearizablePlan
from fault_tests.faults.cluster import ChaosCluster
from fault_tests.workloads.workers import PacedWorker
from zdynamo.devtools.local_cluster import HOST, ClusterFailed
from zdynamo.security.tokens import VARIABLE
from zdynamo.simulation.checks.register_model import Action, Operation, Value

READY_SECONDS = 120.0
RECONNECTED = 0.02  # The share of commands that choose a new gateway. Otherwise all clients end up on the spared node.
ROUND_TRIPS = 3  # The most timeouts in one step: connecting, the handshake and the command.
INCREMENT_SCRIPT = "return redis.call('INCR', KEYS[1])"
REGISTERS = [f"{REDIS}register-{number}" for number in range(8)]
COUNTERS = [f"{REDIS}counter-{number}" for number in range(2)]


class RedisWorker(PacedWorker):
    """Runs and records one command at a time."""

    def __init__(
        self,
        number: int,
        cluster: ChaosCluster,
        recorder: Recorder,
        plan: LinearizablePlan,
        deadline_ms: int,
        seed: int,
    ) -> None:
        rng = random.Random(f"{seed}/redis/{number}")
        super().__init__(f"redis-{number}", rng, plan.redis_workers / plan.redis_rate, ROUND_TRIPS * deadline_ms)
        self._cluster = cluster
        self._recorder = recorder
        self._deadline_ms = deadline_ms
        self._redis: Any = None
        self._sequence = 0

    def step(self) -> None:
        if self._random.random() < RECONNECTED:
            self.close()
        register, counter, roll = self._random.choice(REGISTERS), self._random.choice(COUNTERS), self._random.random()
        if roll < 0.35:
            self._read(self._random.choice([register, counter]))
        elif roll < 0.6:
            self._sequence += 1
            value = f"<{self.name}.{self._sequence}>"
            self._call(register, "put", lambda: None if self._redis.set(register, value) else "not set", value)
        elif roll < 0.7:
            self._call(register, "delete", lambda: self._redis.delete(register))
        elif roll < 0.9:
            self._call(counter, "increment", lambda: self._redis.incr(counter), 1)
        else:
            self._call(counter, "increment", lambda: self._redis.eval(INCREMENT_SCRIPT, 1, counter), 1)

    def read_final_values(self) -> None:
        """Read every register and counter, retrying failed reads."""
        for key in [*REGISTERS, *COUNTERS]:
            for _ in range(READ_ATTEMPTS):
                if self._read(key, is_final=True):
                    break
                time.sleep(RETRY_SECONDS)

    def close(self) -> None:
        if self._redis:
            self._redis.close()
        self._redis = None

    def _read(self, key: str, *, is_final: bool = False) -> bool:
        def get() -> Any:
            text = self._redis.get(key)
            return int(text) if text is not None and key in COUNTERS else text

        return self._call(key, "get", get, is_final=is_final)

    def _call(
        self, key: str, action: Action, send: Callable[[], Any], value: Value | None = None, *, is_final: bool = False
    ) -> bool:
        """Run and record a command, and return True if it succeeded. After a failure, use another connection."""
        called_ms, error_name, fields = self._recorder.now_ms(), "", dict[str, Any]()
        try:
            self._redis = self._redis or self._connect()
            fields["result"] = send()
        except RedisError as error:
            is_refused = not self._redis or (isinstance(error, ResponseError) and not str(error).startswith("UNKNOWN"))
            fields["outcome"] = "not_applied" if is_refused or action == "get" else "unknown"
            error_name = type(error).__name__
            self.close()
        operation = Operation(key, action, called_ms, self._recorder.now_ms(), value=value, client=self.name, **fields)
        self._recorder.add(LinearizableCall(operation, error_name, is_final))
        return not error_name

    def _connect(self) -> Redis:
        """Connect to the gateway of a random node. Raises: RedisError."""
        return Redis(
            HOST,
            self._random.choice(list(self._cluster.children)).redis_port,
            password=os.environ.get(VARIABLE) or None,
            socket_timeout=self._deadline_ms / 1000,
            retry=Retry(NoBackoff(), 0),
            decode_responses=True,
            single_connection_client=True,  # Connects immediately, so a failure here has no effect on a key.
        )


def wait_for_gateways(cluster: ChaosCluster) -> None:
    """Wait until every node serves Redis and sees the gateway's buckets. Raises: ClusterFailed."""
    deadline = time.monotonic() + READY_SECONDS
    for child in cluster.children:
        if not (child.serves_redis(deadline) and child.has_redis_buckets(deadline)):
            raise ClusterFailed(f"the Redis gateway of {child.name} is not ready: see {child.log}")
