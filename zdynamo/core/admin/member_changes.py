"""Validates operator requests to admit, decommission or remove a member.

An accepted request only sets a status in the member table, and `membership/rebalancer.py` then moves the partitions.
Requests are therefore idempotent, and the change continues if the client disconnects.
"""

from zdynamo.core.component import Component, Handlers
from zdynamo.core.events import Effect, Now, Reply, ToRouter
from zdynamo.core.ring.layout import owners_min
from zdynamo.core.ring.placement import Placement
from zdynamo.protocol.client import ChangeMember, MemberChanged, Refused
from zdynamo.protocol.cluster import MemberStatus, NodeId
from zdynamo.protocol.layouts import MemberStatusChange

STATUS: dict[str, MemberStatus] = {"join": "member", "leave": "leaving", "remove": "removed"}


class MemberChanges(Component):
    """Serves `zdynamo join`, `zdynamo leave` and `zdynamo remove`."""

    def handlers(self) -> Handlers:
        return {ChangeMember: self.on_change}

    def on_change(self, client: bytes, request: ChangeMember, placement: Placement, now: Now) -> list[Effect]:
        """Pass a join, leave or remove request to the membership (router) thread, or refuse it."""
        reason = _refusal_reason(request, placement)
        if reason:
            return [Reply(client, Refused(request.request, reason))]
        change = MemberStatusChange(request.member, STATUS[request.wish], request.wish == "leave" and not request.force)
        return [ToRouter(placement.view.cluster, placement.me, change), Reply(client, MemberChanged(request.request))]


def _refusal_reason(request: ChangeMember, placement: Placement) -> str:
    """Return the reason to refuse the request, or an empty string."""
    member = placement.members.get(request.member)
    if member is None:
        return f"member {request.member} does not exist: see zdynamo members"
    name = member.record.name
    if request.wish == "join":
        return f"{name} is down: start it" if placement.is_down(request.member) else ""
    others = [id for id, each in placement.members.items() if each.record.status == "member" and id != request.member]
    if not others:
        return f"{name} is the only member that owns data: add another node first"
    if request.wish == "remove":
        return _removal_refusal_reason(request, name, placement)
    if placement.is_down(request.member):
        return f"{name} is down: start it so that it can hand off its data, or remove it (zdynamo remove {name})"
    layout, replicas = placement.view.layout, placement.view.constants.n
    if len(others) < (minimum := owners_min(layout)):
        return f"linearizable buckets need {minimum} owners, and only {len(others)} would remain: add a node first"
    if len(others) < replicas and not request.force:
        return f"only {len(others)} of {replicas} replicas would remain: add a node or pass --fewer-copies"
    return ""


def _removal_refusal_reason(request: ChangeMember, name: str, placement: Placement) -> str:
    node, layout, up = request.member, placement.view.layout, placement.members.keys() - placement.down
    if not placement.is_down(node):
        return f"{name} is up: decommission it instead, so that it hands off its data (zdynamo leave {name})"
    if request.accept_data_loss:
        if placement.members[node].state != "down":
            return f"other members still reach {name}: repair the network, or stop {name} first"
        return "" if layout.voters & up else "no owner is up: start one, or restore a backup"
    lost = partitions_without(node, placement)
    if lost:
        return f"no other live node owns {_format_partitions(lost)}: start {name}, or another of their owners"
    if not layout.may_change(up, placement.view.removed):
        down = placement.names_of_down(sorted(layout.voters))
        return f"a majority of the owners must be up to change the layout; down: {down}"
    return ""


def partitions_without(node: NodeId, placement: Placement) -> list[int]:
    """Return the partitions of `node` that have no other live owner."""
    return [
        partition
        for partition, owners in enumerate(placement.readers)
        if node in owners and all(owner == node or placement.is_down(owner) for owner in owners)
    ]


def _format_partitions(partitions: list[int]) -> str:
    named = ", ".join(map(str, partitions[:5]))
    return f"partitions {named}{f' and {len(partitions) - 5} others' if len(partitions) > 5 else ''}"
