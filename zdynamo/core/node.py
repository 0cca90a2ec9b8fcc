"""The state machine of one node: `step(event, now)` returns the effects of an event (paper 4).

`core/turn.py` steps the node with all pending input, commits the store once, and only then releases the effects.
"""

from collections import defaultdict
from collections.abc import Callable

from msgspec.structs import replace

from zdynamo import __version__
from zdynamo.core.admin.checkpoints import Checkpoints
from zdynamo.core.admin.compaction import compact, compaction_notices, compaction_statistics
from zdynamo.core.admin.explain import Explanations
from zdynamo.core.admin.member_changes import change_member
from zdynamo.core.admin.request_metrics import DurationRecorder, RequestStatistics
from zdynamo.core.admin.status import describe_cluster, notices, statistics_of
from zdynamo.core.admin.upgrades import finalize_upgrade, upgrade_notices
from zdynamo.core.anti_entropy.scheduler import AntiEntropy
from zdynamo.core.buckets.catalog import Buckets
from zdynamo.core.congestion import Congestion
from zdynamo.core.coordinator.dispatch import Dispatcher
from zdynamo.core.coordinator.list_keys import Listings
from zdynamo.core.coordinator.pending import Pending, answer
from zdynamo.core.events import (
    Effect,
    Event,
    FromClients,
    FromPeer,
    FromRouter,
    Now,
    PeerUnreachable,
    Randomness,
    Reply,
    Send,
    Tick,
    ToRouter,
    ViewChanged,
)
from zdynamo.core.handoff.eligibility import HintEligibility
from zdynamo.core.handoff.replay import Handoff
from zdynamo.core.peers.clock_monitor import ClockMonitor
from zdynamo.core.peers.fencing import FENCED, Fence
from zdynamo.core.peers.handshake import Handshakes
from zdynamo.core.peers.timeouts import PeerTimeouts, path_lost
from zdynamo.core.records.dots import Dots
from zdynamo.core.records.hybrid_clock import HybridClock
from zdynamo.core.replica.deferred_fetches import DeferredFetches
from zdynamo.core.replica.handlers import ReplicaHandlers
from zdynamo.core.replica.replica import Replica
from zdynamo.core.replica.startup_check import StartupCheck
from zdynamo.core.ring.placement import Placement
from zdynamo.core.settings import NodeLimits
from zdynamo.core.store import Store
from zdynamo.core.throttle import Throttle
from zdynamo.core.timers import Timer, Timers
from zdynamo.core.tombstone_gc.leader import Reaper
from zdynamo.core.transfer.cleanup import Leftovers
from zdynamo.core.transfer.fetch import PartitionTransfers
from zdynamo.core.transfer.progress import LayoutProgress
from zdynamo.protocol import background, layouts, peer
from zdynamo.protocol.client import (
    NOT_JOINED,
    ChangeMember,
    CheckpointRequest,
    ClientRequest,
    Compact,
    DataRequest,
    DescribeCluster,
    DescribeNode,
    FinalizeUpgrade,
    ListKeys,
    NodeDescription,
    Refused,
    Repair,
)
from zdynamo.protocol.cluster import Bucket, NodeId
from zdynamo.protocol.internal import MembershipMessage
from zdynamo.protocol.levels import NEWEST_LEVEL
from zdynamo.protocol.peer import Frame, PeerMessage
from zdynamo.protocol.request_types import REQUEST_TYPES

STOPPING = "this node is stopping: ask another"
ANSWERS = (peer.ReplicasAgreed, peer.ReplicaStored, peer.Forwarded, peer.ReplicaListed, peer.Inspected)
TO_ROUTER = (peer.Table, peer.IndirectPing, peer.IndirectPong, *layouts.TO_ROUTER)
ANSWERS_TO_ROUTER = (peer.Pong, layouts.LayoutStatusResponse)
GROUPED = (peer.StoreReplicas, peer.FetchReplicas)
NEED_ROOM = (*background.IN_PASSES, background.PartitionPage, background.SwapRecords, background.RecordsSwapped)

Handler = Callable[..., list[Effect]]


