"""Client cores and a cluster of limited capacity, in virtual time.

The cluster is one queue that serves requests in order, even those whose callers have given up. A range costs as much
as four puts, and one more for every four keys. A chunk costs as much as its keys would alone.
"""

from heapq import heappop, heappush
from itertools import count

from client.engine.test_core import PUT, A, B, C, call, question, topology
from msgspec.structs import replace

from support.nodes import layout_owned_by
from zdynamo.client.engine.calls import Batch
from zdynamo.client.engine.core import ClientCore
from zdynamo.client.engine.events import Answered, Complete, Connected, Send, Tick
from zdynamo.protocol.client import (
    GROUP,
    DescribeCluster,
    Done,
    KeysListed,
    KeysServed,
    ListKeys,
    Put,
    Refused,
    WriteKeys,
)

LAYOUT = layout_owned_by(*[[name * 16 for name in owners] for owners in ("abc", "bca", "cab", "abc")])
TOPOLOGY = replace(topology(question(1), A, B, C), layout=LAYOUT)


class Cluster:
    def __init__(self, per_s, *, distance_ms=1, clients=1):
        self.per_s = per_s
        self.distance_ms = distance_ms
        self.fsync_ms = 0  # Delays the response to a chunk, without occupying the cluster.
        self.now_ms = 0
        self.busy_until_ms = 0.0
        self.longest_backlog_ms = 0.0
        self.stalled_keys = set()  # Their requests get no response, and a chunk leaves them undecided.
        self.group = ()  # The `Found` of each key in any group.
        self.received = set()  # Request IDs.
        self.results = {}  # The time and outcome of each submission.
        self.cores = [ClientCore([A], client=b"%08d" % number) for number in range(clients)]
        self._responses = []
        self._numbers = count()
        for core in self.cores:
            for event in (Answered(A, TOPOLOGY), *map(Connected, (A, B, C))):
                self.step(core, event)

    def put(self, deadline_ms=5_000, *, key=None, value=b"", client=0, follows_progress=False):
        put = call(self._request(key, value), deadline_ms, at_ms=self.now_ms)
        put.follows_progress = follows_progress
        self.step(self.cores[client], put)
        return put

    def put_many(self, keys, deadline_ms=5_000, *, follows_progress=False):
        requests = [self._request(key) for key in keys]
        batch = Batch(requests, read=list, deadline_ms=deadline_ms, due_ms=self.now_ms + deadline_ms)
        batch.follows_progress = follows_progress
        self.step(self.cores[0], batch)
        return batch

    def range(self, limit, deadline_ms=5_000):
        request = ListKeys(b"", "", 0, "default", GROUP, b"%d/" % next(self._numbers), limit=limit, with_values=True)
        page = call(request, deadline_ms, at_ms=self.now_ms)
        self.step(self.cores[0], page)
        return page

    def offer(self, per_s, for_ms, deadline_ms):
        """Submit puts at a constant rate from all clients in turn, and return them."""
        puts = []
        for _ in range(for_ms // 20):
            for _ in range(per_s // 50):
                puts.append(self.put(deadline_ms, client=len(puts) % len(self.cores)))
            self.run(20)
        return puts

    def outcomes(self, submissions):
        """Wait for the submissions, and return the outcomes of all their requests."""
        outcomes = []
        for submission in submissions:
            while submission not in self.results:
                assert self.now_ms <= submission.due_ms
                self.run(1)
            outcome = self.results[submission][1]
            outcomes += outcome if isinstance(submission, Batch) else [outcome]
        return outcomes

    def successes(self, submissions):
        return sum(isinstance(outcome, Done | KeysListed) for outcome in self.outcomes(submissions))

    def latency_ms(self, submission):
        self.outcomes([submission])
        return self.results[submission][0] - (submission.due_ms - submission.deadline_ms)

    def run(self, for_ms):
        for _ in range(for_ms):
            self.now_ms += 1
            while self._responses and self._responses[0][0] <= self.now_ms:
                self.step(*heappop(self._responses)[2:])
            for core in self.cores:
                if (due_ms := core.timers.next_due_ms) is not None and due_ms <= self.now_ms:
                    self.step(core, Tick())

    def step(self, core, event):
        for effect in core.step(event, self.now_ms):
            if isinstance(effect, Complete):
                assert effect.submission not in self.results
                self.results[effect.submission] = self.now_ms, effect.outcome
            elif isinstance(effect, Send):
                self._serve(core, effect.address, effect.message)

    def _request(self, key, value=b""):
        return replace(PUT, key=key or b"%d" % next(self._numbers), value=value)

    def _serve(self, core, address, message):
        self.received.add(message.request)
        self.busy_until_ms = max(self.busy_until_ms, self.now_ms)
        if isinstance(message, DescribeCluster):
            response = replace(TOPOLOGY, request=message.request)
        elif isinstance(message, ListKeys) and message.with_values:
            values = self.group[: message.limit]
            response = KeysListed(message.request, (b"k",) * len(values), b"", values != self.group, values=values)
            self.busy_until_ms += (4 + len(values) / 4) * 1000 / self.per_s
        elif isinstance(message, WriteKeys):
            results = tuple(None if key in self.stalled_keys else Done(message.request, b"") for key in message.keys)
            response = KeysServed(message.request, results)
            self.busy_until_ms += (len(results) - results.count(None)) * 1000 / self.per_s
        elif not isinstance(message, Put):
            response = Refused(message.request, "a sign of life")
        elif message.key in self.stalled_keys:
            return
        else:
            response = Done(message.request, b"")
            self.busy_until_ms += 1000 / self.per_s
        self.longest_backlog_ms = max(self.longest_backlog_ms, self.busy_until_ms - self.now_ms)
        at_ms = self.busy_until_ms + self.distance_ms + self.fsync_ms * isinstance(message, WriteKeys)
        heappush(self._responses, (at_ms, next(self._numbers), core, Answered(address, response)))
