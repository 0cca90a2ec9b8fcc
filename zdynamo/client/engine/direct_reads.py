"""Direct reads: the client coordinates a get with R=2 itself, in one round trip instead of two (paper 6.4).

The client sends the get to one owner, the *primary*, and asks another, the *witness*, for a digest. Each responds with
a *vote*, the version of its copy. Two equal votes are a quorum. In every other case the primary coordinates an ordinary
get, which merges the copies and repairs them.
`core/coordinator/direct_reads.py` decides whether a node may vote.
"""

from collections.abc import Collection
from typing import Protocol
from zlib import crc32

from msgspec import Struct
from msgspec.structs import replace

from zdynamo.client.engine.health import nearest, recovered
from zdynamo.client.engine.routing import Link, Routes
from zdynamo.hedging import NEAR_MS
from zdynamo.protocol.client import Absent, ClientAnswer, ClientRequest, Found, Get, GetDigest, Vote, WriteRequest
from zdynamo.protocol.levels import DIRECT_READS_LEVEL
from zdynamo.protocol.traces import is_sampled

IN_FLIGHT_MAX = 4  # With more calls in flight, batching at a coordinator costs less.
WITNESS_WAIT_MS = 20  # If the witness is this much slower than the primary, the client falls back.


class InFlight(Protocol):
    @property
    def request(self) -> ClientRequest: ...


class DirectRead(Struct):
    """A client-coordinated read of two replicas: `primary` receives `get`, and `witness` receives `get_digest`."""

    routes: Routes
    primary: Link
    get: Get
    witness: Link
    get_digest: GetDigest
    primary_vote: Vote | None = None
    witness_response: ClientAnswer | None = None

    def on_response(self, response: ClientAnswer) -> ClientAnswer | Get | None:
        """Record a replica's response. Return the result, a `Get` for `primary` to coordinate, or None to wait."""
        if response.request != self.get.request:
            self.witness_response = response
        elif type(response) is Vote:
            self.primary_vote = response
        else:  # The primary has coordinated or rejected the get.
            self.routes.suspend_direct_reads()
            return response
        return self.decide() if self.primary_vote and self.witness_response else None

    def decide(self) -> Found | Absent | Get:
        """Return the result if two replicas reported the same version, or else a `Get` for `primary` to coordinate."""
        first, second = self.primary_vote, self.witness_response
        if first is None or type(second) is not Vote or first.node == second.node:
            self.routes.suspend_direct_reads()
        elif first.version == second.version and first.result:
            return first.result
        return replace(self.get, layout=0, follows_vote=first is not None)


def paired_id(request: bytes) -> bytes:
    """Convert between the IDs of a get and of its digest request, which differ in an unused bit of the counter."""
    return b"%b%c%b" % (request[:8], request[8] ^ 0x40, request[9:])


def begin_direct_read(routes: Routes, get: Get, primary: Link, in_flight: Collection[InFlight]) -> DirectRead | None:
    """Plan a get's first attempt as a client-coordinated read, or return None if a node must coordinate it.

    `primary` is the replica that returns the value. `in_flight` includes the get itself.
    """
    if get.bucket in routes.linearizable:
        return None
    if len(in_flight) > IN_FLIGHT_MAX:
        routes.suspend_direct_reads()
        return None
    if routes.suspended_gets:
        routes.suspended_gets -= 1
        return None
    topology = routes.topology
    if topology is None or topology.level.active < DIRECT_READS_LEVEL or get.r not in (0, 2):
        return None
    if get.trace and is_sampled(get.trace):  # Only a coordinator produces the spans of the replicas.
        return None
    for other in in_flight:  # A coordinator orders the get after this client's earlier write.
        if isinstance(other.request, WriteRequest) and other.request.key == get.key:
            return None
    owners = routes.owners(get)
    others = [link for link in owners if link is not primary and link.is_healthy]
    if not others or len(others) + 1 != len(owners) or primary not in owners:
        return None
    witness = others[crc32(get.request) % len(others)]  # Varies, so that repeated gets find any stale replica.
    if witness.is_recovering or witness.distance_ms > NEAR_MS:
        others = [link for link in recovered(nearest(owners)) if link is not primary]
        if not others:  # A coordinator reaches a distant replica as quickly, and can wait longer for it.
            return None
        witness = others[crc32(get.request) % len(others)]
    layout = topology.layout.number
    get_digest = GetDigest(paired_id(get.request), get.cluster, get.bucket, get.key, layout, get.token)
    return DirectRead(routes, primary, replace(get, layout=layout), witness, get_digest)
