"""The cluster at one moment: who is a member, and what each member tells of itself."""

from collections.abc import Iterable
from typing import NamedTuple

from zdynamo.protocol.client import NodeDescription, Topology
from zdynamo.protocol.cluster import MemberView, NodeId

DOWN = "down"  # the error of such a member, which is not even asked


class ClusterSnapshot(NamedTuple):
    """What there is to know of the cluster. Each member has either a description or an error."""

    topology: Topology
    descriptions: dict[NodeId, NodeDescription]
    errors: dict[NodeId, str]  # why there is no description

    @property
    def members(self) -> list[MemberView]:
        return by_name(self.topology)

    def notices(self, members: Iterable[MemberView]) -> list[str]:
        """What an operator should know of these members; why one that is not down does not answer, too."""
        found = []
        for member in members:
            id, name = member.record.id, member.record.name
            described, error = self.descriptions.get(id), self.errors.get(id, DOWN)
            notices = described.notices if described else (error,) if error != DOWN else ()
            found += [f"{name}: {notice}" for notice in notices]
        return found


def by_name(topology: Topology) -> list[MemberView]:
    """The members in the order in which people are shown them."""
    return sorted(topology.members, key=lambda member: (member.record.name, member.record.id))


def snapshot_of(topology: Topology, answers: Iterable[NodeDescription | str]) -> ClusterSnapshot:
    """A snapshot made of answers: descriptions or errors, of the members in the order of `by_name`."""
    descriptions, errors = {}, {}
    for member, answer in zip(by_name(topology), answers, strict=True):
        if isinstance(answer, str):
            errors[member.record.id] = answer
        else:
            descriptions[member.record.id] = answer
    return ClusterSnapshot(topology, descriptions, errors)


def keep_descriptions(before: ClusterSnapshot | None, after: ClusterSnapshot) -> ClusterSnapshot:
    """The later one, with the earlier descriptions of nodes that have none now: their next load bridges the gap."""
    return after._replace(descriptions=(before.descriptions if before else {}) | after.descriptions)


def is_called(member: MemberView, name: str) -> bool:
    """Whether that is the name, id or address of the member."""
    return name in (member.record.name, member.record.id, member.record.addresses.client)
