"""The rules against overload fail no call beside a faulty node, if the other nodes are slow but have spare capacity."""

import pytest
from client.engine.test_core import A
from support.busy_nodes import BusyNodes

from zdynamo.client.engine.events import Answered
from zdynamo.protocol.client import Done, ListKeys, Put


class SlowDisks(BusyNodes):
    """Nodes that take the same time for a put at any load. A stuck node still answers pings, unlike a paused one."""

    fault = ""

    def __init__(self, put_ms):
        self.put_ms = put_ms
        super().__init__(per_s=10_000)

    def _serve(self, core, address, message):
        fault = self.fault if address == A else ""
        if fault == "paused" or (fault == "stuck" and isinstance(message, Put | ListKeys)):
            return
        if isinstance(message, Put):
            self._deliver(core, Answered(address, Done(message.request, b"")), at_ms=self.now_ms + self.put_ms)
        else:
            super()._serve(core, address, message)


@pytest.mark.parametrize(
    ("fault", "put_ms", "deadline_ms"), [("stuck", 300, 2_000), ("paused", 220, 700), ("paused", 300, 30_000)]
)
def test_a_burst_leaves_a_faulty_node_within_two_seconds(fault, put_ms, deadline_ms):
    cluster = SlowDisks(put_ms)
    for _ in range(4):
        cluster.outcomes([cluster.put() for _ in range(8)])
    cluster.fault = fault

    puts = [cluster.put(deadline_ms) for _ in range(100)]

    assert cluster.successes(puts) == len(puts)
    assert max(map(cluster.latency_ms, puts)) <= 2_000
