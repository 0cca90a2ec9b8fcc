"""What happens to a node (events: facts, in the past tense) and what it wants done (effects: wishes).

The threads and the simulator turn frames into events and carry effects out; `Node.step` is all in between.
"""

from typing import Protocol

from msgspec import Struct

from zdynamo.keyspace import hash_of_storage_key, split_storage_key
from zdynamo.protocol.client import ClientAnswer, ClientRequest
from zdynamo.protocol.cluster import NodeId
from zdynamo.protocol.internal import MembershipMessage, View
from zdynamo.protocol.peer import Frame, PeerMessage


class Randomness(Protocol):
    """A seeded generator, such as `random.Random`."""

    def getrandbits(self, bits: int, /) -> int: ...


class Now(Struct, frozen=True):
    """The time, as an argument."""

    monotonic_ms: int
    wall_ms: int


class FromPeer(Struct, frozen=True):
    """A frame arrived on the peer streams."""

    frame: Frame
    waited_ms: int = 0  # at most so long before this node took it


class FromClients(Struct, frozen=True):
    """Requests arrived on the client socket: by the ROUTER's identity of the connection."""

    requests: list[tuple[bytes, list[ClientRequest]]]
    waited_ms: int = 0  # at most so long before this node took it


class FromRouter(Struct, frozen=True):
    """The router wants a message sent over the streams."""

    to: NodeId
    message: PeerMessage


class ViewChanged(Struct, frozen=True):
    """The router has a newer view."""

    view: View


class PeerUnreachable(Struct, frozen=True):
    """The queue to a peer is full or its connection is gone: what waits for it need not wait."""

    peer: NodeId
    full: bool = False  # it has too much to work off, which is no death: nobody is to take its place


class Tick(Struct, frozen=True):
    """Time has passed `Timers.next_due_ms`."""


class Send(Struct, frozen=True):
    """Send to a member, over its stream."""

    to: NodeId
    message: PeerMessage


class SendToAddress(Struct, frozen=True):
    """Send to an address that is no member's, once."""

    address: str
    message: PeerMessage


class Reply(Struct, frozen=True):
    """Answer a client."""

    client: bytes
    answer: ClientAnswer


class ToRouter(Struct, frozen=True):
    """Hand a membership message to the router."""

    cluster: str  # of its sender
    sender: NodeId
    message: MembershipMessage


class LogEvent(Struct, frozen=True):
    """A rare change of state, for the log."""

    name: str
    fields: dict[str, object]
    level: str = "info"


def fields_of_key(key: bytes) -> dict[str, object]:
    """Return the log fields that identify a storage key. Keys can be secrets, so only their hash is logged."""
    _, bucket, _ = split_storage_key(key)
    return {"bucket": bucket.decode(errors="backslashreplace"), "key": f"{hash_of_storage_key(key):016x}"}


Event = FromPeer | FromClients | FromRouter | ViewChanged | PeerUnreachable | Tick
Effect = Send | SendToAddress | Reply | ToRouter | LogEvent
