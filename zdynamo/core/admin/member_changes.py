"""Validates operator requests to admit, decommission or remove a member, or to convert the placement.

An accepted request only marks the member table or the layout, and `membership/rebalancer.py` then moves the partitions.
Requests are therefore idempotent, and the change continues if the client disconnects.
"""

from collections.abc import Collection, Sequence
from functools import partial

from zdynamo.common.plurals import counted, inflect
from zdynamo.core.component import Component, Handlers
from zdynamo.core.events import Effect, LogEvent, Reply, ToRouter
from zdynamo.core.ring.layout import owners_min
from zdynamo.core.ring.placement import UNAVAILABLE
from zdynamo.protocol.client import ChangeMember, ConversionStarted, ConvertPlacement, MemberChanged, Refused, Topology
from zdynamo.protocol.cluster import MemberStatus, MemberView, NodeId, Owners
from zdynamo.protocol.internal import AmendLayout, View
from zdynamo.protocol.layouts import MemberStatusChange
from zdynamo.protocol.refusals import RefusalCause

STATUS: dict[str, MemberStatus] = {"join": "member", "leave": "leaving", "remove": "removed"}


class MemberChanges(Component):
    """Serves `zdynamo join`, `zdynamo leave`, `zdynamo remove` and `zdynamo placement convert`."""

    def handlers(self) -> Handlers:
        return {ChangeMember: self.on_change, ConvertPlacement: self.on_convert}

    def on_change(self, client: bytes, request: ChangeMember) -> list[Effect]:
        """Pass a join, leave or remove request to the membership (router) thread, or refuse it."""
        if refusal := refusal_of([request], self._placement.view):
            return [Reply(client, refusal)]
        change = MemberStatusChange(request.member, STATUS[request.wish], request.wish == "leave" and not request.force)
        to_router = ToRouter(self._placement.view.cluster, self._placement.me, change)
        effects: list[Effect] = [to_router, Reply(client, MemberChanged(request.request))]
        if request.wish == "remove" and request.accept_data_loss:
            fields: dict[str, object] = {"action": "forced_removal", "member": self._placement.name_of(request.member)}
            effects.append(LogEvent("destructive.started", fields, token=request.token))
        return effects

    def on_convert(self, client: bytes, request: ConvertPlacement) -> list[Effect]:
        """Request the amendment that begins the conversion, unless it has begun."""
        placement = self._placement
        layout = placement.view.layout
        started = Reply(client, ConversionStarted(request.request))
        if layout.placement != "scattered":
            return [started]
        if placement.forming:  # A second layout would make the cluster accept data without its other members.
            return [Reply(client, Refused(request.request, placement.forming, retry=True))]
        amendment = AmendLayout(layout.number, layout.buckets, layout.voter_ids, layout.drops, converts=True)
        return [ToRouter(placement.view.cluster, placement.me, amendment), started]


def refusal_of(requests: Sequence[ChangeMember], cluster: View | Topology) -> Refused | None:
    """Return the refusal of requests that differ only in their member, if they cannot be accepted together.

    A node receives one request at a time. The command line checks all of its requests before it sends the first.
    """
    request, members = requests[0], {member.record.id: member for member in cluster.members}
    refuse = partial(Refused, request.request)
    nodes = dict.fromkeys(each.member for each in requests).keys()
    if unknown := nodes - members.keys():
        return refuse(f"member {min(unknown)} does not exist: see zdynamo members")
    changed = [members[node] for node in nodes]
    down = next((member.record.name for member in changed if member.state in UNAVAILABLE), None)
    if request.wish == "join":
        return refuse(f"{down} is down: start it", cause=RefusalCause.MEMBER_DOWN) if down else None
    others = [id for id, each in members.items() if each.record.status == "member" and id not in nodes]
    if not others:
        return refuse(f"no member other than {_names(changed)} owns data: add another node first")
    if request.wish == "remove":
        reason = _removal_refusal_reason(changed, cluster, accept_data_loss=request.accept_data_loss)
        return refuse(reason) if reason else None
    if down:
        reason = f"{down} is down: start it so that it can hand off its data, or remove it (zdynamo remove {down})"
        return refuse(reason, cause=RefusalCause.MEMBER_DOWN)
    layout, replicas = cluster.layout, cluster.constants.n
    if len(others) < (minimum := owners_min(layout)):
        return refuse(
            f"linearizable buckets need {minimum} owners, and only {len(others)} would remain: add a node first"
        )
    if len(others) < replicas and not request.force:
        return refuse(f"only {len(others)} of {replicas} replicas would remain: add a node or pass --fewer-copies")
    return None


def _removal_refusal_reason(removed: list[MemberView], cluster: View | Topology, *, accept_data_loss: bool) -> str:
    layout, up = cluster.layout, {each.record.id for each in cluster.members if each.state not in UNAVAILABLE}
    for member in removed:
        name = member.record.name
        if member.record.id in up:
            return f"{name} is up: decommission it instead, so that it hands off its data (zdynamo leave {name})"
        if member.state != "down":
            return f"other members still reach {name}: repair the network, or stop {name} first"
    if accept_data_loss:
        return "" if layout.voters & up else "no owner is up: start one, or restore a backup"
    if lost := _partitions_without({member.record.id for member in removed}, up, layout.owners):
        names = _names(removed)
        return f"no other live node owns {_format_partitions(lost)}: start {names}, or another of their owners"
    if not layout.may_change(up, cluster.removed):
        missing = layout.voters - up
        down = _names([each for each in cluster.members if each.record.id in missing])
        return f"a majority of the owners must be up to change the layout; down: {down}"
    return ""


def _partitions_without(nodes: set[NodeId], up: set[NodeId], table: Owners) -> list[int]:
    """Return the partitions of `nodes` that have no live owner."""
    return [partition for partition, owners in enumerate(table) if up.isdisjoint(owners) and nodes.intersection(owners)]


def _names(members: Collection[MemberView]) -> str:
    return ", ".join(member.record.name for member in members)


def _format_partitions(partitions: list[int]) -> str:
    named = ", ".join(map(str, partitions[:5]))
    others = f" and {counted(len(partitions) - 5, 'other')}" if len(partitions) > 5 else ""
    return f"{inflect(len(partitions), 'partition')} {named}{others}"
