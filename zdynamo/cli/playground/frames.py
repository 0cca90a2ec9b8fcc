"""The state that the page draws: the cluster at one moment, and the messages in flight."""

from collections.abc import Mapping

from msgspec import Struct

from zdynamo.cli.playground.player import BUCKET
from zdynamo.cli.playground.runs import HOP_MS
from zdynamo.testkit import Message, Ring, SimulatedCluster, StoredCopy

# The messages that the page draws, with their labels. Heartbeats and other periodic messages would hide them.
LABELS = {
    "Put": "put", "Get": "get", "Delete": "delete", "Modify": "update", "GetDigest": "get", "Vote": "copy",
    "Done": "ok", "Modified": "ok", "Mutated": "ok", "Found": "value", "Absent": "no value",
    "QuorumNotMet": "error", "OutcomeUnknown": "error", "Refused": "error", "Overloaded": "error",
    "Forward": "forward", "Forwarded": "result", "Transact": "transfer", "Transacted": "ok",
    "StoreReplica": "write", "StoreReplicas": "write", "StoreHint": "write + hint", "ReplayHint": "missed write",
    "FetchReplica": "read", "FetchReplicas": "read", "ReplicaFetched": "copy",
    "StoreHints": "write + hint", "ReplicaStored": "ok", "ReplicasAgreed": "ok", "ReplicaRefused": "refused",
    "Prepare": "prepare", "Accept": "accept", "RegisterVote": "vote", "Ballots": "ballots", "BallotVotes": "votes",
    "CompareKeys": "which keys?", "LeafKeys": "key hashes", "SwapRecords": "repair", "RecordsSwapped": "repair",
    "FetchPartition": "fetch", "PartitionPage": "partition",
    "IndirectPing": "ping for me", "IndirectPong": "ping result", "Rumor": "gossip", "Reap": "reap",
}  # fmt: skip


class Flight(Struct):
    """A message in flight. It is lost if its link was cut or its target was stopped when it was sent."""

    sent_ms: int
    arrives_ms: int
    sender: str
    target: str
    kind: str
    label: str
    is_lost: bool


class Copy(Struct, frozen=True):
    """A `StoredCopy` whose values are formatted for display. `values` excludes the hidden ones."""

    values: list[str]
    vector: dict[str, int]
    hints: list[str]
    receipts: int
    hidden: list[str]
    intent: list[str] | None


class Frame(Struct, frozen=True):
    """The cluster at one moment."""

    processes: Mapping[str, str]
    members: dict[str, dict[str, str]]  # The opinions of each node that is not stopped.
    links: list[tuple[str, str, int | None]]  # Both ends of each faulty link, and its delay or None if it is cut.
    ring: Ring
    copies: dict[str, dict[str, Copy]]  # By key and node. A key without copies may be missing.


def copies_of(sim: SimulatedCluster, key: str) -> dict[str, Copy]:
    return {name: _format_copy(copy) for name, copy in sim.replicas(key, bucket=BUCKET).items()}


def _format_copy(copy: StoredCopy) -> Copy:
    values = [format_value(value) for value in copy.values]
    hidden = [format_value(value) for value in copy.hidden]
    for value in hidden:
        values.remove(value)
    intent = copy.intent and [format_value(value) for value in copy.intent]
    return Copy(values, copy.vector, copy.hints, copy.receipts, hidden, intent)


def frame_of(sim: SimulatedCluster, copies: dict[str, dict[str, Copy]]) -> Frame:
    processes = sim.processes
    members = {name: sim.members(name) for name, process in processes.items() if process != "stopped"}
    links = [(one, other, ms) for (one, other), ms in sim.faulty_links.items() if one < other]
    return Frame(processes, members, links, sim.ring(), copies)


def flight_of(message: Message, start_ms: int, frame: Frame) -> Flight:
    """Describe a message that is sent while the links and processes are as in `frame`."""
    ends = {message.sender, message.target}
    delay_ms = next((ms for one, other, ms in frame.links if {one, other} == ends), HOP_MS)
    is_lost = delay_ms is None or frame.processes.get(message.target) == "stopped"
    sent_ms, kind = message.sent_at_ms - start_ms, message.kind
    arrives_ms = sent_ms + (delay_ms or HOP_MS)
    label = message.step.lower() or LABELS[kind]
    return Flight(sent_ms, arrives_ms, message.sender, message.target, kind, label, is_lost)


def format_value(value: object) -> str:
    """Format a value as Python does, which quotes text and escapes invisible characters."""
    if isinstance(value, list | set | frozenset):
        return "{" + ", ".join(map(repr, sorted(value))) + "}"
    return repr(value)
