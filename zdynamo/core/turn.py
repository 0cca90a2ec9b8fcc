"""One turn of a node: what has arrived is put in order, stepped, committed once, and only then answered.

The server and the simulator both run it. They keep what is theirs: sockets, disks and clocks.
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
from zdynamo.core.peers.handshake import comes_later
from zdynamo.core.store import DiskSpace
from zdynamo.protocol.client import ClientAnswer, ClientRequest
from zdynamo.protocol.cluster import NodeId
from zdynamo.protocol.internal import View
from zdynamo.protocol.peer import Frame, PeerMessage


class Incoming(Struct):
    """All that has come since the last turn. The view is stepped first, since letters may go to members new in it."""

    waited_ms: int = 0  # at most so long, before it looked
    view: View | None = None
    letters: list[FromRouter] = field(default_factory=list)
    unreachable: list[PeerUnreachable] = field(default_factory=list)
    frames: list[Frame] = field(default_factory=list)
    requests: list[tuple[bytes, list[ClientRequest]]] = field(default_factory=list)  # by connection


class Outgoing(Struct):
    """What is to be done after the commit, by who is to get it."""

    effects: list[Effect]  # all, as they came about
    to_peers: dict[NodeId, list[PeerMessage]] = field(default_factory=dict)
    to_clients: dict[bytes, list[ClientAnswer]] = field(default_factory=dict)
    to_router: list[ToRouter] = field(default_factory=list)
    to_strangers: list[SendToAddress] = field(default_factory=list)
    to_log: list[LogEvent] = field(default_factory=list)


class Turn:
    """The turns of one node, one after the other."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._effects: list[Effect] = []
        self._room: DiskSpace = "enough"  # as the log knows it

    def begin(self, arrived: Incoming, now: Now) -> None:
        """Step the node with all that has arrived, and with the time if that is due. Nothing is told to anybody yet."""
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
            arrived.frames.sort(key=comes_later)
        for frame in arrived.frames:
            effects += step(FromPeer(frame, arrived.waited_ms), now)
        if arrived.requests:
            effects += step(FromClients(arrived.requests, arrived.waited_ms), now)
        if self._node.timers.next_due_ms <= now.monotonic_ms:
            effects += step(Tick(), now)

    def end(self) -> Outgoing:
        """Commit what was staged. Raises: StoreFailed; then nothing of this turn may leave the node."""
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
    """For the log: how much room there is on the disk has changed."""
    if room == "enough":
        return LogEvent("store.has_room", {})
    return LogEvent("store.full", {}, "error") if room == "none" else LogEvent("store.nearly_full", {}, "warning")
