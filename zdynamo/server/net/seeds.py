"""Connections for requesting the topology from seeds, and from known members when the node is isolated."""

from collections.abc import Iterator
from itertools import product
from typing import NamedTuple

import zmq

from zdynamo.common.security.curve import set_curve_client
from zdynamo.common.security.tokens import OPEN, Credential
from zdynamo.common.system.monitors import read_event
from zdynamo.common.system.resolver import IP_ADDRESSES_MAX, NameResolver
from zdynamo.core.membership.events import SeedResponded
from zdynamo.errors import Malformed
from zdynamo.protocol import codec
from zdynamo.protocol.client import DescribeCluster, Refused, Topology
from zdynamo.server.log import Log
from zdynamo.server.net.sockets import KEY_RETRY_MS, close_monitored, connect, external_socket, open_monitor
from zdynamo.server.threads.channels import Context, Socket, offer, waiting

SEEDS_MAX = 32  # Limits both connections and requests awaiting DNS resolution. The oldest is evicted.
SEED_HWM = 2  # Requests queued per seed. If the queue is full, the connection is replaced.
MESSAGES_MAX = 512  # Consecutive messages read from one socket.


class Target(NamedTuple):
    """One connection. Two addresses with the same endpoint have separate ones, so that both receive responses."""

    address: str
    endpoint: str
    credential: Credential


class Seeds:
    """Queries each seed over a dedicated DEALER. Belongs to the thread that polls `poller`."""

    def __init__(
        self,
        context: Context,
        resolver: NameResolver,
        poller: zmq.Poller,
        log: Log,
        process_id: bytes,
        credentials: tuple[Credential, ...] = (OPEN,),
    ) -> None:
        """Prepare to query each seed with all `credentials`, because the seed may accept only one of them."""
        self._context = context
        self._credentials = credentials
        self._resolver = resolver
        self._poller = poller
        self._log = log
        self._process_id = process_id  # The ID of every request, by which this node recognizes its own.
        self._dealers: dict[Target, Socket] = {}
        self._targets: dict[Socket, Target] = {}
        self._monitors: dict[Target, Socket] = {}  # They only reveal a TCP connection of a dealer to itself.
        self._deferred: dict[str, str] = {}  # Maps an unresolved address to the cluster ID to request.

    def ask(self, address: str, cluster: str) -> None:
        """Request the topology from every endpoint of `address`. Defer the request if the name is unresolved."""
        endpoints = self._resolver.endpoints(address)
        if not endpoints:
            self._deferred[address] = cluster
            if len(self._deferred) > SEEDS_MAX:
                del self._deferred[next(iter(self._deferred))]
        for endpoint, credential in product(endpoints, self._credentials):
            target = Target(address, endpoint, credential)
            dealer = self._dealers.get(target) or self._connect(target)
            request = DescribeCluster(self._process_id, cluster, credential.token)
            if dealer is not None and not offer(dealer, [codec.encode([request])]):
                self._disconnect(target)  # ZeroMQ has stopped reconnecting, or the seed is not reading.

    def retry_deferred(self) -> None:
        """Retry the requests that were deferred for DNS resolution."""
        deferred, self._deferred = self._deferred, {}
        for address, cluster in deferred.items():
            self.ask(address, cluster)

    def answers(self, dealer: Socket) -> Iterator[SeedResponded]:
        """Yield each response waiting on a polled socket, with the seed address that was passed to `ask`."""
        if dealer in self._monitors.values():
            for parts in waiting(dealer, MESSAGES_MAX):
                read_event(parts[0])
        if dealer not in self._targets:  # A monitor, or a connection that has just been evicted.
            return
        address, endpoint, _ = self._targets[dealer]
        endpoints = self._resolver.endpoints(address, reached=True)
        families, is_partial = _by_ip_version(endpoints), len(endpoints) >= IP_ADDRESSES_MAX
        for parts in list(waiting(dealer, MESSAGES_MAX)):  # Read first: the socket may be evicted between yields.
            try:
                answers = codec.decode_answers(parts[-1])
            except Malformed:
                self._log.throttled("warning", "seed.malformed", {"seed": address, "bytes": len(parts[-1])})
                continue
            for answer in answers:
                if isinstance(answer, Topology | Refused):
                    yield SeedResponded(address, answer, endpoint, families, is_partial)

    def close(self) -> None:
        for target in list(self._dealers):
            self._disconnect(target)

    def _disconnect(self, target: Target) -> None:
        dealer = self._dealers.pop(target)
        del self._targets[dealer]
        self._poller.unregister(dealer)
        if monitor := self._monitors.pop(target, None):
            self._poller.unregister(monitor)
            close_monitored(dealer, monitor)
        else:
            dealer.close(0)

    def _connect(self, target: Target) -> Socket | None:
        """Open a DEALER to a seed. Return None if no descriptor is available; a later request retries."""
        while len(self._dealers) >= SEEDS_MAX:
            self._disconnect(next(iter(self._dealers)))
        _, endpoint, credential = target
        dealer = None
        try:
            dealer = external_socket(self._context, zmq.DEALER)
            if endpoint.startswith("tcp:"):
                self._monitors[target] = open_monitor(dealer, zmq.EVENT_CONNECTED)
                self._poller.register(self._monitors[target], zmq.POLLIN)
        except zmq.ZMQError:
            if dealer is not None:
                dealer.close(0)
            return None
        self._dealers[target] = dealer
        dealer.hwm = SEED_HWM
        if len(self._credentials) > 1:  # All credentials but one are rejected repeatedly.
            dealer.setsockopt(zmq.RECONNECT_IVL, KEY_RETRY_MS)
        set_curve_client(dealer, credential.port_key)
        connect(dealer, endpoint)
        self._targets[dealer] = target
        self._poller.register(dealer, zmq.POLLIN)
        return dealer


def _by_ip_version(endpoints: tuple[str, ...]) -> tuple[tuple[str, ...], ...]:
    families = (tuple(each for each in endpoints if ("[" in each) == is_ipv6) for is_ipv6 in (False, True))
    return tuple(filter(None, families))
