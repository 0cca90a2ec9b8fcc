"""Where a key belongs, and what each of its owners holds, as a document; what may be beyond 53 bits is text."""

from collections.abc import Iterable
from typing import Any

from msgspec import Struct, convert

from zdynamo.admin.json_values import json_value
from zdynamo.admin.ownership import owners_before_and_after
from zdynamo.protocol.client import Explained, ReplicaState, SiblingState, Topology
from zdynamo.protocol.cluster import Dot, NodeId


class NodeName(Struct):
    """A node, for programs and for people."""

    id: str
    name: str


class BucketRules(Struct):
    """How requests for the keys of a bucket are served."""

    r: int
    w: int
    pr: int
    pw: int
    expiry_ms: int
    conflict: str


class SiblingSummary(Struct):
    """A value or tombstone that some replica holds, without its bytes."""

    dot: str
    written_ms: int
    expires_ms: int
    tombstone: bool
    content_type: str
    size: int
    request: str


class ReplicaSummary(Struct):
    """What one node holds under the key."""

    id: str
    name: str
    state: str  # settled, recovering, fallback, unreachable
    round: int
    digest: str | None
    differs_from: list[str]
    clock: list[str]  # dots: all up to each has been seen
    cloud: list[str]  # others that have been seen
    siblings: list[str]  # by their dots
    waits: str
    hints: list[str]
    reachable: bool  # This field and the next are the form of `state` in 0.1.
    settled: bool


class KeyExplanation(Struct):
    """All that `zdynamo explain` tells."""

    key: Any  # bytes that are no text: {"base64": ...}
    bucket: str
    partition: int
    owners: list[NodeName]
    fallbacks: list[NodeName]
    rules: BucketRules
    replicas: list[ReplicaSummary]
    siblings: list[SiblingSummary]  # each once, in the order of their dots
    takes_over: list[NodeName]  # while the key changes hands: who is, or has just become, an owner
    leaves: list[NodeName]  # and who is one no more soon, or since a moment ago


def explanation(key: bytes, explained: Explained, topology: Topology) -> KeyExplanation:
    """What a node explains of a key, with names for its ids."""
    names = names_of(topology)
    before, after = (
        table[explained.partition] if explained.partition < len(table) else ()
        for table in owners_before_and_after(topology.layout)
    )

    def named(nodes: Iterable[NodeId]) -> list[NodeName]:
        return [NodeName(node, names.get(node, node)) for node in nodes]

    siblings = {sibling.dot: sibling for replica in explained.replicas for sibling in replica.siblings}
    return KeyExplanation(
        json_value(key),
        explained.bucket.name,
        explained.partition,
        named(explained.owners),
        named(explained.fallbacks),
        convert(explained.bucket, BucketRules, from_attributes=True),
        [_replica(replica, explained, names) for replica in explained.replicas],
        [_sibling(siblings[dot]) for dot in sorted(siblings)],
        named(node for node in after if node not in before),
        named(node for node in before if node not in after),
    )


def names_of(topology: Topology) -> dict[NodeId, str]:
    return {member.record.id: member.record.name for member in topology.members}


def _replica(replica: ReplicaState, explained: Explained, names: dict[NodeId, str]) -> ReplicaSummary:
    def named(nodes: Iterable[NodeId]) -> list[str]:
        return [names.get(node, node) for node in nodes]

    state = "settled" if replica.settled else "recovering" if replica.node in explained.owners else "fallback"
    others = [other for other in explained.replicas if other.reachable and replica.reachable]
    return ReplicaSummary(
        replica.node,
        names.get(replica.node, replica.node),
        state if replica.reachable else "unreachable",
        replica.round,
        f"{replica.digest:016x}" if replica.digest else None,
        named(other.node for other in others if other.digest != replica.digest),
        [_dot(dot) for dot in replica.clock],
        [_dot(dot) for dot in replica.cloud],
        [_dot(sibling.dot) for sibling in replica.siblings],
        replica.waits,
        named(target for target in replica.hint.split(",") if target),
        replica.reachable,
        replica.settled,
    )


def _sibling(sibling: SiblingState) -> SiblingSummary:
    return SiblingSummary(
        _dot(sibling.dot),
        sibling.time_ms,
        sibling.expires_ms,
        sibling.tombstone,
        sibling.content_type,
        sibling.size,
        sibling.request.hex(),
    )


def _dot(dot: Dot) -> str:
    """A dot as text: ACTOR.BIRTH.COUNTER."""
    actor, birth, counter = dot
    return f"{actor:016x}.{birth}.{counter}"
