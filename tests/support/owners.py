"""Real nodes with a linearizable bucket, whose messages, layouts and timers a test controls one by one."""

from itertools import count
from random import Random

from msgspec.structs import replace

from support.nodes import CLUSTER, WALL_MS, member, request_id
from zdynamo.core.coordinator.forwarding import HOPS_MAX
from zdynamo.core.events import FromClients, FromPeer, Now, Reply, Send, Tick, ToRouter, ViewChanged
from zdynamo.core.node import Node
from zdynamo.core.records.register import decode_register
from zdynamo.core.ring.layout import build_layout
from zdynamo.core.settings import NodeLimits
from zdynamo.protocol import codec
from zdynamo.protocol.client import Absent, Found, Get, Mutate
from zdynamo.protocol.cluster import Bucket, ClusterBucket, Constants, LayoutMember, MemberView
from zdynamo.protocol.internal import View
from zdynamo.protocol.keyspace import HASH_VERSION, storage_key
from zdynamo.protocol.levels import NEWEST, NEWEST_LEVEL
from zdynamo.protocol.linearizable import (
    Accept,
    Ballots,
    BallotVotes,
    FetchRegisters,
    Prepare,
    RegisterPage,
    RegisterVote,
)
from zdynamo.protocol.peer import ClockReading, Forward, Forwarded, Frame, Hello, Pong
from zdynamo.simulation.disk import SimulatedStore

BUCKET = "exact"
KEY = storage_key(BUCKET.encode(), b"k", 1, grouped=())
VOTING = (Prepare, Accept, RegisterVote, Ballots, BallotVotes, Forward, Forwarded)
CATCH_UP = (FetchRegisters, RegisterPage)


