"""The history of the chaos tool's Redis workers, without faults."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

from fault_tests.experiment.history import Recorder
from fault_tests.experiment.plan import LinearizablePlan
from fault_tests.verdicts.linearizable_verdict import operations_in
from fault_tests.workloads.redis_workers import RedisWorker, Targets
from support.redis_gateway import TIMEOUT_MS, redis_cluster, redis_gateway

from zdynamo.simulation.checks.linearizability import check

WORKERS, STEPS = 12, 250


def test_redis_commands_watches_and_native_touches_are_linearizable_together() -> None:
    recorder, plan = Recorder(), LinearizablePlan(redis_workers=WORKERS)

    def work(number: int) -> None:
        with closing(RedisWorker(number, targets, recorder, plan, TIMEOUT_MS, 1)) as worker:
            for _ in range(STEPS):
                worker.step()

    with redis_cluster() as cluster, redis_gateway(cluster) as one, redis_gateway(cluster) as other:
        targets = Targets(lambda: [("127.0.0.1", gateway.port) for gateway in (one, other)], cluster.client())
        with ThreadPoolExecutor(WORKERS) as pool:
            list(pool.map(work, range(WORKERS)))

    history = operations_in(recorder.lines)
    assert list(map(str, check(history))) == []
    assert {each.outcome for each in history if each.unchanged_since} == {"ok", "not_applied"}
    assert any(each.action == "touch" and each.result for each in history)
