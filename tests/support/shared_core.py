"""Three simulated nodes that share one slow core, and 40 clients that call a linearizable bucket at a fixed rate.

A turn lasts until the core has done its work. The costs resemble those of the nodes in `tools/bench.py overload`.
"""

from collections import Counter, deque
from random import Random

from zdynamo.protocol import codec
from zdynamo.protocol.client import DescribeCluster, DescribeNode, Done, Found, Get, GetDigest, Put
from zdynamo.protocol.cluster import Bucket, ClusterBucket
from zdynamo.protocol.linearizable import Accept, Ballots, Prepare
from zdynamo.protocol.peer import Forward
from zdynamo.server.net.client_links import charge_age
from zdynamo.server.threads.turn_limit import REQUESTS_MIN
from zdynamo.simulation.checks.register_invariants import all_vote
from zdynamo.simulation.node import SimulatedNode
from zdynamo.simulation.simulator import Simulation
from zdynamo.simulation.virtual_driver import VirtualDriver

NAMES = ("a", "b", "c")
BUCKET = "exact"
CLIENTS = 40
DEADLINE_MS = 5_000

SYNCS_MS = (2, 2, 10, 25, 40)  # The thread that fsyncs also waits for the core.
TURN_MS = 0.4
FRAME_MS = 0.5  # Includes the frame that answers it.
MESSAGE_MS = 0.1
WORK_MS = {Put: 1.2, Get: 0.7, GetDigest: 0.3, Forward: 1.5, Accept: 0.6, Prepare: 0.3, DescribeCluster: 1.0}


class SlowNode(SimulatedNode):
    """A node whose turns need CPU time. Like a server, it limits the requests of a turn, and refuses late ones."""

    def __init__(self, *arguments):
        super().__init__(*arguments)
        self._backlog_frames = deque()  # With their clients and times of arrival.
        self._work_ms = 0

    def _drain_input(self, waited_ms):
        arrived, now_ms = super()._drain_input(waited_ms), self._world.time_ms
        has_backlog = bool(self._backlog_frames)
        for client, requests in arrived.requests:
            add = self._backlog_frames.appendleft if type(requests[0]) is DescribeNode else self._backlog_frames.append
            add((client, requests, now_ms - waited_ms))
        arrived.requests = []
        messages = [message for frame in arrived.frames for message in frame.messages]
        messages += [ballot for message in messages if type(message) is Ballots for ballot in message.group]
        count = 0
        while self._backlog_frames and count < REQUESTS_MIN:
            client, requests, arrived_at_ms = self._backlog_frames.popleft()
            count += len(requests)
            if has_backlog:
                queued_ms = max(0, now_ms - waited_ms - arrived_at_ms)
                requests, refusals = charge_age(requests, queued_ms, queued_ms + 2 * waited_ms)
                if refusals:
                    self.node.counters["requests.late"] += len(refusals)
                    self._world.answered(self.name, client, codec.encode(refusals))
            arrived.requests.append((client, requests))
            messages += [each for each in requests if getattr(each, "deadline_ms", waited_ms + 1) > waited_ms]
        self._world.received.update(map(type, messages))
        self._work_ms = TURN_MS + FRAME_MS * (len(arrived.frames) + len(arrived.requests))
        self._work_ms += sum(WORK_MS.get(type(message), MESSAGE_MS) for message in messages)
        return arrived

    def _finish(self):
        work_ms, self._work_ms = self._work_ms, 0
        if work_ms and self._world.is_slow:
            self._committing = True
            self._stalled_since_ms = self._stalled_since_ms or self._world.time_ms
            self._world.compute(self, work_ms)
            return
        super()._finish()
        if self._backlog_frames:
            self._wake()


class SharedCore(Simulation):
    """The cluster and its clients. Every key has a value, and every first owner holds its terms."""

    def __init__(self, seed=0, *, partitions=32, keys=600):
        super().__init__(seed, partitions=partitions, min_members=len(NAMES))
        self.is_slow = False
        self.received = Counter()  # The requests and peer messages that the nodes have handled, by type.
        self.calls = []  # The start, the end and the success of each finished call.
        self._work_ms = {}  # What remains of each running turn.
        self._keys = [b"%d" % number for number in range(keys)]
        self._choice = Random(seed)
        self.buckets = (ClusterBucket(Bucket(BUCKET), "linearizable", state="creating"),)
        self.start("a")
        for name in NAMES[1:]:
            self.start(name, "a")
        self.run_until(lambda: len(self.views) == 3 and all(v.layout.has_linearizable("active") for v in self.views))
        self.run_until(lambda: not any(all_vote(self)))
        self.clients = [VirtualDriver(self, NAMES, random=self._choice, hedge_after_ms=0) for _ in range(CLIENTS)]
        for client in self.clients:
            client.poll_ms = 1_000
            client.ask(DescribeCluster(b"", ""), DEADLINE_MS, lambda _: None)
        self.run(1_000)
        for key in self._keys:
            self._call(self.clients[0], Put(b"", "", 0, BUCKET, key, b"v", ""))
        self.run_until(lambda: len(self.calls) == keys)
        self.calls.clear()
        self.received.clear()
        for node in self.nodes.values():
            node.node.counters["linearizable.claims"] = 0
        self.is_slow = True
        self.draw_sync_ms = lambda: self._choice.choice(SYNCS_MS)

    def build(self, name, *seeds, **options):
        node = super().build(name, *seeds, **options)
        return SlowNode(self, name, node.disk, node.membership._profile)

    def compute(self, node, work_ms):
        if not self._work_ms:
            self.at(self.time_ms + 1, self._share_a_millisecond)
        self._work_ms[node] = work_ms

    def _share_a_millisecond(self):
        left_ms = 1
        running = sorted((node for node in self._work_ms if not node.paused), key=self._work_ms.get)
        for index, node in enumerate(running):
            share_ms = min(self._work_ms[node], left_ms / (len(running) - index))
            self._work_ms[node] -= share_ms
            left_ms -= share_ms
        done = [node for node in running if not self._work_ms[node]]
        for node in done:
            del self._work_ms[node]
        if self._work_ms:
            self.at(self.time_ms + 1, self._share_a_millisecond)
        for node in done:
            node._on_disk_done(node._finish)

    def offer(self, per_s, for_ms):
        """Start gets and puts in turn, each from a random client and for a random key."""
        for number in range(per_s * for_ms // 1_000):
            header = b"", "", 0, BUCKET, self._choice.choice(self._keys)
            request = Put(*header, b"v", "") if number % 2 else Get(*header)
            self.at(self.time_ms + number * 1_000 // per_s, self._call, self._choice.choice(self.clients), request)
        self.run(for_ms)

    def _call(self, client, request):
        began_ms = self.time_ms

        def record(outcome):
            self.calls.append((began_ms, self.time_ms, type(outcome) in (Done, Found)))

        client.ask(request, DEADLINE_MS, record)

    def count(self, name):
        return sum(node.node.counters[name] for node in self.nodes.values())
