"""The workloads that real and modelled clusters run, and their results."""

from msgspec import Struct

IN_FLIGHT_PER_NODE = 21
NODES_PER_PIPELINING_CLIENT = 3
VALUE_BYTES = 100
LINEARIZABLE = "linearizable"  # The name of a bucket.


class Workload(Struct, frozen=True):
    """A closed loop of one operation, with the same number of requests in flight per node at every size."""

    operation: str
    is_pipelined: bool = False  # Otherwise, each request in flight has its own client.
    bucket: str = "plain"

    @property
    def name(self) -> str:
        kind = "linearizable " if self.bucket == LINEARIZABLE else ""
        return f"{kind}{self.operation}, {'pipelining' if self.is_pipelined else 'many'} clients".capitalize()

    def clients(self, nodes: int) -> int:
        return max(1, nodes // NODES_PER_PIPELINING_CLIENT) if self.is_pipelined else nodes * IN_FLIGHT_PER_NODE


WORKLOADS = [
    Workload(operation, is_pipelined, bucket)
    for is_pipelined in (False, True)
    for bucket in ("plain", LINEARIZABLE)
    for operation in ("put", "get")
]


class Cost(Struct):
    """The average cost of one request. Only the model counts calls and messages."""

    cpu_us: float  # On all nodes.
    busiest_us: float  # On the busiest node, which limits the capacity.
    frames: float  # Between nodes, like the messages.
    messages: float | None = None
    calls: float | None = None
    client_calls: float | None = None
