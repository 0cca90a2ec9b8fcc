"""The events and effects of the client core. Addresses are ZeroMQ endpoints, including the scheme."""

from typing import Any

from msgspec import Struct

from zdynamo.client.engine.calls import Call, Submission, Timed
from zdynamo.protocol.client import ClientAnswer, ClientRequest


class Cancelled(Struct, frozen=True):
    """The caller stopped waiting for a submission. Its writes may or may not be stored."""

    submission: Submission[Any]


class Answered(Struct, frozen=True):
    """A node answered one request."""

    address: str
    answer: ClientAnswer


class Progressed(Struct, frozen=True):
    """A chunk of a large request or response has been transferred, which shows that the node is responsive."""

    address: str


class Connected(Struct, frozen=True):
    """The connection to this address is ready."""

    address: str


class Disconnected(Struct, frozen=True):
    """A connection broke or could not be opened. Its unanswered requests are lost."""

    address: str
    problem: str = ""  # The cause, if more specific than an unreachable address.


class Tick(Struct, frozen=True):
    """The time in `Timers.next_due_ms` has been reached."""


class Resumed(Struct, frozen=True):
    """The driver runs again after a pause, such as a lack of CPU time or a blocked event loop."""

    paused_ms: int


Event = Submission[Any] | Cancelled | Answered | Progressed | Connected | Disconnected | Tick | Resumed


class Connect(Struct, frozen=True):
    """Connect, and keep reconnecting until `Disconnect`. Report each change as `Connected` or `Disconnected`."""

    address: str


class Disconnect(Struct, frozen=True):
    """Close a connection that has no outstanding requests."""

    address: str


class Send(Struct, frozen=True):
    """Send a request to a connected node. Requests from one iteration may be batched into one frame."""

    address: str
    message: ClientRequest


class Complete(Struct, frozen=True):
    """Deliver the outcome of a call or batch. Cancelled submissions are not completed."""

    submission: Submission[Any]
    outcome: Any  # For a batch, a list with one outcome per request.


class Report(Timed, eq=False):
    """Log a call that has failed, was slow, or has left an attempt unanswered at a slow node."""

    call: Call[Any]
    outcome: str
    duration_ms: int
    has_failed: bool


Effect = Connect | Disconnect | Send | Complete | Report