class Owners:
    """A cluster with one partition. Node names are letters, and a string of letters is a set of nodes."""

    level = NEWEST

    def __init__(self, owners="abc", members="", **limits):
        self.limits = NodeLimits(repair_interval_ms=0, **limits)
        self.names = sorted(members or owners)
        self.time_ms = 1_000
        self.clock_offsets_ms = dict.fromkeys(self.names, 0)
        self.unconfirmed = ""  # The nodes that receive no clock reading when they start.
        self.stores = {name: SimulatedStore() for name in self.names}
        self.nodes, self.views, self.responses = {}, {}, {}
        self.in_flight = []  # (sender, receiver, message)
        self.to_router = []
        self.layout = None
        self._numbers = count(1)
        for name in self.names:
            self._start(name, had_data=False)
        self.decide(owners, state="creating")
        self.decide(owners)

    def decide(self, readers, others="", *, step="rest", state="active", adopted_by=None):
        """Decide the next layout, which names every node's current voter ID once the bucket is active."""
        places, moving = (tuple(map(self.names.index, nodes)) for nodes in (readers, others))
        layout = build_layout(
            self.layout.number + 1 if self.layout else 1,
            step,
            tuple(LayoutMember(name, "", 1) for name in self.names),
            (places,),
            (moving,) if moving else (),
        )
        self.layout = replace(
            layout,
            buckets=(ClusterBucket(Bucket(BUCKET), "linearizable", state),),
            voter_ids=tuple(
                (name, self.nodes[name].replica.votes.voter_id) for name in self.names if state == "active"
            ),
        )
        self.adopt(self.names if adopted_by is None else adopted_by)

    def adopt(self, names, *, down="", **fields):
        """Give these nodes a view with the latest layout."""
        members = tuple(MemberView(member(each), "down" if each in down else "alive", 0.0) for each in self.names)
        for name in names:
            view = View(1, CLUSTER, Constants(1, 5, HASH_VERSION, 1), member(name), members, self.layout, 0)
            self._show(name, replace(view, **{"level": self.level, **fields}))

    def cut_power(self, name):
        """Restart a node with only the commits that it has fsynced."""
        self.stores[name].cut_power()
        self._start(name, had_data=True)

    def lose_disk(self, name):
        self.stores[name] = SimulatedStore()
        self._start(name, had_data=True)

    def salvage(self, name, start, end):
        """Restart a node without the stored keys in [start, end)."""
        self.stores[name].salvage(start, end)
        self._start(name, had_data=True)

    def roll_back(self, name, copy):
        """Restart a node from an earlier copy of its store in another directory."""
        self.stores[name] = copy.copy("another place")
        self._start(name, had_data=True)

    def send(self, name, request):
        """Deliver a request, and return it. An owner must propose a second attempt itself."""
        self.responses.pop(request.request, None)
        self.last_reply = None
        if getattr(request, "attempt", 1) == 2 and self.nodes[name].placement.readers[0][0] != name:
            self.propose(name, request)
        else:
            self.step(name, FromClients([(b"client", [request])]))
        return request

    def propose(self, name, *requests):
        """Deliver requests in one frame, as if they had been forwarded too often to be forwarded again."""
        forwards = tuple(Forward(next(self._numbers), each.deadline_ms, HOPS_MAX, each) for each in requests)
        self.step(name, FromPeer(Frame(CLUSTER, self._other(name), 1, name, 1, forwards)))

    def mutation(self, operation, key=b"k", **fields):
        """Return a new request. It is a second attempt, so `send` makes any owner propose it."""
        fields = {"issued_ms": WALL_MS + self.time_ms, "attempt": 2, **fields}
        return Mutate(self.next_id(), "", 5_000, BUCKET, key, operation, **fields)

    def mutate(self, name, operation, key=b"k", **fields):
        return self.send(name, self.mutation(operation, key, **fields))

    def put(self, name, value, key=b"k", **fields):
        return self.mutate(name, "put", key, value=value, **fields)

    def get(self, name, key=b"k"):
        """Start a read that this node proposes."""
        request = Get(self.next_id(), "", 5_000, BUCKET, key)
        self.propose(name, request)
        return request

    def run(self, request, among):
        """Deliver the votes among these nodes, drop all other messages, and return the response or None."""
        self.flow(among)
        self.in_flight.clear()
        return self.response(request)

    def read(self, among, key=b"k"):
        """Read through the first of these nodes. Return the value, None if it is absent, or "no result"."""
        response = self.run(self.get(among[0], key), among)
        if type(response) is Found:
            return response.siblings[0].value
        return None if type(response) is Absent else "no result"

    def response(self, request):
        return self.responses.get(request.request)

    def flow(self, among, kinds=VOTING, *, hold=()):
        """Deliver messages of these kinds among these nodes until none is left. Other messages stay in flight."""
        while batch := self.take(among, kinds, hold=hold):
            self.deliver(batch)

    def take(self, among, kinds=VOTING, *, hold=()):
        """Remove and return the matching messages in flight."""
        taken = [
            each
            for each in self.in_flight
            if each[0] in among and each[1] in among and isinstance(each[2], kinds) and not isinstance(each[2], hold)
        ]
        self.in_flight = [each for each in self.in_flight if all(each is not other for other in taken)]
        return taken

    def deliver(self, messages):
        for sender, receiver, message in messages:
            frame = codec.encode(Frame(CLUSTER, sender, 1, receiver, 1, (message,)))
            self.step(receiver, FromPeer(codec.decode_frame(frame, [])))

    def advance(self, ms, names=""):
        """Let time pass, and fire the due timers of these nodes."""
        self.time_ms += ms
        for name in names:
            self.step(name, Tick())

    def step_clocks(self, offset_ms):
        """Give all clocks the same offset, which the nodes then agree on."""
        self.clock_offsets_ms = dict.fromkeys(self.names, offset_ms)
        for name in self.names:
            self.compare_clocks(name, self.names)

    def compare_clocks(self, name, peers):
        """Let a node measure the clocks of these peers."""
        for peer in peers:
            if peer != name:
                pong = Pong(1, ClockReading(self.time_ms, self.now(peer).wall_ms, False))
                self.step(name, FromPeer(Frame(CLUSTER, peer, 1, name, 1, (pong,))))

    def catch_up(self, name, sources):
        """Let a node copy from these sources for as long as it makes progress."""
        for _ in range(8):
            self.advance(2_100, name)
            self.flow(name + sources, CATCH_UP)
        self.in_flight.clear()

    def copy(self, source, target, key=KEY):
        """Copy a register, as anti-entropy does."""
        replica = self.nodes[source].replica
        self.nodes[target].replica.merge(0, key, replica.fetch(key), replica.partitions[0].round)
        self.stores[target].commit()

    def register(self, name, key=KEY):
        return decode_register(self.nodes[name].replica.fetch(key))

    def can_vote(self, name):
        return self.nodes[name].replica.votes.can_vote(0, self.nodes[name].placement)

    def next_id(self):
        return request_id(next(self._numbers))

    def step(self, name, event):
        self.apply(name, self.nodes[name].step(event, self.now(name)))

    def apply(self, name, effects):
        self.stores[name].commit()
        for effect in effects:
            if type(effect) is ToRouter:
                self.to_router.append((name, effect.message))
            elif type(effect) is Reply:
                self.responses[effect.answer.request] = effect.answer
                self.last_reply = effect
            elif type(effect) is Send and type(effect.message) is not Hello:
                message = effect.message
                if type(message) is Forwarded and message.request < 2**20:  # The response to `propose`.
                    self.responses[message.answer.request] = message.answer
                else:
                    self.in_flight.append((name, effect.to, message))

    def now(self, name):
        return Now(self.time_ms, WALL_MS + self.time_ms + self.clock_offsets_ms[name])

    def _other(self, name):
        return next(other for other in self.names if other != name)

    def _start(self, name, *, had_data):
        store, seed = self.stores[name], next(self._numbers)
        self.nodes[name] = Node(
            store=store, limits=self.limits, random=Random(seed), now=self.now(name),
            had_data=had_data, machine_boot=f"boot {seed}", place=store.place,
        )  # fmt: skip
        store.commit()
        if name in self.views:
            self._show(name, self.views.pop(name))

    def _show(self, name, view):
        is_first, self.views[name] = name not in self.views, view
        self.step(name, ViewChanged(view))
        for other in self.names if is_first else ():
            if other != name:
                hello = Hello(NEWEST_LEVEL, NEWEST_LEVEL, member(other), view.constants, 1, "")
                self.step(name, FromPeer(Frame(CLUSTER, other, 1, name, 1, (hello,))))
        if is_first and name not in self.unconfirmed:
            self.compare_clocks(name, self.names)
