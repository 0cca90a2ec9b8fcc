"""The handshake that each pair of node processes completes before exchanging other messages.

A frame carries the ID and generation of its sender and its recipient. A node that is not the recipient, or has no Hello
from the sending process, drops the frame and sends a Hello. A sender from another cluster, or with an incompatible
release, receives a Refusal.

The handshake is repeated after a broken connection, because either process may have resumed from a snapshot.
"""

from collections.abc import Callable
from dataclasses import dataclass

from zdynamo import __version__
from zdynamo.core.component import Component, Handlers
from zdynamo.core.events import Effect, LogEvent, Send, SendToAddress, ToRouter
from zdynamo.core.membership.validation import is_valid_record
from zdynamo.core.ring.placement import Placement
from zdynamo.core.step import Step
from zdynamo.protocol.cluster import NodeId, is_replaced
from zdynamo.protocol.identity import may_be_same_cluster
from zdynamo.protocol.level6 import old_peer
from zdynamo.protocol.levels import NEWEST_LEVEL
from zdynamo.protocol.peer import (
    Frame,
    Hello,
    IndirectPing,
    IndirectPong,
    Mark,
    PeerMessage,
    Ping,
    Pong,
    Refusal,
    Table,
)
from zdynamo.protocol.refusals import RefusalCause
from zdynamo.protocol.refusals_0_13 import with_cause

RELEASE = ".".join(__version__.split(".")[:2])  # Without a suffix, whose removal would change every simulated run.
HELLO_INTERVAL_MS = 100  # Minimum interval between repeated Hellos to one peer.
REFUSAL_INTERVAL_MS = 5_000  # Minimum interval between refusals, and their log events, for one sender.
FENCED = RefusalCause.FENCED.reason()
CONTROL = frozenset((Hello, Ping, Pong, IndirectPing, IndirectPong, Table))
HANDSHAKES_MAX = 4096  # Beyond this many peers, Hellos from non-members are ignored.
REFUSED_MAX = 256  # Refused senders remembered for rate limiting. The oldest are forgotten first.

Evidence = tuple[Mark | None, Mark | None, int, int, int, int, tuple[int, ...]]  # See `Marks.evidence_for`.


@dataclass(slots=True)
class Handshake:
    """The generation of a peer that has reached each stage of the handshake, or 0 if none has."""

    latest: int = 0  # The newest known generation.
    received: int = 0  # The generation whose Hello was received.
    sent: int = 0  # The generation to which a Hello was sent.
    sent_at_ms: int = -HELLO_INTERVAL_MS
    is_confirmed: bool = False  # The peer's last Hello has confirmed one from this process.
    connected: int = 0  # The generation for which the connection was opened.
    highest_level: int = 0  # The highest feature level that the peer's current process supports.

    @property
    def is_complete(self) -> bool:
        """True if the peer's current process has sent a Hello."""
        return self.received == self.latest


NO_HANDSHAKE = Handshake(received=-1)  # Stands for an unknown peer, and is never modified.


