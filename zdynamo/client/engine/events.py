"""What the client core is told, and what it wants done. Addresses are ZeroMQ endpoints with their scheme."""

from typing import Any

from msgspec import Struct

from zdynamo.client.engine.calls import Submission
from zdynamo.protocol.client import ClientAnswer, ClientRequest


class Cancelled(Struct, frozen=True):
    """Nobody waits any more for what was submitted: forget it. A write among it may or may not be kept."""

    submission: Submission[Any]


class Answered(Struct, frozen=True):
    """A node answered one request."""

    address: str
    answer: ClientAnswer


class Progressed(Struct, frozen=True):
    """A piece of a large request or response has been transferred."""

    address: str


class Connected(Struct, frozen=True):
    """The node at this address can be sent to from now on."""

    address: str


class Disconnected(Struct, frozen=True):
    """The connection broke, or an attempt to connect failed; what was sent there and not answered is lost."""

    address: str
    problem: str = ""  # what to say of it, if it is not simply that nobody is there


class Tick(Struct, frozen=True):
    """Time has passed; due by `Timers.next_due_ms`."""


Event = Submission[Any] | Cancelled | Answered | Progressed | Connected | Disconnected | Tick


class Connect(Struct, frozen=True):
    """Connect, and reconnect until told to disconnect; tell `Connected` and `Disconnected` each time."""

    address: str


class Disconnect(Struct, frozen=True):
    """Close the connection; nothing is outstanding there."""

    address: str


class Send(Struct, frozen=True):
    """Send a request to a connected node. All of one turn to one node may travel in one frame."""

    address: str
    message: ClientRequest


class Complete(Struct, frozen=True):
    """The one end of a call or batch; what was withdrawn has none."""

    submission: Submission[Any]
    outcome: Any  # of a batch: the list of the outcomes of its requests


Effect = Connect | Disconnect | Send | Complete
