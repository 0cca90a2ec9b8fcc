"""A turn is one event-loop iteration: order the input, step the node, commit once, and only then acknowledge.

Fsyncs run on another thread, and the effects that need one wait for a later turn (see `durability/held_effects.py`).

The server and the simulator share this code, and each supplies its own sockets, disks and clocks.
"""

from collections import defaultdict

from msgspec import Struct, field

from zdynamo.core.congestion import OVERLOADED_MS
from zdynamo.core.durability.held_effects import HeldEffects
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
from zdynamo.core.prefetch import KeysToRead
from zdynamo.core.store import DiskSpace
from zdynamo.protocol.client import ClientAnswer, ClientRequest
from zdynamo.protocol.cluster import NodeId
from zdynamo.protocol.internal import View
from zdynamo.protocol.peer import Frame, PeerMessage


class Incoming(Struct):
    """The input of one event-loop iteration. `view` is applied first, as `from_router` may address its new members."""

    waited_ms: int = 0  # Upper bound on the time that the input was queued.
    view: View | None = None
    from_router: list[FromRouter] = field(default_factory=list)
    unreachable: list[PeerUnreachable] = field(default_factory=list)
    frames: list[Frame] = field(default_factory=list)
    requests: list[tuple[bytes, list[ClientRequest]]] = field(default_factory=list)  # By connection.


class Outgoing(Struct):
    """The effects to execute, grouped by recipient."""

    effects: list[Effect]  # All effects, in the order in which they were produced.
    to_peers: dict[NodeId, list[PeerMessage]] = field(default_factory=dict)
    to_clients: dict[bytes, list[ClientAnswer]] = field(default_factory=dict)
    to_router: list[ToRouter] = field(default_factory=list)
    to_addresses: list[SendToAddress] = field(default_factory=list)
    to_log: list[LogEvent] = field(default_factory=list)


class Turn:
    """Runs a node's turns: event loop iterations that each process all pending input and commit once."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._store = node.store
        self._timers = node.timers
        self._replica = node.replica
        self._effects: list[Effect] = []
        self._disk_space: DiskSpace = "enough"  # The last state that was logged.
        self._syncs = node.store.syncs
        self._marks = node.marks
        self._checkpoints = node.checkpoints
        self._continuations = node.continuations
        self._held = HeldEffects(self._syncs, node.counters, node.generation_of)

    @property
    def has_held_effects(self) -> bool:
        return bool(self._held.queues)

    def begin(self, incoming: Incoming, now: Now) -> None:
        """Step the node with all input and any due timers. `end` returns the effects."""
        self._syncs.now_ms = now.monotonic_ms
        if self._checkpoints.is_due:
            self._checkpoints.create_and_pause()
        step, effects = self._node.step, self._effects
        if incoming.waited_ms >= OVERLOADED_MS:
            self._node.congestion.on_long_wait(incoming.waited_ms, now.monotonic_ms)
        if incoming.view is not None:
            effects += step(ViewChanged(incoming.view), now)
        for message in incoming.from_router:
            effects += step(message, now)
        for lost in incoming.unreachable:
            effects += step(lost, now)
        frames = incoming.frames
        if frames or incoming.requests:
            if len(frames) > 1:
                frames.sort(key=is_data_frame)
            if self._node.placement is not None:
                self._store.prefetch(KeysToRead(frames, incoming.requests, self._node.placement))
            for frame in frames:
                effects += step(FromPeer(frame, incoming.waited_ms), now)
            if incoming.requests:
                effects += step(FromClients(incoming.requests, incoming.waited_ms), now)
        if self._timers.next_due_ms <= now.monotonic_ms:
            effects += step(Tick(), now)

    def end(self) -> Outgoing:
        """Commit and return the effects that may leave. Raises: StoreFailed, after which the node must stop."""
        syncs = self._syncs
        if (syncs.requested > syncs.started or syncs.now_ms >= self._marks.due_ms) and self._store.has_staged:
            self._marks.on_write()
        self._store.commit()
        effects, self._effects = self._effects, []
        if effects and (syncs.is_running or syncs.is_paused):
            effects = self._held.hold(effects)
        if self._held.queues:
            effects = self._held.release() + effects
        if self._continuations.waiting:
            self._continuations.wake()
        if self._store.disk_space != self._disk_space:
            self._disk_space = self._store.disk_space
            effects.append(_disk_space_event(self._disk_space))
        return _by_recipient(effects) if effects else Outgoing(effects)


def _by_recipient(effects: list[Effect]) -> Outgoing:
    out = Outgoing(effects, defaultdict(list), defaultdict(list))
    for effect in effects:
        if type(effect) is Send:
            out.to_peers[effect.to].append(effect.message)
        elif type(effect) is Reply:
            out.to_clients[effect.client].append(effect.answer)
        elif type(effect) is ToRouter:
            out.to_router.append(effect)
        elif type(effect) is LogEvent:
            out.to_log.append(effect)
        elif type(effect) is SendToAddress:
            out.to_addresses.append(effect)
        else:
            raise AssertionError(f"unknown effect {effect}")
    return out


def _disk_space_event(disk_space: DiskSpace) -> LogEvent:
    """Return the log event for a change in free disk space."""
    if disk_space == "enough":
        return LogEvent("store.has_room", {})
    return LogEvent("store.full", {}, "error") if disk_space == "none" else LogEvent("store.nearly_full", {}, "warning")