class Handshakes(Component):
    """The handshake state of every peer. Dropped frames are counted in `counters`."""

    def __init__(self, step: Step, counters: dict[str, int], evidence_for: Callable[[NodeId], Evidence]) -> None:
        super().__init__(step)
        self._by_peer: dict[NodeId, Handshake] = {}
        self._refused: dict[str, int] = {}  # The time of the last refusal, by sender.
        self._counters = counters
        self._evidence_for = evidence_for
        self._generation = 0  # This node's generation in the Hellos that it has sent.

    def handlers(self) -> Handlers:
        return {Refusal: self.on_refusal}

    def of(self, peer: NodeId) -> Handshake:
        return self._by_peer.get(peer, NO_HANDSHAKE)

    def generation_of(self, peer: NodeId) -> int:
        """Return the generation of the peer's current process, or 0 if it is unknown."""
        return self._by_peer.get(peer, NO_HANDSHAKE).latest

    def is_complete(self, peer: NodeId) -> bool:
        return self.of(peer).is_complete

    def highest_level_of(self, peer: NodeId) -> int:
        """Return the highest feature level in the peer's last Hello."""
        return self._by_peer[peer].highest_level

    def on_view(self, placement: Placement, before: Placement | None) -> list[Effect]:
        """Send a Hello to new and restarted members, or to all members if this node's generation has changed."""
        placement.drop_former_members(self._by_peer)
        if placement.view.me.generation != self._generation:
            self._generation = placement.view.me.generation
            for handshake in self._by_peer.values():
                handshake.sent = 0
        effects: list[Effect] = []
        for peer, member in placement.members.items():
            if peer != placement.me:
                handshake, generation = self._by_peer.setdefault(peer, Handshake()), member.record.generation
                handshake.latest = max(handshake.latest, generation)
                if handshake.received < generation:  # A late response of the former process must not count.
                    handshake.received = 0
                if handshake.highest_level < placement.view.level.prepared:
                    handshake.received = 0  # The peer runs an older release, so its next Hello is refused.
                if handshake.connected < generation or handshake.sent < handshake.latest:
                    handshake.connected = generation
                    effects.append(self.send_hello(peer))
        return effects

    def send_hello(self, peer: NodeId) -> Effect:
        handshake = self._by_peer[peer]
        view = self._placement.view
        handshake.sent = handshake.latest
        handshake.sent_at_ms = self._step.now_ms
        address = self._placement.members[peer].record.addresses.client
        evidence = self._evidence_for(peer)
        is_in_contact = self._placement.members[peer].state in ("alive", "suspect")
        down = tuple(sorted(self._placement.down)) if is_in_contact else ()
        hello = Hello(
            view.level.prepared, NEWEST_LEVEL, view.me, view.constants, handshake.received, address, view.level,
            evidence[0], RELEASE, *evidence[1:], down,
        )  # fmt: skip
        return Send(peer, hello)

    def greet_all(self) -> list[Effect]:
        """Send another Hello to each member whose handshake is complete."""
        return [self.send_hello(peer) for peer in self._placement.members if self.is_complete(peer)]

    def repeat_hello(self, peer: NodeId) -> list[Effect]:
        """Send a Hello to a member, unless it has just been sent one."""
        is_due = self._step.now_ms - self.of(peer).sent_at_ms >= HELLO_INTERVAL_MS
        return [self.send_hello(peer)] if is_due and peer in self._by_peer and peer in self._placement.members else []

    def on_disconnected(self, peer: NodeId) -> None:
        """Accept nothing from a member, and report no mark to it, before its next Hello."""
        self._by_peer.get(peer, Handshake()).received = 0

    def accept(self, frame: Frame, placement: Placement | None) -> tuple[tuple[PeerMessage, ...], list[Effect]]:
        """Return a frame's accepted messages and any handshake effects. The caller passes a Hello to `on_hello`.

        No message from another cluster is accepted, but its Hellos go to the router, because this node may be about to
        join that cluster.
        """
        if placement is None or (
            frame.cluster != placement.view.cluster and not may_be_same_cluster(frame.cluster, placement.view.cluster)
        ):
            hellos = [message for message in frame.messages if isinstance(message, Hello)]
            to_router: list[Effect] = [ToRouter(frame.cluster, frame.sender, hello) for hello in hellos]
            if placement is None:
                return (), to_router
            reason = f"this node belongs to cluster {placement.view.cluster}, but the peer belongs to {frame.cluster}"
            return (), to_router + self._refuse(frame, hellos[0] if hellos else None, reason)
        me = placement.view.me
        handshake = self._by_peer.get(frame.sender)
        if (
            handshake is not None
            and handshake.received == frame.sender_generation
            and frame.to_generation == me.generation
            and frame.to == me.id
        ):
            return frame.messages, []
        return self._accept_without_handshake(frame)

    def _accept_without_handshake(self, frame: Frame) -> tuple[tuple[PeerMessage, ...], list[Effect]]:
        """Accept a frame only if it contains a valid Hello and its sender was not removed or replaced."""
        sender = frame.sender
        hello = next((message for message in frame.messages if isinstance(message, Hello)), None)
        is_removed = sender in self._placement.view.removed
        if is_removed or is_replaced(frame.sender_generation, by=self.generation_of(sender)):
            return (), self._refuse(frame, hello, FENCED, RefusalCause.FENCED) if hello else []
        match frame.messages:
            case (Refusal() as refusal,) if with_cause(refusal).cause is RefusalCause.FENCED:
                return (), [ToRouter(frame.cluster, sender, refusal)]
        if hello is not None:
            if problem := _mismatch(hello, self._placement):
                return (), self._refuse(frame, hello, problem)
            if hello.level.prepared > self._placement.view.level.prepared:
                return (), [ToRouter(frame.cluster, frame.sender, hello)]  # The level is stored before any of its data.
            is_former = frame.sender_generation < self.generation_of(sender)
            return ((hello,) if is_former else frame.messages), []
        self._counters["frames.unexpected"] += 1
        return (), self.repeat_hello(sender)

    def on_hello(self, sender: NodeId, hello: Hello) -> list[Effect]:
        """Record a valid Hello, and respond if the sender has no Hello from this process."""
        member = hello.member
        view = self._placement.members.get(sender)
        known = view.record if view else None
        if member.id != sender or not is_valid_record(member, known):
            return []
        if known and member.generation > known.generation and member.version < known.version:
            return []  # A real restart raises both. Accepting this Hello would lock out the live process.
        if sender not in self._by_peer and len(self._by_peer) >= HANDSHAKES_MAX:
            return []
        handshake = self._by_peer.setdefault(sender, Handshake())
        handshake.latest = handshake.received = max(handshake.latest, member.generation)
        if member.generation == handshake.latest:
            handshake.highest_level = hello.highest
        was_confirmed = handshake.is_confirmed
        handshake.is_confirmed = hello.heard_generation == self._placement.view.me.generation
        if handshake.is_confirmed or handshake.connected < handshake.latest:
            return []  # A new process gets a Hello when the connection to it is opened.
        # A peer that has lost its connection since the last Hello drops all frames until it gets another.
        if was_confirmed or handshake.sent != handshake.latest:
            return [self.send_hello(sender)]
        return self.repeat_hello(sender)

    def on_refusal(self, sender: NodeId, message: Refusal) -> list[Effect]:
        """Log that a peer has refused this node."""
        return [_refusal_event(sender, message)]

    def _refuse(
        self, frame: Frame, hello: Hello | None, reason: str, cause: RefusalCause = RefusalCause.NONE
    ) -> list[Effect]:
        self._counters["frames.foreign"] += 1
        last_ms = self._refused.get(frame.sender)
        if last_ms is not None and self._step.now_ms - last_ms < REFUSAL_INTERVAL_MS:
            return []
        while len(self._refused) >= REFUSED_MAX:
            del self._refused[next(iter(self._refused))]
        self._refused[frame.sender] = self._step.now_ms
        for message in frame.messages:
            if isinstance(message, Refusal):
                return [_refusal_event(frame.sender, message)]
        address = hello.member.addresses.peer if hello else ""
        fields: dict[str, object] = {"sender": frame.sender, "address": address, "reason": reason}
        effects: list[Effect] = [LogEvent("peer.refused", fields, "warning", is_throttled=True)]
        return [*effects, SendToAddress(address, Refusal(reason, cause))] if hello else effects


