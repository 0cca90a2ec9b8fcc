"""Inspection of a simulated cluster's disks and messages by node name, without any effect on the run."""

from collections.abc import Container, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any, Literal, get_args

from zdynamo.client.values import MSGPACK, decode_value
from zdynamo.core.node import Node
from zdynamo.core.records import convergent
from zdynamo.core.records.dots import BIRTH_BYTES
from zdynamo.core.records.record import Record, current, decode_stored, receipts_in
from zdynamo.core.records.register import register_in, stamp_of
from zdynamo.protocol import codec, peer
from zdynamo.protocol.background import AntiEntropyMessage, BackgroundMessage
from zdynamo.protocol.client import DescribeCluster, Topology
from zdynamo.protocol.cluster import DataType, Layout, LayoutStep, NodeId
from zdynamo.protocol.gossip import Heartbeat, Rumor
from zdynamo.protocol.keyspace import BUCKET_BYTES_MAX
from zdynamo.protocol.layouts import LayoutMessage
from zdynamo.protocol.steps import Decide, KeyStep
from zdynamo.simulation.node import SimulatedNode
from zdynamo.simulation.simulator import Simulation

Topic = Literal["requests", "membership", "failure_detection", "anti_entropy", "maintenance"]

TOPICS: dict[Topic, Any] = {  # The first match applies. All other messages belong to `requests`.
    "membership": Rumor | peer.Table | peer.Hello | peer.Refusal | LayoutMessage | DescribeCluster | Topology,
    "failure_detection": Heartbeat | peer.Ping | peer.Pong | peer.IndirectPing | peer.IndirectPong,
    "anti_entropy": AntiEntropyMessage,
    "maintenance": BackgroundMessage,
}


@dataclass(frozen=True)
class StoredCopy:
    """One node's copy of a key. Comparisons ignore `receipts`, `hidden` and `intent`.

    Attributes:
        values: The stored values, oldest first, even if they have expired or lost under last-write-wins. Several
            values are siblings. A tombstone has none. A counter, set or map is one value.
        vector: The version vector: the highest write counter of each coordinating node. A node numbers its writes
            across all keys. Empty in a linearizable bucket.
        hints: The names of the owners to which this node has yet to deliver the copy.
        receipts: The number of retried requests that a plain value or tombstone remembers.
        hidden: Those of `values` that are attempts of a replaced request, which a receipt hides from gets.
        intent: While a transaction holds the key, the `values` that its commit would leave. Otherwise None.
    """

    values: list[Any]
    vector: dict[str, int]
    hints: list[str]
    receipts: int = field(default=0, kw_only=True, compare=False, repr=False)
    hidden: list[Any] = field(default_factory=list, kw_only=True, compare=False, repr=False)
    intent: list[Any] | None = field(default=None, kw_only=True, compare=False, repr=False)


@dataclass(frozen=True)
class Ring:
    """The assignment of partitions to nodes.

    Attributes:
        owners: For each partition, the names of the owners that serve its reads, in order of preference.
        step: The stage of rebalancing. During `taking`, new owners copy their partitions. During `leaving`, they serve
            reads while the former owners still receive writes. Otherwise it is `rest`.
    """

    owners: tuple[tuple[str, ...], ...]
    step: LayoutStep


@dataclass(frozen=True)
class Message:
    """A message in a trace.

    Attributes:
        sent_at_ms: The virtual time of sending.
        sender: The name of a node, or `client`.
        target: The name of a node, or `client`.
        kind: The name of the message's class in `zdynamo.protocol`, such as `StoreReplica`.
        size: The encoded size in bytes, without framing.
        step: If the message forwards a step of a transaction, `Hold`, `Decide`, `Fence`, `Release` or `Finish`.
    """

    sent_at_ms: int
    sender: str
    target: str
    kind: str
    size: int
    step: str = field(default="", kw_only=True, repr=False)

    def __str__(self) -> str:
        return f"{self.sent_at_ms:>8,} ms  {self.sender} -> {self.target}: {self.kind}, {self.size:,} bytes"