class Node:
    """Routes events to the protocol's components. A single thread owns the node and its store."""

    def __init__(
        self,
        *,
        store: Store,
        limits: NodeLimits,
        random: Randomness,
        now: Now,
        had_data: bool = False,
        generation: int = 0,
        machine_boot: str = "",
        place: str = "",
        buckets: tuple[Bucket, ...] = (),
    ) -> None:
        """Create a node. Commit the store before the first step and before the membership saves a new generation.

        `had_data` means that the node has been a member before, so an empty store indicates a lost disk. `generation`
        is the last generation that the membership saved. `machine_boot` is the machine's boot ID, and `place`
        identifies the store's location, which differs for each copy. Both are empty if unknown.
        """
        self.store = store
        self.counters: defaultdict[str, int] = defaultdict(int)
        self.request_statistics = RequestStatistics()  # Updated by the driver.
        self.turns = DurationRecorder()  # Durations of event-loop iterations, updated by the driver.
        self.stopping = False  # Set by the driver to refuse new requests while those in progress finish.
        self.timers = Timers()
        self.congestion = Congestion()
        self._now: Now | None = None
        self._started_ms = now.monotonic_ms
        self.placement: Placement | None = None  # None until the node has joined a cluster.
        self.limits = limits
        self._buckets = Buckets(buckets, limits)
        self._clock = HybridClock(limits.clock_skew_ms)
        self._clock.look(now)
        self.clock_monitor = ClockMonitor(self._clock)
        self._session = StartupCheck(store, generation=generation, machine=machine_boot, place=place, had_data=had_data)
        self._throttle = Throttle(limits.background_bytes_per_s)
        self._handshakes = Handshakes(self.counters)
        self._fence = Fence()
        self._build(random)
        self._progress = LayoutProgress(self._transfers, self._leftovers, self.replica, self.counters)
        self._steps = self._steps_by_event()
        self._handlers = self._handlers_with_room()
        self._handlers_without_room = self._handlers | dict.fromkeys(NEED_ROOM, lambda *_: [])  # Senders retry.

    def _build(self, random: Randomness) -> None:
        """Create the components in dependency order."""
        store, limits, counters, clock = self.store, self.limits, self.counters, self._clock
        buckets, throttle, linked = self._buckets, self._throttle, self._handshakes.has_greeted
        peer_timeouts = self._peer_timeouts = PeerTimeouts(limits.replica_timeout_ms)
        dots = Dots(store, random.getrandbits(64))
        requests_timer, handoff_timer, reaping_timer = (self.timers.add() for _ in range(3))
        self._requests_timer = requests_timer  # The only timer that still fires during shutdown.
        replica = self.replica = Replica(
            store, dots=dots, clock=clock, buckets=buckets, limits=limits, loss=self._session.doubt,
            handoff_timer=handoff_timer, reaping_timer=reaping_timer,
        )  # fmt: skip
        self._transfers = PartitionTransfers(
            replica, self._session, throttle, buckets, counters, self.timers.add(), linked=linked,
            delays=self.congestion.delays,
        )  # fmt: skip
        heard_round = self._transfers.heard_round
        self._hint_eligibility = HintEligibility(
            replica.partitions, self.timers.add(), linked=linked, heard_round=heard_round
        )
        deferred = DeferredFetches(self.congestion.peers, self.timers.add(), self._hear)
        self._incoming = ReplicaHandlers(replica, counters, deferred, heard_round=heard_round)
        pending = self._pending = Pending(random.getrandbits(48), throttle, requests_timer, self.congestion)
        self.unanswered_bytes = pending.bytes_to  # By peer.
        self.asked_by = pending.asked_by  # Lets the driver trace requests.
        requests = self._requests = Dispatcher(
            replica, pending, buckets=buckets, clock=clock, dots=dots, limits=limits,
            peer_timeouts=peer_timeouts, counters=counters, heard_round=heard_round,
        )  # fmt: skip
        self._listings = Listings(replica, pending, requests.admission, buckets, clock, counters)
        self._build_maintenance(random, handoff_timer, reaping_timer)

    def _build_maintenance(self, random: Randomness, handoff_timer: Timer, reaping_timer: Timer) -> None:
        """Create the components for background work and inspection."""
        replica, pending, requests, limits = self.replica, self._pending, self._requests, self.limits
        buckets, throttle, counters, peer_timeouts = self._buckets, self._throttle, self.counters, self._peer_timeouts
        linked, heard_round = self._handshakes.has_greeted, self._transfers.heard_round
        self._handoff = Handoff(replica, pending, throttle, peer_timeouts, counters, handoff_timer, linked=linked)
        self._leftovers = Leftovers(replica, pending, throttle, buckets, counters, self.timers.add(), linked=linked)
        self._reaper = Reaper(
            replica, counters, reaping_timer, interval_ms=limits.reap_interval_ms, heal=requests.heal,
            heard_round=heard_round, random=random,
        )  # fmt: skip
        self._checkpoints = Checkpoints(replica, self.timers.add())
        self._explanations = Explanations(
            replica, pending, buckets, replica_timeout_ms=limits.replica_timeout_ms,
            waits=self._reaper.waits,
        )  # fmt: skip
        self._anti_entropy = AntiEntropy(
            replica, throttle, counters, self.timers.add(), interval_ms=limits.repair_interval_ms, linked=linked,
            heard_round=heard_round, first_number=random.getrandbits(48), delays=self.congestion.delays,
        )  # fmt: skip

    def _steps_by_event(self) -> dict[type[Event], Callable[..., list[Effect]]]:
        return {
            FromPeer: self._from_peer,
            FromClients: self._from_clients,
            FromRouter: self._mailed,
            ViewChanged: self._view_changed,
            PeerUnreachable: self._peer_unreachable,
            Tick: self._tick,
        }

    def _handlers_with_room(self) -> dict[type[PeerMessage], Handler]:
        """Return the handler for each type of peer message, for use while the disk is not full."""
        responder = self._anti_entropy.responder
        return {
            peer.StoreReplica: self._incoming.store,
            peer.StoreReplicas: self._incoming.store_all,
            peer.FetchReplicas: self._incoming.compare_all,
            peer.StoreHint: self._incoming.hold,
            peer.ReplayHint: self._incoming.replay,
            peer.FetchReplica: self._incoming.fetch,
            peer.ReplicaFetched: self._requests.fetched,
            peer.ReplicaRefused: self._requests.refused,
            peer.Forward: self._forward,
            peer.Ping: self._ping,
            peer.Pong: self._pong,
            peer.Hello: self._hello,
            peer.Refusal: self._handshakes.refused,
            peer.ListReplica: self._listings.list_replica,
            peer.Inspect: self._explanations.inspect,
            **dict.fromkeys(ANSWERS, self._pending.on_response),
            **dict.fromkeys(TO_ROUTER, self._to_router),
            background.FetchPartition: self._transfers.page_wanted,
            background.PartitionPage: self._transfers.page,
            background.RoundsRequest: self._hint_eligibility.wanted,
            background.RoundsResponse: self._hint_eligibility.told,
            background.CompareRecords: self._leftovers.compare,
            background.RecordsCompared: self._leftovers.compared,
            layouts.LayoutStatusRequest: self._progress.asked,
            **dict.fromkeys(background.IN_PASSES, self._reaper.hears),
            background.CompareHashes: responder.hashes_wanted,
            background.Hashes: self._anti_entropy.hashes,
            background.CompareKeys: responder.keys_wanted,
            background.LeafKeys: self._anti_entropy.answered,
            background.SwapRecords: responder.swap_wanted,
            background.RecordsSwapped: self._anti_entropy.answered,
        }

    def step(self, event: Event, now: Now) -> list[Effect]:
        """Process an event deterministically and return its effects. Writes are staged in the store."""
        if now is not self._now:
            self._now = now
            self._pending.now_ms = now.monotonic_ms
            for budget in (self.congestion.clients, self.congestion.peers):
                if budget.reserved:
                    budget.begin_turn()
            if self._clock.look(now) and self.placement:
                return self.clock_monitor.evaluate(self.placement, now) + self._steps[type(event)](event, now)
        return self._steps[type(event)](event, now)

    def leaving(self) -> None:
        """Stage the clean-stop mark, which must be part of the last commit."""
        self._session.leave()

    @property
    def idle(self) -> bool:
        """True if no client is waiting for a response."""
        return self._requests.idle

    def in_progress(self) -> dict[str, int]:
        """Return the current usage of each bounded resource. All values are zero on a quiescent node."""
        held = max((hints.count for hints in self.replica.hints.held.values()), default=0)
        return self._requests.in_progress() | self._reaper.in_progress() | {"hints for one target": held}

    def frame(self, to: NodeId, messages: tuple[PeerMessage, ...]) -> Frame:
        """Wrap one turn's messages to a peer in a frame. `to` is empty for a non-member."""
        assert self.placement is not None
        view = self.placement.view
        return Frame(view.cluster, view.me.id, view.me.generation, to, self._handshakes.generation_of(to), messages)

    def _view_changed(self, event: ViewChanged, now: Now) -> list[Effect]:
        before, view = self.placement, event.view
        placement = self.placement = Placement(view, before)
        effects: list[Effect] = self._handshakes.view_changed(placement, now.monotonic_ms)
        effects += self.clock_monitor.on_view_changed(placement, now)
        effects += self._transfers.view_changed(placement, before, now)
        self._hint_eligibility.view_changed(placement, now)
        self._anti_entropy.view_changed(placement, now)
        self._reaper.on_view_changed(placement)
        self._handoff.view_changed(placement, now)
        self._leftovers.view_changed(placement, now)
        if before is not None and before.layout != placement.layout:
            effects += self._requests.owners_changed(placement, now) + self._listings.owners_changed(placement, now)
            for sender, message, _ in self._fence.adopted(now):
                effects += self._hear(sender, message, placement, now)
        for member in placement.restarted_since(before) if before else ():
            effects += self._requests.restarted(member, placement, now)
        for member in sorted(placement.down - (before.down if before else frozenset())):
            effects += self._requests.missing(member, placement, now, gone=True)
        return effects

    def _mailed(self, event: FromRouter, now: Now) -> list[Effect]:
        placement = self.placement
        if placement is None or event.to not in placement.members:
            return []
        if event.to == placement.me:  # The router queries its own node in the same way as a peer.
            answers = self._handlers[type(event.message)](event.to, event.message, placement, now)
            return [
                ToRouter(placement.view.cluster, event.to, told.message)
                for told in answers
                if isinstance(told, Send) and isinstance(told.message, ANSWERS_TO_ROUTER)
            ]
        message = event.message
        send = Send(event.to, replace(message, sent_at_ms=now.monotonic_ms) if type(message) is peer.Ping else message)
        if self._handshakes.has_greeted(event.to) and placement.members[event.to].state == "alive":
            return [send]
        return [self._handshakes.greet(event.to, placement, now.monotonic_ms), send]  # The peer may have restarted.

    def _peer_unreachable(self, event: PeerUnreachable, now: Now) -> list[Effect]:
        self.counters["peers.full" if event.full else "peers.unreachable"] += 1
        if self.placement is None:
            return []
        told: list[Effect] = []
        if not event.full:
            self._peer_timeouts.lost.add(event.peer)
            told = path_lost(self.placement, event.peer, "lost")
        return told + self._requests.missing(event.peer, self.placement, now, gone=not event.full)

    def _tick(self, event: Tick, now: Now) -> list[Effect]:
        effects: list[Effect] = []
        placement = self.placement
        for timer in self.timers.due(now.monotonic_ms):
            if placement and (timer is self._requests_timer or not self.stopping):
                effects += timer.callback(placement, now)
        return effects

    def _from_peer(self, event: FromPeer, now: Now) -> list[Effect]:
        frame, placement = event.frame, self.placement
        messages, effects = self._handshakes.accept(frame, placement, now.monotonic_ms)
        if placement is None:
            return effects
        if messages:
            self._peer_timeouts.heard(frame.sender, messages)
        for message in messages:
            if event.waited_ms and type(message) is peer.Forward:
                message = replace(message, deadline_ms=message.deadline_ms - event.waited_ms)  # noqa: PLW2901
            effects += self._hear(frame.sender, message, placement, now)
        return effects

    def _hear(self, sender: NodeId, message: PeerMessage, placement: Placement, now: Now) -> list[Effect]:
        """Pass a peer's message to its handler, unless layout fencing stops the message."""
        kind = type(message)
        if isinstance(message, GROUPED) and message.layout != placement.layout:  # Fence each key separately.
            places = range(len(message.group))
            effects: list[Effect] = [Send(sender, peer.ReplicasAgreed(message.request, tuple(places)))]
            for place in places:
                effects += self._hear(sender, message.alone(place), placement, now)
            return effects
        if kind in FENCED and message.layout != placement.layout:  # type: ignore[union-attr]
            stopped = self._fence.stops(sender, message, placement, now)  # type: ignore[arg-type]
            if stopped is not None:
                return stopped
        handlers = self._handlers if self.store.room != "none" else self._handlers_without_room
        return handlers[kind](sender, message, placement, now)

    def _hello(self, sender: NodeId, message: peer.Hello, placement: Placement, now: Now) -> list[Effect]:
        news = ToRouter(placement.view.cluster, sender, message)
        if message.member.generation > self._handshakes.generation_of(sender):
            self._requests.ended(sender, placement)
        return [news, *self._handshakes.hello(sender, message, placement, now.monotonic_ms)]

    def _to_router(self, sender: NodeId, message: MembershipMessage, placement: Placement, now: Now) -> list[Effect]:
        return [ToRouter(placement.view.cluster, sender, message)]

    def _ping(self, sender: NodeId, message: peer.Ping, placement: Placement, now: Now) -> list[Effect]:
        return [Send(sender, self.clock_monitor.pong_for(message, now))]

    def _pong(self, sender: NodeId, message: peer.Pong, placement: Placement, now: Now) -> list[Effect]:
        news = ToRouter(placement.view.cluster, sender, message)
        return [news, *self.clock_monitor.on_pong(sender, message, placement, now)]

    def _forward(self, sender: NodeId, message: peer.Forward, placement: Placement, now: Now) -> list[Effect]:
        origin, request, left_ms = (sender, message.request), message.message, message.deadline_ms
        if self.stopping:
            return [answer(origin, Refused(request.request, STOPPING, retry=True))]
        if self.clock_monitor.refusal and not self.clock_monitor.is_last_resort(request, placement):
            return [answer(origin, self._clock_refusal(request))]
        return self._requests.admit(origin, request, placement, now, deadline_ms=left_ms, hops=message.hops)

    def _clock_refusal(self, request: ClientRequest) -> Refused:
        self.counters["requests.clock_refused"] += 1
        return Refused(request.request, self.clock_monitor.refusal, retry=True)

    def _from_clients(self, event: FromClients, now: Now) -> list[Effect]:
        placement, asked = self.placement, [(client, one) for client, several in event.requests for one in several]
        if placement is None or self.stopping:
            reason = NOT_JOINED if placement is None else STOPPING
            return [Reply(client, Refused(request.request, reason, retry=True)) for client, request in asked]
        effects: list[Effect] = []
        self._requests.gather(len(asked), event.waited_ms)
        for client, request in asked:
            effects += self._from_client(client, request, event.waited_ms, placement, now)
        return effects + self._requests.send_gathered(placement, now)

    def _from_client(
        self, client: bytes, request: ClientRequest, waited_ms: int, placement: Placement, now: Now
    ) -> list[Effect]:
        if self.clock_monitor.refusal and isinstance(request, DataRequest | ListKeys):
            return [Reply(client, self._clock_refusal(request))]
        if isinstance(request, DataRequest):
            deadline_ms = request.deadline_ms - waited_ms
            return self._requests.admit(client, request, placement, now, deadline_ms=deadline_ms)
        if error := REQUEST_TYPES[type(request)].level_error(placement.level):
            return [Reply(client, Refused(request.request, error))]
        if isinstance(request, FinalizeUpgrade):
            return finalize_upgrade(client, request, placement, self._handshakes)
        if isinstance(request, DescribeCluster):
            return describe_cluster(client, request, placement, self._buckets, self.limits, self.counters)
        if isinstance(request, DescribeNode):
            return self._describe_node(client, request, placement, now)
        if isinstance(request, ChangeMember):
            return change_member(client, request, placement)
        if isinstance(request, Compact):
            return compact(client, request, placement, self.store)
        if isinstance(request, Repair):
            return self._anti_entropy.repair(client, request, placement, now)
        if isinstance(request, CheckpointRequest):
            return self._checkpoints.ask(client, request, now)
        deadline_ms = request.deadline_ms - waited_ms
        due_ms = self._requests.admission.due_ms(request, placement, now, deadline_ms=deadline_ms)
        if not isinstance(due_ms, int):
            return [Reply(client, due_ms)]
        if isinstance(request, ListKeys):
            return self._listings.begin(client, request, due_ms, placement, now)
        return self._explanations.begin(client, request, due_ms, placement, now)

    def _describe_node(self, client: bytes, request: DescribeNode, placement: Placement, now: Now) -> list[Effect]:
        served = self.request_statistics
        counters = self.counters | self._anti_entropy.statistics(now) | self._pending.statistics()
        counters |= {"reads.with_siblings": served.siblings, "tombstones.waiting": self._reaper.waiting}
        counters |= self._leftovers.statistics(placement) | self.clock_monitor.statistics()
        counters |= self._progress.statistics(placement, now)
        counters |= compaction_statistics(self.store)
        told = (*notices(placement), *self._transfers.notices(placement), *self._hint_eligibility.notices(placement))
        told += (*self._leftovers.notices(placement), *self._anti_entropy.notices(placement, now))
        told += (*self._buckets.notices(now.monotonic_ms), *self.clock_monitor.notices(), *upgrade_notices(placement))
        told += tuple(self._progress.notices(placement, now))
        told += compaction_notices(self.store)
        uptime_ms, hints = now.monotonic_ms - self._started_ms, self._handoff.describe(now)
        statistics = statistics_of(placement, self.replica, self._buckets, self.limits, served, self.turns)
        me, cluster, store = placement.view.me, placement.view.cluster, self.store
        described = NodeDescription(
            request.request, me.id, me.name, cluster, counters, told, store.engine, store.durability, uptime_ms, hints,
            statistics, __version__, NEWEST_LEVEL, placement.view.level,
        )  # fmt: skip
        return [Reply(client, described)]
