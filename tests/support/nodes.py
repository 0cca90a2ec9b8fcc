"""A single node state machine with scripted peers, for tests that compare effects."""

from collections.abc import Container, Iterable, Sequence
from random import Random
from typing import Any

from msgspec.structs import replace

from zdynamo.core.events import Effect, Event, FromClients, FromPeer, Now, Reply, Send, ViewChanged
from zdynamo.core.node import Node
from zdynamo.core.ring.layout import build_layout, change_to, first_layout
from zdynamo.core.ring.placement import Placement
from zdynamo.core.settings import NodeLimits
from zdynamo.core.step import Step
from zdynamo.core.timers import NEVER
from zdynamo.protocol.client import (
    ClientAnswer,
    ClientRequest,
    Delete,
    DescribeNode,
    Get,
    NodeDescription,
    Put,
    ReplicaState,
    Touch,
)
from zdynamo.protocol.cluster import (
    Addresses,
    Bucket,
    Constants,
    Dot,
    Layout,
    LayoutMember,
    MemberRecord,
    MemberState,
    MemberView,
    NodeId,
)
from zdynamo.protocol.internal import View
from zdynamo.protocol.keyspace import HASH_VERSION, storage_key
from zdynamo.protocol.levels import NEWEST_LEVEL, OLDEST_LEVEL
from zdynamo.protocol.peer import (
    ClockReading,
    FetchReplica,
    Frame,
    Hello,
    Inspect,
    Inspected,
    PeerMessage,
    Pong,
    ReplicaFetched,
    ReplicaStored,
    SiblingSummary,
)
from zdynamo.server.storage.memory import MemoryStore

CLUSTER = "cluster-of-tests"
PARTITIONS = 16
WALL_MS = 1_800_000_000_000


def request_id(number: int) -> bytes:
    return number.to_bytes(16, "big")


def put(
    number: int = 1,
    key: bytes = b"k",
    value: bytes = b"v",
    *,
    bucket: str = "default",
    deadline_ms: int = 1000,
    **fields: object,
) -> Put:
    return Put(request_id(number), "", deadline_ms, bucket, key, value, "", **fields)  # type: ignore[arg-type]


def get(
    number: int = 1, key: bytes = b"k", *, bucket: str = "default", deadline_ms: int = 1000, **fields: object
) -> Get:
    return Get(request_id(number), "", deadline_ms, bucket, key, **fields)  # type: ignore[arg-type]


def delete(
    number: int = 1, key: bytes = b"k", *, bucket: str = "default", deadline_ms: int = 1000, **fields: object
) -> Delete:
    return Delete(request_id(number), "", deadline_ms, bucket, key, **fields)  # type: ignore[arg-type]


def touch(
    number: int = 1, key: bytes = b"k", *, bucket: str = "default", deadline_ms: int = 1000, **fields: object
) -> Touch:
    return Touch(request_id(number), "", deadline_ms, bucket, key, **fields)  # type: ignore[arg-type]


def stored_beside(request: int, *dots: Dot, write: int = 1) -> ReplicaStored:
    """Return the report of a replica that keeps the client's request number `write` beside values with these dots."""
    written = SiblingSummary((0, 1, 1), 0, request_id(write), (), is_value=True)
    others = (SiblingSummary(dot, 0, b"another", (), is_value=True) for dot in dots)
    return ReplicaStored(request, dots, siblings=(written, *others))


def member(node: str, generation: int = 1, version: int = 1, **fields: object) -> MemberRecord:
    addresses = Addresses(f"{node}:client", f"{node}:peer", f"{node}:gossip", "")
    result = MemberRecord(node, version, node, generation, f"process-{node}-{generation}", 0, addresses, "", 1)
    return replace(result, **fields)


def on_hosts(members: Iterable[MemberView], hosts: Iterable[str]) -> tuple[MemberView, ...]:
    """Return the members with their peer addresses on these hosts."""
    moved = []
    for port, (each, host) in enumerate(zip(members, hosts, strict=True), start=7401):
        addresses = replace(each.record.addresses, peer=f"{host}:{port}")
        moved.append(replace(each, record=replace(each.record, addresses=addresses)))
    return tuple(moved)