class Inspector:
    """Translates IDs to node names, and remembers the last process of each node so that its disk stays readable."""

    def __init__(self, simulation: Simulation) -> None:
        self._simulation = simulation
        self._processes: dict[str, Node] = {}
        self._actors: list[tuple[Container[int], str]] = []  # Those of each process, with its node's name.
        self._traces: dict[object, tuple[Sequence[Topic], list[Message]]] = {}
        self._ring: tuple[Layout, Ring] | None = None  # The newest layout, and its translation.
        self.commit_count = 0
        simulation.on_start = self._on_start

    def _on_start(self, started: SimulatedNode) -> None:
        self._processes[started.name] = started.node
        self._actors.append((started.node.actors, started.name))
        started.disk.store.watch = self._on_commit

    def _on_commit(self, changes: object) -> None:
        self.commit_count += 1

    def has_ever_started(self, name: str) -> bool:
        return name in self._processes

    def storage_key(self, bucket: str, key: str | bytes) -> bytes:
        """Return the key under which nodes store a client's key. Raises: TypeError, ValueError."""
        if not isinstance(key, str | bytes):
            raise TypeError(f"the key is {key!r}: pass str or bytes")
        if not isinstance(bucket, str) or not 0 < len(bucket.encode()) <= BUCKET_BYTES_MAX:
            raise ValueError(f"the bucket is {bucket!r}: pass a name of 1 to {BUCKET_BYTES_MAX} bytes")
        return self._simulation.storage_key(bucket, key.encode() if isinstance(key, str) else key)

    def owners(self, partition: int) -> list[str]:
        return [name for owners in self.ring().owners[partition : partition + 1] for name in owners]

    def ring(self) -> Ring:
        layout = self._simulation.newest_layout
        if layout is None:
            return Ring((), "rest")
        if self._ring is None or self._ring[0] is not layout:
            names = {member.id: self._name_of(member.id) for member in layout.members}
            self._ring = layout, Ring(tuple(tuple(map(names.__getitem__, ids)) for ids in layout.owners), layout.step)
        return self._ring[1]

    def copies(self, key: bytes) -> dict[str, StoredCopy]:
        copies = {}
        for name, disk in sorted(self._simulation.disks.items()):
            if stored := disk.store.get(key):
                node = self._processes[name]
                hints = sorted(map(self._name_of, node.replica.hints.targets_of(key)))
                data_type = node.buckets.type_of_key(key).data_type
                copies[name] = self._copy_of(decode_stored(stored[BIRTH_BYTES:]), data_type, hints)
        return copies

    @contextmanager
    def trace(self, topics: Sequence[Topic]) -> Iterator[list[Message]]:
        """Collect messages on these topics, or on all topics if there are none. Traces may overlap."""
        for topic in topics:
            if topic not in get_args(Topic):
                raise ValueError(f"there is no topic {topic!r}: choose from {', '.join(get_args(Topic))}")
        handle, messages = object(), list[Message]()
        self._traces[handle] = topics, messages
        self._simulation.on_send = self._record
        try:
            yield messages
        finally:
            del self._traces[handle]
            self._simulation.on_send = self._record if self._traces else None

    def _record(self, sender: str, target: str, message: Any) -> None:
        for topics, messages in self._traces.values():
            if not topics or _topic_of(message) in topics:
                kind, size = type(message).__name__, len(codec.encode(message))
                messages.append(Message(self._simulation.time_ms, sender, target, kind, size, step=_step_of(message)))

    def _copy_of(self, record: Record, data_type: DataType | None, hints: list[str]) -> StoredCopy:
        if stamp_of(record):
            register = register_in(record)
            values = [decode_value(register.content_type, register.value)] if register.version else []
            intent = values if register.intent else None
            if register.intent and (change := register.intent.change) and change.value is not None:
                intent = [decode_value(change.content_type, change.value)] if change.version else []
            return StoredCopy(values, {}, hints, intent=intent)
        entries = record.clock.entries
        counters = sorted((name, dot[2]) for dot in entries for actors, name in self._actors if dot[0] in actors)
        vector = dict(counters)  # The last and highest counter of each node remains.
        siblings = sorted((each for each in record.siblings if not each.tombstone), key=lambda each: each.time)
        if data_type and siblings:
            value = decode_value(MSGPACK, convergent.encode_value(data_type, record, wall_ms=0))
            return StoredCopy([value], vector, hints)
        values = [decode_value(each.content_type, each.value) for each in siblings]
        visible = current(record)
        hidden = [value for sibling, value in zip(siblings, values, strict=True) if sibling not in visible]
        return StoredCopy(values, vector, hints, receipts=len(receipts_in(record.siblings)), hidden=hidden)

    def _name_of(self, member: NodeId) -> str:
        """Return the name in the newest record of a member, which may have been replaced or removed."""
        disks = self._simulation.disks.values()
        records = [record for disk in disks for record in disk.kept.records if record.id == member]
        return max(records, key=lambda record: (record.generation, record.version)).name if records else member


def _step_of(message: Any) -> str:
    if type(message) is not peer.Forward or type(message.message) is not KeyStep:
        return ""
    step = message.message.step
    return "Fence" if type(step) is Decide and not (step.record or step.failure) else type(step).__name__


def _topic_of(message: Any) -> Topic:
    return next((topic for topic, types in TOPICS.items() if isinstance(message, types)), "requests")
