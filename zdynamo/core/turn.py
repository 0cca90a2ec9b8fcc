"""A turn is one event-loop iteration: order the input, step the node, commit once, and only then respond.

The server and the simulator share this code, and each supplies its own sockets, disks and clocks.
"""

from msgspec import Struct, field

from zdynamo.core.coordinator.admission import WRITE_WAIT_MS_MAX
from zdynamo.core.events import (
    Effect,
    FromClients,
    FromPeer,
    FromRouter,
    LogEvent,
    Now,
    PeerUnreachable,
    Reply,
    Send,
    SendToAddress,
    Tick,
    ToRouter,
    ViewChanged,
)
from zdynamo.core.node import Node
from zdynamo.core.peers.handshake import is_data_frame
from zdynamo.core.store import DiskSpace
from zdynamo.protocol.client import ClientAnswer, ClientRequest
from zdynamo.protocol.cluster import NodeId
from zdynamo.protocol.internal import View
from zdynamo.protocol.peer import Frame, PeerMessage


class Incoming(Struct):
    """The input since the last turn. The view is applied first, because `letters` may address its new members."""

    waited_ms: int = 0  # Upper bound on the time that the input was queued.
    view: View | None = None
    letters: list[FromRouter] = field(default_factory=list)
    unreachable: list[PeerUnreachable] = field(default_factory=list)
    frames: list[Frame] = field(default_factory=list)
    requests: list[tuple[bytes, list[ClientRequest]]] = field(default_factory=list)  # By connection.


class Outgoing(Struct):
    """The effects to execute after the commit, grouped by recipient."""

    effects: list[Effect]  # All effects, in the order in which they were produced.
    to_peers: dict[NodeId, list[PeerMessage]] = field(default_factory=dict)
    to_clients: dict[bytes, list[ClientAnswer]] = field(default_factory=dict)
    to_router: list[ToRouter] = field(default_factory=list)
    to_strangers: list[SendToAddress] = field(default_factory=list)
    to_log: list[LogEvent] = field(default_factory=list)


class Turn:
    """Runs the successive turns of one node."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._effects: list[Effect] = []
        self._room: DiskSpace = "enough"  # The last state that was logged.

    def begin(self, arrived: Incoming, now: Now) -> None:
        """Step the node with all input and any due timers. The effects are withheld until `end`."""
        step, effects = self._node.step, self._effects
        if arrived.waited_ms >= WRITE_WAIT_MS_MAX:
            self._node.congestion.paused_at_ms = now.monotonic_ms
        if arrived.view is not None:
            effects += step(ViewChanged(arrived.view), now)
        for letter in arrived.letters:
            effects += step(letter, now)
        for lost in arrived.unreachable:
            effects += step(lost, now)
        if len(arrived.frames) > 1:
            arrived.frames.sort(key=is_data_frame)
        for frame in arrived.frames:
            effects += step(FromPeer(frame, arrived.waited_ms), now)
        if arrived.requests:
            effects += step(FromClients(arrived.requests, arrived.waited_ms), now)
        if self._node.timers.next_due_ms <= now.monotonic_ms:
            effects += step(Tick(), now)

    def end(self) -> Outgoing:
        """Commit and return the turn's effects. Raises: StoreFailed, after which no effect may be executed."""
        self._node.store.commit()
        effects, self._effects = self._effects, []
        room = self._node.store.room
        if room != self._room:
            self._room = room
            effects.append(_of_room(room))
        out = Outgoing(effects)
        for effect in effects:
            if type(effect) is Send:
                out.to_peers.setdefault(effect.to, []).append(effect.message)
            elif type(effect) is Reply:
                out.to_clients.setdefault(effect.client, []).append(effect.answer)
            elif type(effect) is ToRouter:
                out.to_router.append(effect)
            elif type(effect) is LogEvent:
                out.to_log.append(effect)
            elif type(effect) is SendToAddress:
                out.to_strangers.append(effect)
            else:
                raise AssertionError(f"nobody carries out {effect}")
        return out


def _of_room(room: DiskSpace) -> LogEvent:
    """Return the log event for a change in free disk space."""
    if room == "enough":
        return LogEvent("store.has_room", {})
    return LogEvent("store.full", {}, "error") if room == "none" else LogEvent("store.nearly_full", {}, "warning")
