"""The router thread, which owns the membership and feeds it gossip, seed responses and messages from members."""

from collections.abc import Callable, Sequence

import msgspec
import zmq

from zdynamo.common.security.tokens import OPEN, Credential
from zdynamo.common.system.monitors import read_event
from zdynamo.common.system.resolver import NameResolver
from zdynamo.core.events import LogEvent, Send, Tick, ToRouter
from zdynamo.core.membership.events import (
    MembershipEffect,
    MembershipEvent,
    NewView,
    Persist,
    Publish,
    QuerySeed,
    SavedMembership,
    SeedResponded,
    StopNode,
)
from zdynamo.core.membership.membership import Membership
from zdynamo.errors import Malformed, StoreFailed
from zdynamo.protocol import codec
from zdynamo.protocol.client import Topology
from zdynamo.protocol.gossip import heartbeat_topic, topics_for
from zdynamo.protocol.internal import View
from zdynamo.server.clock import SYSTEM_CLOCK, Clock
from zdynamo.server.log import Log
from zdynamo.server.net.loopback import is_on_other_machine
from zdynamo.server.net.seeds import Seeds
from zdynamo.server.net.sockets import KEY_RETRY_MS, close_monitored, connect, disconnect, open_monitor
from zdynamo.server.threads.channels import Channels, Socket, offer, waiting

MESSAGES_MAX = 512  # Consecutive messages read from one socket.
DNS_CHECK_MS = 1_000  # Interval between checks for DNS changes.
SAVE_RETRY_MS = 1_000  # Delay before retrying a failed save.

STOP, NEWS = b"stop", b"news"

encode_letter = msgspec.msgpack.Encoder().encode  # Encodes an incoming ToRouter or an outgoing Send.
decode_news = msgspec.msgpack.Decoder(ToRouter).decode
decode_mail = msgspec.msgpack.Decoder(Send).decode


class NodeFailed(Exception):
    """The node must stop. The message is a single line for the operator."""

    def __init__(self, reason: str, *, has_left: bool = False) -> None:
        """Record the reason. `has_left` means that the node has left the cluster at an operator's request."""
        super().__init__(reason)
        self.has_left = has_left


