"""Steady traffic from a production client with its own distances to the nodes of a simulated cluster."""

from collections import Counter
from functools import partial
from random import Random
from typing import NamedTuple

from zdynamo.client.engine.outcomes import Outcome
from zdynamo.protocol.client import Get, Put
from zdynamo.protocol.request_types import SUCCESS_RESPONSES
from zdynamo.simulation.virtual_driver import VirtualDriver, name_of

KEYS = 50


def put(number, bucket="default", **fields):
    return Put(b"", "", 0, bucket, b"%d" % (number % KEYS), b"%d" % number, "text/plain", **fields)


def get(number, bucket="default", **fields):
    return Get(b"", "", 0, bucket, b"%d" % (number % KEYS), **fields)


def put_or_get(number):
    return get(number // 2 + KEYS // 2) if number % 2 else put(number // 2)


class Result(NamedTuple):
    latency_ms: int
    outcome: Outcome


class Results(list):
    @property
    def failures(self):
        return [each.outcome for each in self if type(each.outcome) not in SUCCESS_RESPONSES]

    @property
    def slowest_ms(self):
        return max(each.latency_ms for each in self)


class Traffic(VirtualDriver):
    """A client without `hedge_after_ms` that counts the requests it sends."""

    def __init__(self, cluster, seeds=(), *, seed=1):
        super().__init__(cluster.simulation, tuple(seeds) or cluster.names, random=Random(seed))
        self._core._hedge_after_ms = 0
        self.round_trips_ms = {}  # Added to the network's delay, by node.
        self.sent = Counter()  # By node and request type.

    def send(self, address, messages):
        name = name_of(address)
        self.sent.update((name, type(message)) for message in messages)
        self.simulation.at(self.simulation.time_ms + self.round_trips_ms.get(name, 0), super().send, address, messages)

    def targets(self, kind):
        """Return the number of requests of one type that each node was sent."""
        return Counter({name: count for (name, each), count in self.sent.items() if each is kind})

    def schedule(self, request, *, for_ms, every_ms, deadline_ms=5_000):
        """Plan calls of `request(number)` at a fixed rate, and return the list that will collect their results."""
        simulation, results = self.simulation, Results()

        def begin(number):
            self.ask(request(number), deadline_ms, partial(end, simulation.time_ms))

        def end(began_ms, outcome):
            results.append(Result(simulation.time_ms - began_ms, outcome))

        for number, offset_ms in enumerate(range(0, for_ms, every_ms)):
            simulation.at(simulation.time_ms + offset_ms, begin, number)
        return results

    def run(self, request=put_or_get, *, for_ms=1_000, every_ms=20, deadline_ms=5_000):
        """Reset the counts, make calls at a fixed rate, and wait for their results."""
        self.sent.clear()
        results = self.schedule(request, for_ms=for_ms, every_ms=every_ms, deadline_ms=deadline_ms)
        self.simulation.run_until(lambda: len(results) == len(range(0, for_ms, every_ms)))
        return results
