"""A simulated node: the `Node` and `Membership` state machines, with a model of the threads that drive them.

Messages that arrive while the node is busy form a batch. The node steps through the batch, commits once, and then
executes the effects, batching the messages for each peer. A slow commit keeps the node busy, and a slow save
keeps its membership thread busy. A paused node queues all input.
"""

from collections import deque
from collections.abc import Callable, Iterable
from functools import partial
from random import Random
from typing import Literal, Protocol, TypeVar

from zdynamo.common.system.backlog import Backlog
from zdynamo.core.buckets.catalog import Section
from zdynamo.core.events import FromRouter, LogEvent, Now, PeerUnreachable, Send, Tick
from zdynamo.core.membership.events import (
    MembershipEffect,
    MembershipEvent,
    NewView,
    Persist,
    Profile,
    Publish,
    QuerySeed,
    SavedMembership,
    SeedResponded,
    StopNode,
)
from zdynamo.core.membership.membership import Membership
from zdynamo.core.node import Node
from zdynamo.core.peer_links import PeerLinks
from zdynamo.core.records.dots import BIRTH_BYTES
from zdynamo.core.records.record import decode_record
from zdynamo.core.settings import MembershipTiming, NodeLimits
from zdynamo.core.timers import NEVER
from zdynamo.core.turn import Incoming, Outgoing, Turn
from zdynamo.errors import StoreFailed
from zdynamo.protocol import codec
from zdynamo.protocol.client import ClientAnswer, Refused, Topology
from zdynamo.protocol.cluster import NodeId
from zdynamo.protocol.gossip import Gossip
from zdynamo.protocol.internal import View
from zdynamo.protocol.peer import PeerMessage
from zdynamo.protocol.pieces import MARKER
from zdynamo.simulation.disk import Disk

SAVE_SYNCS = 2  # Saving the membership syncs its file, and then the directory.
BUFFERED_MS = 50  # A resumed node receives its backlog within this time.
QUEUE_MAX = 10_000  # Capacity of each input queue. Further messages are lost.

T = TypeVar("T")
PausePoint = Literal["commit", "send", "reply"]  # The stages of a turn that follow the step.


class World(Protocol):
    """A node's environment: time, randomness, settings, the network and observers."""

    random: Random
    limits: NodeLimits
    timing: MembershipTiming
    withheld: frozenset[type]
    draw_sync_ms: Callable[[], int]
    on_output: Callable[[str, object], None] | None

    @property
    def time_ms(self) -> int: ...
    def now(self, name: str) -> Now: ...
    def at(self, at_ms: int, action: Callable[..., object], *arguments: object) -> None: ...
    def buckets_of(self, name: str) -> tuple[Section, ...]: ...
    def send(self, sender: str, target: str, frame: bytes, messages: Iterable[PeerMessage] = ()) -> None: ...
    def transmit(self, sender: str, target: str, data: bytes, *, is_bulk: bool) -> None: ...
    def publish(self, sender: str, message: Gossip, *, monitors_only: bool) -> None: ...
    def ask(self, sender: str, address: str, cluster: str) -> None: ...
    def answered(self, node: str, client: bytes, frame: bytes) -> None: ...
    def note(self, name: str, event: LogEvent) -> None: ...
    def kill(self, name: str) -> None: ...
    def cut_power(self, name: str) -> None: ...
    def end(self, name: str, reason: str, *, has_left: bool) -> None: ...


def _open_node(world: World, name: str, disk: Disk, random: Random) -> Node:
    """Create the core of a node from its disk, and commit the changes that its start staged."""
    disk.store.reopen(
        world.now(name).monotonic_ms,
        draw_sync_ms=world.draw_sync_ms,
        delay_ms=lambda: disk.sync_ms + disk.background_sync_ms,
    )
    node = Node(
        store=disk.store,
        limits=world.limits,
        random=random,
        now=world.now(name),
        had_data=bool(disk.kept.cluster),
        generation=disk.kept.generation,
        machine_boot=disk.machine_boot,
        place=disk.store.place,
        buckets=world.buckets_of(name),
    )
    disk.store.is_dead = lambda key, stored: node.replica.is_dead(key, decode_record(stored[BIRTH_BYTES:]))
    disk.store.commit()
    return node