def layout_of(nodes: Iterable[str], partitions: int = PARTITIONS, n: int = 3) -> Layout:
    """Return the first layout of these nodes, without zones."""
    return first_layout([LayoutMember(node, "", 1) for node in nodes], Constants(partitions, n, HASH_VERSION, 1))


def layout_owned_by(*partitions: Sequence[NodeId], number: int = 1) -> Layout:
    """Return an artificial layout with the given owners for each partition."""
    ids = sorted({owner for owners in partitions for owner in owners})
    places = tuple(tuple(map(ids.index, owners)) for owners in partitions)
    return build_layout(number, "rest", tuple(LayoutMember(id, "", 1) for id in ids), places)


A_FIRST = layout_owned_by(*["abc"] * PARTITIONS)  # Node a coordinates the writes that read first.


def view(
    me: str = "a",
    others: str = "bc",
    *,
    number: int = 1,
    n: int = 3,
    down: str = "",
    layout: str | Layout = "abc",
    min_members: int = 1,
    took_over: bool = False,
) -> View:
    states: dict[str, MemberState] = {node: "down" if node in down else "alive" for node in sorted(me + others)}
    decided = layout_of(layout, PARTITIONS, n) if isinstance(layout, str) else layout
    return View(
        number,
        CLUSTER,
        Constants(PARTITIONS, n, HASH_VERSION, min_members),
        member(me),
        tuple(MemberView(member(node), state, 0.0) for node, state in states.items()),
        decided,
        0,
        took_over,
    )


def layout_changing(before: str, after: str, *, n: int = 3) -> Layout:
    """Return the second layout, which starts rebalancing from the members `before` to the members `after`."""
    members = [LayoutMember(node, "", 1) for node in after]
    return change_to(members, layout_of(before, n=n), Constants(PARTITIONS, n, HASH_VERSION, 1))


def placement_owning(owned: Container[int], *, number: int = 1, took_over: bool = False) -> Placement:
    """Return the placement of node `a`, which owns only `owned`. Nodes `b` and `c` own every partition."""
    owners = ["abc" if partition in owned else "bc" for partition in range(PARTITIONS)]
    return Placement(view(layout=layout_owned_by(*owners, number=number), took_over=took_over))


class ManualStep(Step):
    """The step of a component that is tested without a node."""

    def __init__(self, placement: Placement | None = None) -> None:
        super().__init__(Now(0, WALL_MS))
        if placement is not None:
            self.publish(placement)

    def move_to(self, now_ms: int) -> None:
        self.now = Now(now_ms, WALL_MS)
        self.now_ms = now_ms


