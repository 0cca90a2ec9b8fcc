"""What a node counts and measures, as it tells it."""

from msgspec import Struct

from zdynamo.protocol.cluster import NodeId


class HintsHeld(Struct, array_like=True, frozen=True):
    """What a node holds for a member that could not take it."""

    target: NodeId
    count: int  # records
    bytes: int  # of them as they were when they were stored
    held_ms: int = -1  # for how long there has been something to hold, as far as this process knows; -1: not told


class Histogram(Struct, array_like=True, frozen=True):
    """How often something took how long, by `Statistics.bounds_us`."""

    sum_us: int
    counts: tuple[int, ...]  # above the bound before, up to this one; the last: above all


class RequestCounts(Struct, array_like=True, frozen=True):
    """Requests of one kind that clients have sent to this node."""

    kind: str  # "get", "put", "delete", "touch", "list"
    outcomes: dict[str, int]  # how they were answered, and how many
    durations: Histogram  # of those neither refused nor overloaded

    @property
    def took(self) -> Histogram:
        """The name of `durations` in 0.1."""
        return self.durations


class StoreSizes(Struct, array_like=True, frozen=True):
    """What a store holds and has room for."""

    keys: int  # that have a value, in the partitions that the node owns: the same at all owners
    disk_bytes: int
    free_bytes: int  # on its disk; -1: it has none


class Digests(Struct, array_like=True, frozen=True):
    """What nodes have to agree on, 64 bits each; 0: there is none."""

    members: int  # of the table of members
    layout: int
    buckets: int

    @property
    def table(self) -> int:
        """The name of `members` in 0.1."""
        return self.members


class Statistics(Struct, array_like=True, frozen=True):
    """What a node counts and measures beside its counters, since it was started."""

    r: int  # where neither the request nor its bucket says otherwise
    w: int
    bounds_us: tuple[int, ...]  # of all histograms
    requests: tuple[RequestCounts, ...]
    turns: Histogram  # of the process loop: from waking up until all effects are sent
    store: StoreSizes
    digests: Digests
    buckets_differ: tuple[NodeId, ...]  # members with another table of buckets
    views_differ: tuple[NodeId, ...]  # members that have seen another table of members or layout for long