class SimulatedNode:
    """A node process, which runs until it is killed or stops itself. Its disk outlives it."""

    last_disconnected_client = b""  # After a snapshot, the responses to this client and all earlier ones are lost.

    def __init__(self, world: World, name: str, disk: Disk, profile: Profile) -> None:
        self._world = world
        self.name = name
        self.disk = disk
        self.failed = ""  # The reason, if the node stopped itself.
        self.alive = True
        self.paused = False
        self.pause_before: PausePoint | None = None  # Pause at this stage of the next turn with a client write.
        self.crashes_in_turn = False  # Crash in the next turn with a client write, and lose that write.
        self._is_writing = False  # The current turn has read a request and staged a change.
        self._rest_of_turn: Callable[[], None] | None = None  # The stages that a pause has interrupted.
        self.view: View | None = None
        self.members: dict[NodeId, str] = {}  # Names by ID, from the current view.
        random = Random(world.random.getrandbits(64))
        now = world.now(name)
        self.node = _open_node(world, name, disk, random)
        self._turn = Turn(self.node)
        self.links = PeerLinks(self.node)
        self.membership = Membership(
            saved=disk.kept,
            profile=profile,
            timing=world.timing,
            random=random,
            now=now,
            cause=self.node.replica.partitions.pending_cause,
        )
        self._new_view: View | None = None
        self._from_router: deque[FromRouter] = deque()
        self._lost: dict[NodeId, bool] = {}  # Unreachable peers: True for a full queue, False for a lost connection.
        self._frames: deque[bytes] = deque()
        self._requests: deque[tuple[bytes, bytes]] = deque()
        self._gossip: deque[MembershipEvent] = deque()
        self._committing = False  # A slow commit is in progress, and its effects wait for it.
        self._saving = False  # A slow save of the membership is in progress, and its later effects wait for it.
        self._turn_due_ms = -1  # -1 if no iteration is scheduled.
        self._tick_due_ms = -1
        self._router_due_ms = -1
        self._buffered: list[Callable[[], None]] = []  # Messages that the kernel buffers during a pause.
        self._backlog = Backlog()
        self._stalled_since_ms: int | None = None  # When a pause or slow commit stopped the node from polling.

    @property
    def is_caught_up(self) -> bool:
        """True if the node votes in all its partitions, or if no linearizable bucket is active."""
        placement, votes = self.node.placement, self.node.replica.votes
        return placement is not None and not votes.incomplete(placement)

    @property
    def is_between_turns(self) -> bool:
        return not (self.paused or self._committing or self._saving or self.disk.store.has_staged)

    def resume_as_copy(self, *, notices_loss: bool) -> None:
        """Run a copy of a process. The timers of the original do not wake it, and all its connections are broken."""
        self._turn_due_ms = self._tick_due_ms = self._router_due_ms = -1
        if notices_loss:
            self._lost |= {peer: False for peer, name in self.members.items() if name != self.name}
        self._run_turn()
        self.resume()

    def start(self) -> None:
        self._execute_router_effects(self.membership.start(self._world.now(self.name)))
        self._run_turn()
        self._router_tick(self._router_due_ms)

    def on_frame(self, frame: bytes) -> None:
        self._enqueue(self._frames, frame)

    def on_request(self, client: bytes, frame: bytes) -> None:
        self._enqueue(self._requests, (client, frame))

    def _enqueue(self, queue: deque[T], message: T) -> None:
        if self.paused:
            if len(self._buffered) < QUEUE_MAX:
                self._buffered.append(partial(self._enqueue, queue, message))
        elif self.alive and len(queue) < QUEUE_MAX:
            queue.append(message)
            self._wake()

    def lose_peer(self, name: str, *, full: bool = False) -> None:
        """Report a lost connection to a peer or, if `full`, a full queue, as when the peer is not listening."""
        peer = next((id for id, known in self.members.items() if known == name), None)
        if self.alive and peer is not None:
            self._lost[peer] = full and self._lost.get(peer, True)
            self._wake()

    def on_gossip(self, sender: str, message: Gossip) -> None:
        """Deliver gossip if the sender is in the node's view. A node subscribes only to those members."""
        if sender in self.members.values():
            self._step_router(message)

    def on_seed_response(self, address: str, answer: ClientAnswer) -> None:
        assert isinstance(answer, Topology | Refused)
        self._step_router(SeedResponded(address, answer))

    def pause(self) -> None:
        """Pause the node, like SIGSTOP."""
        self.paused = True
        if self._stalled_since_ms is None:
            self._stalled_since_ms = self._world.time_ms

    def resume(self) -> None:
        """Resume the node, like SIGCONT. Buffered messages arrive gradually and appear to be new."""
        self.paused = False
        rest, self._rest_of_turn = self._rest_of_turn, None
        if rest is not None:
            rest()
        buffered, self._buffered = self._buffered, []
        for handler in buffered:
            self._world.at(self._world.time_ms + self._world.random.randint(0, BUFFERED_MS), handler)
        self._resume_router()
        self._wake()

    def die(self) -> None:
        """Crash and discard staged changes. A commit in progress may be written, but is not fsynced."""
        self.alive = False
        store = self.disk.store
        if self._committing and self._world.random.random() < 0.5:
            store.write_staged()
        store.discard_staged()

    def _wake(self) -> None:
        """Schedule an immediate iteration, unless one is already scheduled or the node is committing or paused."""
        now_ms = self._world.time_ms
        if self._turn_due_ms < 0 and not self._committing and not self.paused:
            self._turn_due_ms = now_ms
            self._world.at(now_ms, self._run_turn)

    def _run_turn(self) -> None:
        self._turn_due_ms = -1
        if not self.alive or self.paused or self._committing:
            return
        world = self._world
        now = world.now(self.name)
        since_ms, self._stalled_since_ms = self._stalled_since_ms, None
        waited_ms = self._backlog.waited_ms(now.monotonic_ms if since_ms is None else since_ms, now.monotonic_ms)
        arrived = self._drain_input(waited_ms)
        self._turn.begin(arrived, now)
        self._is_writing = bool(arrived.requests) and self.disk.store.has_staged
        if self.crashes_in_turn and self._is_writing and self.disk.store.durability != "always":
            world.kill(self.name)
            return
        low, high = self.disk.slow_ms
        delay_ms = world.random.randint(low, high) if high and self.disk.store.has_staged else 0
        if self.disk.store.will_sync:
            delay_ms += self._sync_ms()
        if delay_ms:
            self._block(delay_ms, self._finish)
        else:
            self._finish()

    def _sync_ms(self) -> int:
        return self._world.draw_sync_ms() + self.disk.sync_ms

    def _block(self, for_ms: int, then: Callable[[], None]) -> None:
        """Wait for the disk, without reading any input."""
        world = self._world
        self._committing = True
        if self._stalled_since_ms is None:
            self._stalled_since_ms = world.time_ms
        world.at(world.time_ms + for_ms, self._on_disk_done, then)

    def _drain_input(self, waited_ms: int) -> Incoming:
        view, self._new_view = self._new_view, None
        arrived = Incoming(waited_ms, view)
        if self._from_router:
            arrived.from_router.extend(self._from_router)
            self._from_router.clear()
        if self._lost:
            arrived.unreachable.extend(PeerUnreachable(peer, full=full) for peer, full in self._lost.items())
            for peer, full in self._lost.items():
                if not full:
                    self.links.reset(peer)
            self._lost.clear()
        if self._frames:
            for data in self._frames:
                frame = (
                    self.links.receive(data, self._world.time_ms) if data[:1] == MARKER else codec.decode_frame(data)
                )
                if frame is not None:
                    arrived.frames.append(frame)
            self._frames.clear()
        while self._requests:
            client, encoded = self._requests.popleft()
            arrived.requests.append((client, codec.decode_requests(encoded)))
        return arrived

    def _on_disk_done(self, then: Callable[[], None]) -> None:
        if not self.alive:
            return
        self._committing = False
        then()
        self._wake()

    def _interrupt(self, rest: Callable[[], None]) -> None:
        """Pause the node in the middle of an event-loop iteration, and call `rest` when it resumes."""
        self.pause_before, self._rest_of_turn = None, rest
        self.pause()

    def _finish(self) -> None:
        """End an event-loop iteration: commit its writes, then send its messages and responses."""
        if self.pause_before == "commit" and self._is_writing:
            self._interrupt(self._finish)
            return
        self._report(self.disk.store.staged_changes)
        try:
            outgoing = self._turn.end()
        except StoreFailed as error:
            self._fail(str(error))
            return
        if outgoing.effects or self.links.is_active:
            self._execute(outgoing)
        if self.crashes_in_turn and self._is_writing and self.disk.store.durability == "always":
            self._world.cut_power(self.name)
        self._schedule_tick(self._world.time_ms)

    def _schedule_tick(self, now_ms: int) -> None:
        """Schedule the next tick. An earlier tick that is already scheduled is harmless and stays."""
        due_ms = min(self.node.timers.next_due_ms, self.node.store.syncs.due_ms)
        if due_ms == NEVER:
            return
        due_ms = max(due_ms, now_ms + 1)
        if self._tick_due_ms < 0 or due_ms < self._tick_due_ms:
            self._tick_due_ms = due_ms
            self._world.at(due_ms, self._tick, due_ms)

    def _tick(self, due_ms: int) -> None:
        if due_ms == self._tick_due_ms:
            self._tick_due_ms = -1
            self._wake()

    def _execute(self, outgoing: Outgoing) -> None:
        if self.pause_before == "send" and self._is_writing:
            self._interrupt(partial(self._execute, outgoing))
            return
        self._send(outgoing)
        if self.pause_before == "reply" and self._is_writing:
            self._interrupt(partial(self._reply, outgoing))
        else:
            self._reply(outgoing)

    def _send(self, outgoing: Outgoing) -> None:
        world, name = self._world, self.name
        self._report(outgoing.effects)
        for message in outgoing.to_router:
            self._step_router(message)
        for event in outgoing.to_log:
            world.note(name, event)
        for addressed in outgoing.to_addresses:
            frame = codec.encode(self.node.frame("", (addressed.message,)))
            world.send(name, addressed.address.removesuffix(":peer").rpartition(":")[2], frame)
        for peer, batch in outgoing.to_peers.items():
            target = self.members.get(peer)
            messages = [each for each in batch if type(each) not in world.withheld] if world.withheld else batch
            if target is not None and messages:
                first, *others = self.links.send(peer, messages, partial(self._encode, peer), world.time_ms) or [b""]
                world.send(name, target, first, messages)
                for frame in others:
                    world.send(name, target, frame)
        for peer, data, is_bulk in self.links.flush(world.time_ms) if self.links.is_active else ():
            if peer in self.members:
                world.transmit(name, self.members[peer], data, is_bulk=is_bulk)

    def _reply(self, outgoing: Outgoing) -> None:
        for client, answers in outgoing.to_clients.items():
            self._world.answered(self.name, client, codec.encode(answers))

    def _report(self, output: object) -> None:
        if output and self._world.on_output:
            self._world.on_output(self.name, output)

    def _encode(self, peer: NodeId, messages: list[PeerMessage]) -> bytes:
        return codec.encode(self.node.frame(peer, tuple(messages)))

    def _step_router(self, event: MembershipEvent) -> None:
        if not self.alive:
            return
        if not self.paused and not self._saving:
            self._execute_router_effects(self.membership.step(event, self._world.now(self.name)))
            self._schedule_router_tick()
        elif len(self._gossip) < QUEUE_MAX:
            self._gossip.append(event)

    def _resume_router(self) -> None:
        while self._gossip and self.alive and not self._saving:
            self._step_router(self._gossip.popleft())
        self._router_tick(self._router_due_ms)

    def _on_saved(self, effects: list[MembershipEffect]) -> None:
        if self.paused:
            self._buffered.append(partial(self._on_saved, effects))
        elif self.alive:
            self._saving = False
            self._execute_router_effects(effects, is_saved=True)
            self._resume_router()

    def _router_tick(self, due_ms: int) -> None:
        """Tick the membership if it is due, unless this timer has been superseded."""
        if not self.alive or self.paused or self._saving or due_ms != self._router_due_ms:
            return
        now = self._world.now(self.name)
        if now.monotonic_ms >= self.membership.next_due_ms:
            self._execute_router_effects(self.membership.step(Tick(), now))
        self._router_due_ms = -1
        self._schedule_router_tick()

    def _schedule_router_tick(self) -> None:
        """Schedule the next membership tick, or move it forward if an event has made it due earlier."""
        due_ms = max(self.membership.next_due_ms, self._world.time_ms + 1)
        if self._router_due_ms < 0 or due_ms < self._router_due_ms:
            self._router_due_ms = due_ms
            self._world.at(due_ms, self._router_tick, due_ms)

    def _execute_router_effects(self, effects: list[MembershipEffect], *, is_saved: bool = False) -> None:
        """Execute effects in order. `is_saved` means that the first one is a slow save whose time has passed."""
        self._report(effects)
        world, kept = self._world, True
        for index, effect in enumerate(effects):
            match effect:
                case Persist(saved) if (index or not is_saved) and (save_ms := self._save_ms(saved)):
                    self._saving = True
                    world.at(world.time_ms + save_ms, self._on_saved, effects[index:])
                    return
                case Persist(saved):
                    waits = self.disk.store.disk_space == "none" and saved.can_defer_save(self.disk.kept)
                    kept = not waits or saved.vote == self.disk.kept.vote
                    if not waits:
                        self.disk.kept = saved
                case Send() | Publish() if not kept:
                    pass  # Never announce a vote that this node could forget in a crash.
                case Send() | Publish() if type(effect.message) in world.withheld:
                    pass
                case NewView(view):
                    self.view = self._new_view = view
                    self.members = {member.record.id: member.record.name for member in view.members}
                    self._wake()
                case Send(to, message):
                    self._from_router.append(FromRouter(to, message))
                    self._wake()
                case Publish(message, monitors_only):
                    world.publish(self.name, message, monitors_only=monitors_only)
                case QuerySeed(address, cluster):
                    world.ask(self.name, address, cluster)
                case LogEvent():
                    world.note(self.name, effect)
                case StopNode(reason, has_left):
                    self._fail(reason, has_left=has_left)
                    return

    def _save_ms(self, saved: SavedMembership) -> int:
        return 0 if saved == self.disk.kept else SAVE_SYNCS * self._sync_ms()

    def _fail(self, reason: str, *, has_left: bool = False) -> None:
        self.failed = reason
        self._world.end(self.name, reason, has_left=has_left)