class LoneNode:
    """A node that receives only the peer messages that the test delivers."""

    def __init__(
        self,
        seen: View | None = None,
        *,
        limits: NodeLimits | None = None,
        store: MemoryStore | None = None,
        buckets: tuple[Bucket, ...] = (),
        anti_entropy: bool = False,
    ):
        """Create the node and complete its handshakes. `anti_entropy` enables periodic anti-entropy."""
        self.store = store or MemoryStore()
        self.monotonic_ms = 1_000
        self.wall_ms = WALL_MS
        self.limits = limits or NodeLimits()
        if not anti_entropy:
            self.limits = replace(self.limits, repair_interval_ms=0)
        self.view = seen or view()
        random = Random(self.view.me.id)  # Each node gets a different random sequence.
        self.node = Node(store=self.store, limits=self.limits, random=random, now=self.now, buckets=buckets)
        self.store.commit()
        self.step(ViewChanged(self.view))
        for other in self.view.members:
            if other.record.id != self.view.me.id:
                self.receive(other.record.id, self.hello(other.record.id))
            if other.state == "down":  # Its handshake was long ago.
                self.node._peer_timeouts.heard_at_ms.pop(other.record.id, None)

    @property
    def now(self) -> Now:
        return Now(self.monotonic_ms, self.wall_ms)

    def hello(self, peer: str, generation: int = 1) -> Hello:
        return Hello(OLDEST_LEVEL, NEWEST_LEVEL, member(peer, generation), self.view.constants, 1, "")

    def step(self, event: Event) -> list[Effect]:
        """Step and commit."""
        effects = self.node.step(event, self.now)
        self.store.commit()
        return effects

    def receive(self, peer: str, *messages: PeerMessage) -> list[Effect]:
        """Deliver a frame from a peer, and return the effects."""
        return self.step(FromPeer(Frame(CLUSTER, peer, 1, self.view.me.id, 1, messages)))

    def reconnect(self, peer: str) -> list[Effect]:
        """Repeat the handshake, as a peer does after a broken connection."""
        return self.receive(peer, self.hello(peer))

    def receive_clock(
        self, peer: str, wall_ms: int, *, round_trip_ms: int = 0, is_confirmed: bool = False
    ) -> list[Effect]:
        """Deliver a pong in which the peer reports this time."""
        return self.receive(peer, Pong(1, ClockReading(self.monotonic_ms - round_trip_ms, wall_ms, is_confirmed)))

    def confirm_clock(self) -> None:
        """Let every peer report this node's time. Afterwards, advance `wall_ms` and `monotonic_ms` together."""
        for other in self.view.members:
            if other.record.id != self.view.me.id:
                self.receive_clock(other.record.id, self.wall_ms)

    def submit(self, *requests: ClientRequest, waited_ms: int = 0) -> list[Effect]:
        """Deliver client requests in one frame, and return the effects."""
        return self.step(FromClients([(b"client", [*requests])], waited_ms))

    def answer_reads(self, effects: list[Effect], *, round: int = 0) -> list[Effect]:
        """Respond to the reads among the effects as owners without the key, and return the resulting effects."""
        empty = [(peer, ReplicaFetched(read.request, True, round, b"")) for peer, read in sent(effects, FetchReplica)]
        return [effect for peer, response in empty for effect in self.receive(peer, response)]

    def key(self, name: bytes, bucket: str = "default") -> bytes:
        return storage_key(bucket.encode(), name, PARTITIONS, grouped=())

    def record(self, key: bytes) -> bytes:
        """Return the encoded record under a storage key, or empty bytes if there is none."""
        return self.node.replica.fetch(key)

    def counter(self, name: str) -> int:
        return self.node.counters.get(name, 0)

    @property
    def next_due_ms(self) -> int | None:
        """When the next tick is due, or None if no timer is set."""
        due_ms = self.node.timers.next_due_ms
        return None if due_ms == NEVER else due_ms

    @property
    def busy(self) -> dict[str, int]:
        """The nonzero counts of work in progress."""
        return {what: number for what, number in self.node.in_progress().items() if number}

    def describe(self) -> NodeDescription:
        """Return the node's response to `DescribeNode`."""
        (described,) = responses(self.submit(DescribeNode(request_id(0), "")))
        assert isinstance(described, NodeDescription)
        return described

    def inspect(self, key: bytes) -> ReplicaState:
        """Return the replica state that the node reports when a peer inspects a storage key."""
        ((_, result),) = sent(self.receive("b", Inspect(0, 1000, key)), Inspected)
        assert isinstance(result, Inspected)
        return result.state


def responses(effects: list[Effect]) -> list[ClientAnswer]:
    return [effect.answer for effect in effects if isinstance(effect, Reply)]


def sent(effects: list[Effect], kind: type) -> list[tuple[str, object]]:
    return [
        (effect.to, effect.message)
        for effect in effects
        if isinstance(effect, Send) and isinstance(effect.message, kind)
    ]


def confirmed_node(seen: View | None = None, **options: Any) -> LoneNode:
    """Return a node whose peers have confirmed its clock, so that it also serves keys with an expiry."""
    node = LoneNode(seen, **options)
    node.confirm_clock()
    return node
