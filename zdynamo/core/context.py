"""The state that a node's components share."""

from collections.abc import Callable
from typing import NamedTuple

from zdynamo.core.background.throttle import Throttle
from zdynamo.core.buckets.catalog import Buckets
from zdynamo.core.component import Component
from zdynamo.core.durability.continuations import Continuations
from zdynamo.core.peers.response_times import ResponseTimes
from zdynamo.core.peers.timeouts import PeerTimeouts
from zdynamo.core.pending import Pending
from zdynamo.core.replica.replica import Replica
from zdynamo.core.settings import NodeLimits
from zdynamo.core.step import Step
from zdynamo.core.timers import Timers
from zdynamo.protocol.cluster import NodeId


class NodeContext(NamedTuple):
    """Objects that exist once per node and are never replaced."""

    step: Step
    replica: Replica
    pending: Pending
    buckets: Buckets
    limits: NodeLimits
    throttle: Throttle
    timers: Timers
    counters: dict[str, int]
    peer_timeouts: PeerTimeouts
    response_times: ResponseTimes
    has_handshake: Callable[[NodeId], bool]  # True if the peer's current process accepts requests from this node.
    continuations: Continuations


class Service(Component):
    """A component, or a part of a component, that works with the node's shared state."""

    def __init__(self, context: NodeContext) -> None:
        super().__init__(context.step)
        self._replica = context.replica
        self._store = context.replica.store
        self._partitions = context.replica.partitions
        self._clock = context.replica.clock
        self._pending = context.pending
        self._congestion = context.pending.congestion
        self._buckets = context.buckets
        self._limits = context.limits
        self._throttle = context.throttle
        self._counters = context.counters
        self._peer_timeouts = context.peer_timeouts
        self._round_trips = context.peer_timeouts.round_trips
        self._response_times = context.response_times
        self._has_handshake = context.has_handshake