def _mismatch(hello: Hello, placement: Placement) -> str:
    """Return the reason why the sender is incompatible with this node, or "" if it is compatible."""
    if problem := old_peer(hello):
        return problem
    lowest = placement.view.level.prepared
    if hello.lowest > NEWEST_LEVEL or hello.highest < lowest:
        peer = f"{hello.member.name} ({hello.release})" if hello.release else hello.member.name
        return (
            f"no feature level in common: {placement.view.me.name} ({RELEASE}) accepts {lowest} to {NEWEST_LEVEL}, "
            f"{peer} accepts {hello.lowest} to {hello.highest}; upgrade the older node"
        )
    local, remote = placement.view.constants, hello.constants
    for name in ("partitions", "n", "hash_version"):
        if getattr(local, name) != getattr(remote, name):
            return f"{name} differs: {getattr(local, name)} here, {getattr(remote, name)} there"
    return ""


def _refusal_event(sender: NodeId, message: Refusal) -> LogEvent:
    return LogEvent("peer.refused_us", {"sender": sender, "reason": message.reason}, "warning", is_throttled=True)


def is_data_frame(frame: Frame) -> bool:
    """Return a sort key that puts handshake and membership frames before data frames."""
    return not (frame.messages and type(frame.messages[0]) in CONTROL)
