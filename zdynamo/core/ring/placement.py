"""Where keys live and who can be asked for them, as far as this node knows (paper 4.3, 4.6)."""

from collections.abc import Iterable

from zdynamo.core.ring.ring import ring_of
from zdynamo.keyspace import partition_of_storage_key
from zdynamo.protocol.client import OTHER_CLUSTER
from zdynamo.protocol.cluster import FIRST, MemberView, NodeId, Owners
from zdynamo.protocol.internal import View

NOT_THERE = ("down", "unreachable")  # whether or not others reach it: this node does not


class Placement:
    """A view with its ring worked out; immutable.

    Who owns a partition has two answers while it changes hands: those that answer reads, and those that take writes.
    """

    def __init__(self, view: View, before: "Placement | None" = None) -> None:
        """`before`: the last that this process has had."""
        self.view = view
        self.me = view.me.id
        self.level = view.level.active
        self.partitions = view.constants.partitions
        self.members: dict[NodeId, MemberView] = {member.record.id: member for member in view.members}
        self.down = frozenset(member.record.id for member in view.members if member.state in NOT_THERE)
        self.suspects = frozenset(member.record.id for member in view.members if member.state == "suspect")
        layout = view.layout
        ring = self._ring = ring_of(layout)
        self.layout = layout.number
        self.step = layout.step
        self.layout_members = tuple(member.id for member in layout.members)
        self.changing = ring.changing  # partitions that change hands, each with its other set of owners
        self.readers = ring.owners  # who answers reads, coordinates, and can give what the partition holds
        self.writers = ring.writers  # who takes writes, and has a say when what is dead is to go
        # partitions whose reads this node answers
        self.read_here = frozenset(number for number, owning in enumerate(self.readers) if self.me in owning)
        self.readers_up = self._others_up(self.readers)  # by partition: the other readers that are not known to be down
        self.writers_up = self._others_up(self.writers) if ring.changing else self.readers_up  # the same of the writers
        self.peers = tuple(map(self._peers, range(self.partitions)))  # by partition: the other owners, if all are there
        self.given_up = frozenset(filter(self._gives_up, self.changing))  # what nobody takes over from this node
        self.fences = self._fences(before)  # by partition: what was sent under a layout before that one is refused
        self.forming = _forming(view)  # why no data is taken or told yet; "": it is

    @property
    def is_first(self) -> bool:
        """Whether no data was taken under any layout before this one."""
        return self.layout <= (FIRST if self.view.constants.min_members <= 1 else FIRST + 1)

    def takes_over(self, partition: int) -> bool:
        """Whether this node is to get what the partition holds, and answers no reads before it has."""
        return self.step == "taking" and self.me in self.changing.get(partition, ()) and partition not in self.read_here

    def goes_on(self, partition: int, before: "Placement") -> bool:
        """Whether a partition changes hands as under the layout just before this one, and this node has seen both."""
        return (
            before.layout + 1 == self.layout
            and before.readers[partition] == self.readers[partition]
            and before.changing.get(partition) == self.changing.get(partition)
        )

    def predecessor(self, partition: int) -> NodeId | None:
        """The owner in whose place this node comes, if it takes the partition over."""
        return next((old for old, new in self._pairs(partition) if new == self.me), None)

    def readers_of(self, key: bytes) -> tuple[NodeId, ...]:
        """Who answers reads of a storage key: N nodes, fewer while there are fewer members."""
        return self.readers[partition_of_storage_key(key)]

    def writers_of(self, key: bytes) -> tuple[NodeId, ...]:
        """Who takes writes of a storage key, repairs and hints among them."""
        return self.writers[partition_of_storage_key(key)]

    def fallbacks_of(self, key: bytes) -> tuple[NodeId, ...]:
        """Who may stand in for an owner of a storage key, in order: other members that are up, and are to stay."""
        return tuple(
            node
            for node in self._ring.fallbacks(partition_of_storage_key(key))
            if node != self.me and not self.is_down(node) and self.members[node].record.status != "leaving"
        )

    def _pairs(self, partition: int) -> list[tuple[NodeId, NodeId]]:
        """Of a partition that is taken over: who leaves it, and who comes in its place."""
        old, new = set(self.readers[partition]), set(self.changing.get(partition, ()))
        return list(zip(sorted(old - new), sorted(new - old), strict=False))

    def _gives_up(self, partition: int) -> bool:
        """Whether this node leaves a partition that then has fewer owners."""
        if self.step != "taking" or partition not in self.read_here or self.me in self.changing[partition]:
            return False
        return all(old != self.me for old, _ in self._pairs(partition))

    def _peers(self, partition: int) -> tuple[NodeId, ...]:
        """The other owners, where all is as usual: this node is one, all are up, and they stay; else none."""
        up = self.writers_up[partition]
        usual = partition in self.read_here and len(up) + 1 == len(self.writers[partition])
        return tuple(sorted(up)) if usual and partition not in self.changing else ()

    def _others_up(self, table: Owners) -> Owners:
        return tuple(
            tuple(owner for owner in owners if owner != self.me and not self.is_down(owner)) for owners in table
        )

    def _fences(self, before: "Placement | None") -> tuple[int, ...]:
        """A partition whose owners stay lets numbers pass. Who has missed a layout does not know whose they did."""
        if before is not None and before.layout == self.layout:
            return before.fences
        if before is None or before.layout + 1 != self.layout:
            return (self.layout,) * self.partitions
        return tuple(
            self.layout if partition in self.changing or partition in before.changing else fence
            for partition, fence in enumerate(before.fences)
        )

    def name_of(self, node: NodeId) -> str:
        member = self.members.get(node)
        return member.record.name if member else node

    def is_down(self, node: NodeId) -> bool:
        return node in self.down or node not in self.members

    def restarted_since(self, before: "Placement") -> list[NodeId]:
        """The members that are known to have another process by now."""
        known = before.members
        return [
            node
            for node, member in self.members.items()
            if node != self.me and node in known and member.record.generation > known[node].record.generation
        ]

    def names_of_down(self, nodes: Iterable[NodeId]) -> str:
        """Those among them that are down, for people."""
        return self.names(node for node in nodes if self.is_down(node))

    def names(self, nodes: Iterable[NodeId]) -> str:
        return ", ".join(self.name_of(node) for node in nodes)

    def other_cluster(self, cluster: str) -> str:
        """Why a request that names another cluster is refused."""
        return f"{OTHER_CLUSTER}{self.view.cluster}, the other of {cluster}: check the address"


def _forming(view: View) -> str:
    if view.listens:
        return "this node has started alone, and listens first whether other members know it"
    if not view.layout.is_forming(view.constants):
        return ""
    joined, minimum = len(view.members), view.constants.min_members
    return f"the cluster is forming: {joined} of {minimum} members have joined, start the others"
