"""The workload of the pod `client`: the light load, a client of the Redis service, and one with Sentinel discovery.

Each line of standard input names a step that has just ended. The response counts the calls since the previous line.
"""

import json
import sys
from collections import Counter
from collections.abc import Sequence
from contextlib import closing
from urllib.request import urlopen

from msgspec.structs import replace

from fault_tests.experiment import history
from fault_tests.workloads.light_load import LINEARIZABLE_LOAD, LOAD, LightLoad
from fault_tests.workloads.redis_workers import RedisWorker, SentinelWorker, Targets

REDIS_LOAD = replace(LINEARIZABLE_LOAD, redis_workers=1, sentinel_workers=1, redis_rate=6)
LAST_WRITES = 150  # Even a run of one short procedure needs enough calls for a verdict.


def count_calls(lines: Sequence[history.Line]) -> Counter[str]:
    counts = Counter[str]()
    for line in lines:
        if isinstance(line, history.Call | history.LinearizableCall | history.LockCall):
            is_redis = isinstance(line, history.LinearizableCall) and line.operation.key.startswith(history.REDIS)
            client = "redis" if is_redis else "python"
            counts[client] += 1
            counts[f"{client}_failed"] += bool(line.answer if isinstance(line, history.Call) else line.error)
    return counts


def main(domain: str, recorder: history.Recorder) -> None:
    recorder.add(history.Header("kubernetes", seed=0, nodes=3, is_strict_by_default=True))
    with closing(LightLoad([f"zdynamo.{domain}:7400"], recorder, seed=0)) as load:
        service = Targets(lambda: [(f"zdynamo-redis.{domain}", 6379)], load.db, uses_tls=True)
        pods = service._replace(gateways=lambda: [(f"zdynamo-{number}.zdynamo.{domain}", 6379) for number in range(3)])
        for kind, targets in (RedisWorker, service), (SentinelWorker, pods):
            load.workers.append(kind(0, targets, recorder, REDIS_LOAD, LOAD.deadline_ms, seed=0))
        counted, began_ms, backup = 0, 0.0, None
        with load.running():
            while (step := input()) != "finish":
                if step == "backup":
                    backup = history.BackupSpan(began_ms, recorder.now_ms())
                load.wait_for_writes()
                urlopen(f"https://zdynamo-http.{domain}:7403/readyz", timeout=LOAD.deadline_ms / 1000).close()
                lines = recorder.lines[counted:]
                counted, began_ms = counted + len(lines), recorder.now_ms()
                print(json.dumps(count_calls(lines)))
            load.wait_for_writes(LAST_WRITES)
        load.read_final_values()
        print("{}")
        if sys.stdin.readline() == "restored\n" and backup:
            recorder.add(backup)
            load.read_restored_values()
            print("{}")


if __name__ == "__main__":
    with open("history.jsonl", "wb", buffering=0) as file:
        main(f"{sys.argv[1]}.svc", history.Recorder(file))
