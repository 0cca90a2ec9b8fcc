"""The inputs of a node (events) and the actions that it requests (effects).

The driver, either the server or the simulator, turns frames into events, passes them to `Node.step`, and executes the
returned effects.
"""

from typing import Protocol

from msgspec import Struct

from zdynamo.protocol.client import ClientAnswer, ClientRequest
from zdynamo.protocol.cluster import NodeId
from zdynamo.protocol.internal import MembershipMessage, View
from zdynamo.protocol.keyspace import hash_of_storage_key, split_storage_key
from zdynamo.protocol.peer import Frame, PeerMessage


class Randomness(Protocol):
    """A seeded generator, such as `random.Random`."""

    def getrandbits(self, bits: int, /) -> int: ...


class Now(Struct, frozen=True):
    """The current time, passed as an argument because the core reads no clock."""

    monotonic_ms: int
    wall_ms: int


class FromPeer(Struct, frozen=True):
    """A frame arrived on the peer streams."""

    frame: Frame
    waited_ms: int = 0  # Upper bound on the time that the frame was queued on this node.


class FromClients(Struct, frozen=True):
    """Requests arrived on the client socket, grouped by the ROUTER identity of their connection."""

    requests: list[tuple[bytes, list[ClientRequest]]]
    waited_ms: int = 0  # Upper bound on the time that the requests were queued on this node.


class FromRouter(Struct, frozen=True):
    """The membership (router) thread submitted a message to be sent to a peer."""

    to: NodeId
    message: PeerMessage


class ViewChanged(Struct, frozen=True):
    """The router thread published a newer view of the cluster."""

    view: View


class PeerUnreachable(Struct, frozen=True):
    """The queue to a peer is full or its connection is lost, so operations should stop waiting for the peer."""

    peer: NodeId
    full: bool = False  # The peer is overloaded rather than down, so no fallback replaces it.


class Tick(Struct, frozen=True):
    """Time has passed `Timers.next_due_ms`."""


class Send(Struct, frozen=True):
    """Send a message to a member over its peer stream."""

    to: NodeId
    message: PeerMessage
    after: int | None = None  # As in `Reply`.


class SendToAddress(Struct, frozen=True):
    """Send a single message to the address of a non-member."""

    address: str
    message: PeerMessage


class Reply(Struct, frozen=True):
    """Send a response to a client."""

    client: bytes
    answer: ClientAnswer
    after: int | None = None  # The fsync that must finish first, or 0 for none. By default, the type decides.


class ToRouter(Struct, frozen=True):
    """Pass a membership message to the router thread."""

    cluster: str  # The sender's cluster ID.
    sender: NodeId
    message: MembershipMessage


class LogEvent(Struct, frozen=True):
    """Log an infrequent state change."""

    name: str
    fields: dict[str, object]
    level: str = "info"
    is_throttled: bool = False  # Any sender can cause the event, so its rate limit allows no burst.
    token: bytes | None = None  # That of the request which has caused the event. Only its name is logged.


def fields_of_key(key: bytes) -> dict[str, object]:
    """Return the log fields that identify a storage key. Keys can be secrets, so only their hash is logged."""
    _, bucket, _ = split_storage_key(key)
    return {"bucket": bucket.decode(errors="backslashreplace"), "key": f"{hash_of_storage_key(key):016x}"}


Event = FromPeer | FromClients | FromRouter | ViewChanged | PeerUnreachable | Tick
Effect = Send | SendToAddress | Reply | ToRouter | LogEvent
