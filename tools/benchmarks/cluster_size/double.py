"""Double a cluster while a client writes and reads an ordinary and a linearizable bucket.

Each key is written once, so that no later write can hide a lost one. Exits with 1 if a request failed or an
acknowledged write could not be read, either immediately or after the rebalance.

    tools/bench.py double                    from 6 to 12 nodes
    tools/bench.py double --nodes 3 --json
"""

from typing import Annotated

from harness.cluster import running_cluster, wait_until
from harness.measurement import InFlight
from harness.output import show_summary
from harness.runner import CheckedResult
from msgspec import Struct

from benchmarks.cluster_size.workloads import LINEARIZABLE
from benchmarks.rebalance.grow import is_rebalanced
from benchmarks.rebalance.impact import TIMEOUT_SECONDS
from zdynamo import Client
from zdynamo.console import progress_bar

BATCHES_PER_POLL = 4


class Options(Struct):
    nodes: Annotated[int, "number of nodes before the change"] = 6
    keys: Annotated[int, "number of keys in each bucket before the change"] = 5_000
    in_flight: InFlight = 256


class Result(CheckedResult):
    """The duration of the change, and the requests of the whole run."""

    seconds: float = 0.0
    requests: int = 0
    failed: int = 0
    missing: int = 0  # Reads that did not return an acknowledged write.


class Writer:
    """Writes keys whose value is their name, and verifies them."""

    def __init__(self, client: Client, result: Result) -> None:
        self.acknowledged: dict[str, list[str]] = {"plain": [], LINEARIZABLE: []}  # Keys by bucket.
        self._client = client
        self._result = result

    def write(self, count: int) -> None:
        for bucket, acknowledged in self.acknowledged.items():
            keys = [f"key-{self._result.requests + number}" for number in range(count)]
            outcomes = self._client.put_many({key: key for key in keys}, bucket=bucket, return_exceptions=True)
            stored = [key for key in keys if not isinstance(outcomes[key], Exception)]
            self._result.requests += count
            self._result.failed += count - len(stored)
            acknowledged.extend(stored)
            self.verify(bucket, stored)

    def verify(self, bucket: str, keys: list[str]) -> None:
        self._result.requests += len(keys)
        for key, read in self._client.get_many(keys, bucket=bucket, return_exceptions=True).items():
            if isinstance(read, Exception):
                self._result.failed += 1
            elif key not in read.siblings:
                self._result.missing += 1


def run(options: Options) -> Result:
    result = Result()
    with (
        running_cluster("double", nodes=options.nodes, memory=False) as cluster,
        Client(*cluster.addresses) as client,
        progress_bar("doubling the cluster", None),
    ):
        client.create_bucket(LINEARIZABLE, consistency="linearizable")
        writer = Writer(client, result)
        writer.write(options.keys)
        for number in range(options.nodes):
            cluster.join(f"new-{number}")

        def write_and_poll() -> bool:
            for _ in range(BATCHES_PER_POLL):
                writer.write(options.in_flight)
            return is_rebalanced(cluster)

        result.seconds = wait_until(write_and_poll, TIMEOUT_SECONDS)
        for bucket, keys in writer.acknowledged.items():
            writer.verify(bucket, keys)
        result.problems += [f"node {child.name} has exited" for child in cluster.children if child.ended is not None]
    if result.failed or result.missing:
        result.problems.append(f"{result.failed} requests failed, and {result.missing} reads missed a write")
    return result


def show(result: Result) -> None:
    show_summary({name: getattr(result, name) for name in ("seconds", "requests", "failed", "missing")})
