"""Should a node be sent requests? Judged by what it tells any client.

It is ready when it has joined, has all its data, and reaches enough members for R and W: fallbacks stand in for owners,
so what counts is how many members this node reaches, not which. A judgement by owners would take all nodes out of
service at once when two of them die.
"""

from zdynamo.protocol.client import NodeDescription, Topology

REACHED = ("alive", "suspect")


def readiness_problems(topology: Topology, description: NodeDescription) -> list[str]:
    """What keeps a node from being ready, in words; both arguments are told by that node."""
    problems = []
    members, minimum = len(topology.members), topology.constants.min_members
    if topology.is_forming:
        problems.append(f"the cluster is forming: {members} of {minimum} members have joined")
    recovering = description.counters.get("partitions.recovering", 0)
    if recovering:
        problems.append(f"{recovering} partitions are recovering: their records are being copied from other nodes")
    quorum = max(description.statistics.r, description.statistics.w)
    needed = min(quorum, max(1, topology.constants.n), max(1, members))
    reached = sum(member.state in REACHED for member in topology.members)
    if reached < needed:
        problems.append(f"a quorum needs {needed} members: this node reaches {reached}")
    return problems


def clock_problems(description: NodeDescription) -> list[str]:
    """Return the reason, if any, why the node's clock prevents it from coordinating requests."""
    counters = description.counters
    if counters.get("clock.skewed"):
        return [f"this node's clock differs from its peers by {counters['clock.offset_ms'] / 1000:.1f} s: check NTP"]
    return ["this node has not yet compared its clock with its peers"] if counters.get("clock.measuring") else []


def short_of_quorum(topology: Topology, needed: int) -> int:
    """Partitions of which fewer owners are reached than are needed, as far as there are owners."""
    reached = {member.record.id for member in topology.members if member.state in REACHED}
    return sum(len(reached.intersection(owners)) < min(needed, len(owners)) for owners in topology.owners)
