"""Connections to nodes that are asked for their topology: seeds, and members when nobody else is there."""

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

SEEDS_MAX = 32  # connections, and questions that wait for a name; the oldest makes room
SEED_HWM = 2  # questions that wait for a seed; beyond, it is asked over a new connection
MESSAGES_MAX = 512  # taken from one socket in a row


class Seeds:
    """Asks each over a DEALER of its own. For the thread that polls `poller`."""

    def __init__(
        self,
        context: Context,
        resolver: NameResolver,
        poller: zmq.Poller,
        log: Log,
        credentials: tuple[Credential, ...] = (OPEN,),
    ) -> None:
        """`credentials`: each seed is asked with all of them, as one of them may let this node in."""
        self._context = context
        self._credentials = credentials
        self._resolver = resolver
        self._poller = poller
        self._log = log
        self._dealers: dict[tuple[str, Credential], Socket] = {}  # by endpoint
        self._asked: dict[Socket, str] = {}  # the address that has led there
        self._unasked: dict[str, str] = {}  # an address whose name is not known yet -> the cluster to ask for

    def ask(self, address: str, cluster: str) -> None:
        """Everybody whom its name stands for, as soon as it is known."""
        endpoints = self._resolver.endpoints(address)
        if not endpoints:
            self._unasked[address] = cluster
            if len(self._unasked) > SEEDS_MAX:
                del self._unasked[next(iter(self._unasked))]
        for way in product(endpoints, self._credentials):
            dealer = self._dealers.get(way) or self._connect(way, address)
            question = DescribeCluster(os.urandom(16), cluster, way[1].token)
            if dealer is not None and not offer(dealer, [codec.encode([question])]):
                self._disconnect(way)  # ZeroMQ has given up, or the seed takes nothing

    def ask_unasked(self) -> None:
        """Those whose names were not known."""
        unasked, self._unasked = self._unasked, {}
        for address, cluster in unasked.items():
            self.ask(address, cluster)

    def answers(self, dealer: Socket) -> Iterator[tuple[str, Topology | Refused]]:
        """With the address of the seed, as it was given."""
        address = self._asked.get(dealer)
        if address is None:  # it has just made room
            return
        for parts in list(waiting(dealer, MESSAGES_MAX)):  # it may be closed to make room before all are taken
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
        """None if there is no descriptor for it: it is asked later."""
        while len(self._dealers) >= SEEDS_MAX:
            self._disconnect(next(iter(self._dealers)))
        try:
            dealer = self._dealers[way] = border(self._context, zmq.DEALER)
        except zmq.ZMQError:
            return None
        endpoint, credential = way
        dealer.hwm = SEED_HWM
        if len(self._credentials) > 1:  # all but one are turned away again and again
            dealer.setsockopt(zmq.RECONNECT_IVL, STRANGE_MS)
        set_curve_client(dealer, credential.port_key)
        connect(dealer, endpoint)
        self._asked[dealer] = address
        self._poller.register(dealer, zmq.POLLIN)
        return dealer
