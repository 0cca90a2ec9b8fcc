"""`load` needs few round trips, even if one owner is distant. These tests run in virtual time."""

import asyncio
import json
from collections import Counter

from zdynamo.backup.loader import BATCH_LINES, load_lines
from zdynamo.testkit import simulate

ROUND_TRIP_MS = 150


class AwaitedClient:
    """Gives a simulated client the asynchronous methods that the loader calls."""

    def __init__(self, client):
        self._client = client
        self._now_ms = client._now_ms
        self._deadline_ms = client._deadline_ms

    async def buckets(self):
        return self._client.buckets()

    async def topology(self):
        return self._client.topology()

    async def _run(self, steps):
        return self._client._run(steps)


def timed_load(cluster, count, value, *, overwrites=False):
    """Load keys from beside node a. Return the counts of the outcomes, and the duration in distant round trips."""
    lines = [(number, json.dumps({"key": str(number), "value": value}).encode()) for number in range(count)]
    client = AwaitedClient(cluster.client(beside="a"))
    reported = []
    began_ms = cluster.time_ms
    asyncio.run(load_lines(client, lines, "", reported.append, throttle=False, overwrites=overwrites))
    return Counter(line.error or line.outcome for line in reported), (cluster.time_ms - began_ms) / ROUND_TRIP_MS


def cluster_with_distant_owner():
    round_trips_ms = {("x", "y"): 2, ("x", "z"): ROUND_TRIP_MS, ("y", "z"): ROUND_TRIP_MS}
    return simulate(partitions=8, zones={"a": "x", "b": "y", "c": "z"}, round_trips_ms=round_trips_ms)


def test_many_keys_share_each_wait_for_a_distant_owner():
    count = 10 * BATCH_LINES

    outcomes, round_trips = timed_load(cluster_with_distant_owner(), count, "new")

    assert outcomes == {"written": count}
    assert round_trips < 20  # Each batch needs at least three.


def test_overwriting_does_not_wait_for_a_distant_owner():
    cluster = cluster_with_distant_owner()
    cluster.client(beside="a").put_many({str(number): "old" for number in range(50)})

    outcomes, round_trips = timed_load(cluster, 50, "new", overwrites=True)

    assert outcomes == {"replaced": 50}
    assert round_trips < 2
