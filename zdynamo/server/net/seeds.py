"""Connections for requesting the topology from seeds, and from known members when the node is isolated."""

import os
from collections.abc import Iterator
from itertools import product

import zmq

from zdynamo.errors import Malformed
from zdynamo.protocol import codec
from zdynamo.protocol.client import DescribeCluster, Refused, Topology
from zdynamo.security.curve import set_curve_client
from zdynamo.security.tokens import OPEN, Credential
from zdynamo.server.log import Log
from zdynamo.server.net.sockets import STRANGE_MS, border, connect
from zdynamo.server.threads.channels import Context, Socket, offer, waiting
from zdynamo.system.resolver import NameResolver

SEEDS_MAX = 32  # Limits both connections and requests awaiting DNS resolution. The oldest is evicted.
SEED_HWM = 2  # Requests queued per seed. If the queue is full, the connection is replaced.
MESSAGES_MAX = 512  # Consecutive messages read from one socket.


class Seeds:
    """Queries each seed over a dedicated DEALER. Belongs to the thread that polls `poller`."""

    def __init__(
        self,
        context: Context,
        resolver: NameResolver,
        poller: zmq.Poller,
        log: Log,
        credentials: tuple[Credential, ...] = (OPEN,),
    ) -> None:
        """Prepare to query each seed with all `credentials`, because the seed may accept only one of them."""
        self._context = context
        self._credentials = credentials
        self._resolver = resolver
        self._poller = poller
        self._log = log
        self._dealers: dict[tuple[str, Credential], Socket] = {}  # by endpoint
        self._asked: dict[Socket, str] = {}  # The seed address of each DEALER.
        self._unasked: dict[str, str] = {}  # Maps an unresolved address to the cluster ID to request.

    def ask(self, address: str, cluster: str) -> None:
        """Request the topology from every endpoint of `address`. Defer the request if the name is unresolved."""
        endpoints = self._resolver.endpoints(address)
        if not endpoints:
            self._unasked[address] = cluster
            if len(self._unasked) > SEEDS_MAX:
                del self._unasked[next(iter(self._unasked))]
        for way in product(endpoints, self._credentials):
            dealer = self._dealers.get(way) or self._connect(way, address)
            question = DescribeCluster(os.urandom(16), cluster, way[1].token)
            if dealer is not None and not offer(dealer, [codec.encode([question])]):
                self._disconnect(way)  # ZeroMQ has stopped reconnecting, or the seed is not reading.

    def ask_unasked(self) -> None:
        """Retry the requests that were deferred for DNS resolution."""
        unasked, self._unasked = self._unasked, {}
        for address, cluster in unasked.items():
            self.ask(address, cluster)

    def answers(self, dealer: Socket) -> Iterator[tuple[str, Topology | Refused]]:
        """Yield each response waiting on `dealer`, with the seed address that was passed to `ask`."""
        address = self._asked.get(dealer)
        if address is None:  # The connection has just been evicted.
            return
        for parts in list(waiting(dealer, MESSAGES_MAX)):  # Read first: the socket may be evicted between yields.
            try:
                answers = codec.decode_answers(parts[-1])
            except Malformed:
                self._log.seldom("warning", "seed.malformed", {"seed": address, "bytes": len(parts[-1])})
                continue
            yield from ((address, answer) for answer in answers if isinstance(answer, Topology | Refused))

    def close(self) -> None:
        for dealer in self._asked:
            dealer.close(0)

    def _disconnect(self, way: tuple[str, Credential]) -> None:
        dealer = self._dealers.pop(way)
        del self._asked[dealer]
        self._poller.unregister(dealer)
        dealer.close(0)

    def _connect(self, way: tuple[str, Credential], address: str) -> Socket | None:
        """Open a DEALER to a seed. Return None if no descriptor is available; a later request retries."""
        while len(self._dealers) >= SEEDS_MAX:
            self._disconnect(next(iter(self._dealers)))
        try:
            dealer = self._dealers[way] = border(self._context, zmq.DEALER)
        except zmq.ZMQError:
            return None
        endpoint, credential = way
        dealer.hwm = SEED_HWM
        if len(self._credentials) > 1:  # All credentials but one are rejected repeatedly.
            dealer.setsockopt(zmq.RECONNECT_IVL, STRANGE_MS)
        set_curve_client(dealer, credential.port_key)
        connect(dealer, endpoint)
        self._asked[dealer] = address
        self._poller.register(dealer, zmq.POLLIN)
        return dealer