class Router:
    """The thread that runs gossip and the membership state machine.

    It receives events from the process thread on `news`, and sends back membership snapshots on `views` and messages
    for peers on `mail`.
    """

    def __init__(
        self,
        membership: Membership,
        channels: Channels,
        *,
        pub: Socket,
        subs: Sequence[Socket],
        save: Callable[[SavedMembership], None],
        log: Log,
        resolver: NameResolver,
        credentials: tuple[Credential, ...] = (OPEN,),
        loopback_problem: str = "",
        clock: Clock = SYSTEM_CLOCK,
        is_cut_from: Callable[[str], bool] | None = None,
    ) -> None:
        """Set up polling. `subs` has one socket per key that members may use, and `credentials` are for seeds."""
        self._membership = membership
        self._clock = clock
        self._is_cut_from = is_cut_from
        self._loopback_problem = loopback_problem  # Why other machines cannot reach this node. Empty if they can.
        self._pub = pub
        self._subs = subs
        self._monitors = {open_monitor(sub, zmq.EVENT_CONNECTED | zmq.EVENT_DISCONNECTED): sub for sub in subs}
        self._reconnect_at_ms: dict[tuple[Socket, str], int] = {}  # For each broken connection of a subscriber.
        self._news = channels.source("news")
        self._views = channels.sink("views")
        self._mail = channels.sink("mail")
        self._save = save
        self._saved: SavedMembership | None = None  # The state last saved successfully.
        self._unsaved: SavedMembership | None = None  # A state whose save failed and will be retried.
        self._save_retry_at_ms = 0
        self._log = log
        self._resolver = resolver
        self._dns_check_at_ms = 0  # When to check for DNS changes next.
        self._mail_dropped = 0  # Dropped messages not yet reported to the process thread.
        self._view: View | None = None
        self._subscribed: dict[str, int] = {}  # The member generation for which each endpoint was connected.
        self._topics = topics_for(None)  # The caller has subscribed `subs` to all messages.
        self._poller = zmq.Poller()
        for source in (*subs, *self._monitors, self._news, resolver.fd):
            self._poller.register(source, zmq.POLLIN)
        process_id = membership.cluster.me.process_id.encode()
        self._seeds = Seeds(channels.context, resolver, self._poller, log, process_id, credentials)

    def run(self) -> None:
        """Run until the process thread sends `STOP`. Raises NodeFailed."""
        try:
            self.start()
            while self._turn():
                pass
        finally:
            self._close()

    def start(self) -> None:
        """Start the membership. `run` does this itself."""
        self._apply(self._membership.start(self._clock.now()))

    def run_once(self) -> None:
        """Run one iteration without waiting for input. Raises NodeFailed."""
        self._turn(waits=False)

    def _turn(self, *, waits: bool = True) -> bool:
        wait_ms = max(0, self._membership.next_due_ms - self._clock.now().monotonic_ms) if waits else 0
        for ready, _ in self._poller.poll(wait_ms):
            if ready is self._news:
                for parts in waiting(ready, MESSAGES_MAX):
                    if parts[0] == STOP:
                        return False
                    self._step(decode_news(parts[1]))
            elif ready in self._subs:
                self._read_gossip(ready)
            elif ready in self._monitors:
                self._read_monitor(ready)
            elif ready == self._resolver.fd:
                self._read_dns_results()
            else:
                for response in self._seeds.answers(ready):
                    self._check_reachable(response)
                    self._receive(response.address, response)
        moment = self._clock.now()
        if self._resolver.in_use and moment.monotonic_ms >= self._dns_check_at_ms:
            self._apply_dns_changes()
        if self._reconnect_at_ms:
            self._reconnect_due(moment.monotonic_ms)
        if self._unsaved is not None and moment.monotonic_ms >= self._save_retry_at_ms:
            self._persist(self._unsaved)
        if moment.monotonic_ms >= self._membership.next_due_ms:
            self._apply(self._membership.step(Tick(), moment))
            self._log.catch_up()
        return True

    def _check_reachable(self, response: SeedResponded) -> None:
        """Raise NodeFailed if a node on loopback has no data yet, and has found a running node on another machine."""
        cluster = self._membership.cluster
        if not self._loopback_problem or (cluster.id and not cluster.is_forming):
            return
        members = response.answer.members if isinstance(response.answer, Topology) else ()
        running = [member.record.addresses.client for member in members if member.state != "down"]
        if any(map(is_on_other_machine, (response.endpoint, *running))):
            raise NodeFailed(f"this node cannot join nodes on other machines, because {self._loopback_problem}")

    def _read_gossip(self, sub: Socket) -> None:
        for parts in waiting(sub, MESSAGES_MAX):
            try:
                message = codec.decode_gossip(parts[-1])
            except codec.UnknownMessage:
                self._send_mail([b"gossip.unknown", b"1"])
                continue
            except Malformed:
                self._log.throttled("warning", "gossip.malformed", {"bytes": len(parts[-1])})
                self._send_mail([b"gossip.malformed", b"1"])
                continue
            self._receive(message.id, message)

    def _read_monitor(self, monitor: Socket) -> None:
        for message, endpoint in waiting(monitor, MESSAGES_MAX):
            connection = self._monitors[monitor], endpoint.decode()
            if read_event(message) == zmq.EVENT_DISCONNECTED:
                self._reconnect_at_ms[connection] = self._clock.now().monotonic_ms + KEY_RETRY_MS
            else:
                self._reconnect_at_ms.pop(connection, None)

    def _reconnect_due(self, now_ms: int) -> None:
        """Replace the connections that ZeroMQ has not restored. It abandons one after a message over the limit."""
        for sub, endpoint in [connection for connection, at_ms in self._reconnect_at_ms.items() if at_ms <= now_ms]:
            del self._reconnect_at_ms[sub, endpoint]
            if endpoint in self._subscribed:
                disconnect(sub, endpoint)
                connect(sub, endpoint)

    def _read_dns_results(self) -> None:
        for result in self._resolver.poll():
            if result.problem and result.is_new:
                self._log.change("warning", "name.unknown", {"address": result.address, "reason": result.problem})
        self._apply_dns_changes()

    def _apply_dns_changes(self) -> None:
        """Apply DNS changes: resubscribe to members that moved, and query seeds whose names now resolve."""
        self._dns_check_at_ms = self._clock.now().monotonic_ms + DNS_CHECK_MS
        self._subscribe()
        self._seeds.retry_deferred()

    def _receive(self, sender: str, event: MembershipEvent) -> None:
        if not (self._is_cut_from and self._is_cut_from(sender)):
            self._step(event)

    def _step(self, event: MembershipEvent) -> None:
        self._apply(self._membership.step(event, self._clock.now()))

    def _apply(self, effects: list[MembershipEffect]) -> None:
        is_saved = True
        for effect in effects:
            match effect:
                case Send() | Publish() if not is_saved:
                    pass  # Never announce a vote that this node could forget in a crash.
                case Send():
                    self._send_mail([encode_letter(effect)])
                case Publish(message, monitors_only):
                    topic = [heartbeat_topic(message.id)] if monitors_only else []
                    offer(self._pub, [*topic, codec.encode(message)])
                case NewView(view):
                    self._view = view
                    self._select_topics(topics_for(view.neighbours))
                    self._subscribe()
                    offer(self._views, [codec.encode(view)])  # A slot accepts any message while it has a reader.
                case Persist(saved):
                    is_saved = self._persist(saved)
                case QuerySeed(address, cluster):
                    self._seeds.ask(address, cluster)
                    if self._loopback_problem and any(map(is_on_other_machine, self._resolver.endpoints(address))):
                        self._log.throttled("warning", "node.on_loopback", {"reason": self._loopback_problem})
                case LogEvent(name, fields, level):
                    self._log.change(level, name, fields)
                case StopNode(reason, has_left):
                    raise NodeFailed(reason, has_left=has_left)

    def _persist(self, state: SavedMembership) -> bool:
        """Save the membership. Return False if a vote on a ring change is unsaved, and so must not be announced.

        A failed save is retried later if peers can supply the changes again. If only this node knows them, StoreFailed
        is raised.
        """
        if state == self._saved and self._unsaved is None:  # Proposers repeat their messages to a slow voter.
            return True
        try:
            self._save(state)
        except StoreFailed as failure:
            if self._saved is None or not state.can_defer_save(self._saved):
                raise
            self._log.throttled("error", "membership.not_saved", {"reason": str(failure)})
            self._unsaved, self._save_retry_at_ms = state, self._clock.now().monotonic_ms + SAVE_RETRY_MS
            return state.vote == self._saved.vote
        self._saved, self._unsaved = state, None
        return True

    def _send_mail(self, parts: list[bytes]) -> None:
        """Send a message or counter increment to the process thread. If the channel is full, count it as dropped."""
        if not offer(self._mail, parts):
            self._mail_dropped += 1
        elif self._mail_dropped and offer(self._mail, [b"mail.dropped", b"%d" % self._mail_dropped]):
            self._mail_dropped = 0

    def _select_topics(self, topics: frozenset[bytes]) -> None:
        """Replace the subscriptions. New topics are added first, so that no broadcast is missed."""
        for sub in self._subs:
            for topic in topics - self._topics:
                sub.subscribe(topic)
            for topic in self._topics - topics:
                sub.unsubscribe(topic)
        self._topics = topics

    def _subscribe(self) -> None:
        """Keep one gossip subscription per endpoint, even if several members advertise that endpoint.

        A new generation gets a new connection, because ZeroMQ does not reconnect an inproc pipe.
        """
        view = self._view
        if view is None:
            return
        desired: dict[str, int] = {}
        for member in view.members:
            if member.record.id != view.me.id:
                known = self._resolver.endpoints(member.record.addresses.gossip, reached=member.state == "alive")
                for endpoint in known[:1]:
                    desired[endpoint] = max(desired.get(endpoint, 0), member.record.generation)
        for endpoint, generation in list(self._subscribed.items()):
            if desired.get(endpoint) != generation:
                for sub in self._subs:
                    disconnect(sub, endpoint)
                del self._subscribed[endpoint]
        for endpoint in desired.keys() - self._subscribed.keys():
            if all(connect(sub, endpoint) for sub in self._subs):
                self._subscribed[endpoint] = desired[endpoint]

    def _close(self) -> None:
        self._seeds.close()
        for monitor, sub in self._monitors.items():
            close_monitored(sub, monitor)
        for socket in (self._news, self._views, self._mail, self._pub):
            socket.close(0)
