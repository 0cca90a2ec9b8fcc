"""Faults that change the members of the cluster, including the joins whose rebalance is rolled back."""

from collections.abc import Callable
from functools import partial
from typing import Literal

from zdynamo.protocol.background import PartitionPage
from zdynamo.protocol.client import ChangeMember, ClientAnswer, Refused
from zdynamo.protocol.cluster import NodeId
from zdynamo.protocol.layouts import LayoutStatusResponse
from zdynamo.protocol.peer import PeerMessage
from zdynamo.protocol.refusals import RefusalCause
from zdynamo.simulation.faults.replacement import replaced_node_wakes
from zdynamo.simulation.faults.schedule import ActiveFault, End, FaultKind, FaultSchedule, FaultSkipped
from zdynamo.simulation.simulator import Simulation

MEMBERS_MAX = 10  # After the first join of a run, no node joins a cluster of this size.
JOINING = "joining"
CHANGE_RETRY_MS = 1_000
FEWER_COPIES_RATIO = 0.5  # The share of leaves with `--fewer-copies`, until a node joins.
CANCELLED_JOIN = "cancelled-join"
FAILED_JOIN_MS = (3_000, 6_000)  # A rebalance takes as long to begin and to fail at any pace.
RECEIVING_POLL_MS = 20  # Some transfers are complete by then.


def _join(faults: FaultSchedule) -> ActiveFault:
    names = sorted(faults.simulation.disks)
    faults.claim(JOINING)
    is_full = len(names) >= faults.simulation.partitions * faults.simulation.n  # Another node would own no replica.
    if is_full or (faults.joined and len(names) >= MEMBERS_MAX):
        raise FaultSkipped
    faults.joined += 1
    name = f"j{faults.joined}"
    if faults.simulation.network.round_trips_ms:
        faults.simulation.inherit_site(name, faults.random.choice(names))
    faults.simulation.start(name, *names)
    return ActiveFault(name, 1_000)


def _cancelled_join(faults: FaultSchedule) -> ActiveFault:
    name = _join(faults).what
    faults.leaving.add(name)
    return ActiveFault(name, faults.random.randint(*FAILED_JOIN_MS), cancel_join(faults.simulation, name))


def cancel_join(simulation: Simulation, name: str) -> End:
    """Decommission a new node once it receives partitions. The returned function ends the wait for that."""

    def leave() -> None:
        request = ChangeMember(bytes(16), "", simulation.disks[name].kept.node, "leave")
        simulation.request(name, request, lambda _: None)

    return once_receiving(simulation, name, leave)


def _killed_join(faults: FaultSchedule) -> ActiveFault:
    """Add a node, and kill it once it receives partitions."""
    name = _join(faults).what
    faults.claim(name)
    stop_waiting = once_receiving(faults.simulation, name, partial(faults.kill, name))

    def end() -> None:
        stop_waiting()
        faults.up(name)

    return ActiveFault(name, faults.random.randint(*FAILED_JOIN_MS), end)


def once_receiving(simulation: Simulation, name: str, action: Callable[[], None]) -> End:
    """Call `action` when a rebalance includes a new node, unless the returned function is called first."""
    actions = [action]

    def poll() -> None:
        view = simulation.nodes[name].view if name in simulation.nodes else None
        if actions and view and view.me.id in view.layout.member_ids:
            action()
        elif actions:
            simulation.at(simulation.time_ms + RECEIVING_POLL_MS, poll)

    poll()
    return actions.clear


def _stalled_join(faults: FaultSchedule) -> ActiveFault:
    """Add a node while no transfer advances. Once it reports the stall, decommission another node.

    A stalled transfer is rolled back only if such a change waits for it.
    """
    simulation = faults.simulation
    old = faults.victim()
    member = _id_of(faults, old)
    name = _join(faults).what

    def observe(sender: str, messages: list[PeerMessage]) -> int:
        is_stalled = sender == name and any(type(each) is LayoutStatusResponse and each.is_stalled for each in messages)
        if is_stalled and old not in faults.leaving and _staying_count(faults) > simulation.n:
            faults.coverage["stalled receivers"] += 1
            faults.leaving.add(old)
            _request_change(faults, old, "leave", member)
        return 0

    def end() -> None:
        simulation.withheld -= {PartitionPage}
        simulation.frame_filters.remove(observe)

    simulation.withheld |= {PartitionPage}
    simulation.frame_filters.append(observe)
    return ActiveFault(f"{name}, in place of {old}", faults.random.randint(*FAILED_JOIN_MS), end)


def _leave(faults: FaultSchedule) -> ActiveFault:
    """Decommission a node. It exits once the cluster no longer needs it."""
    simulation = faults.simulation
    if _staying_count(faults) <= simulation.n or simulation.limits.w > simulation.n:
        raise FaultSkipped
    name = faults.victim()
    if name in faults.leaving or not _request_change(faults, name, "leave"):
        raise FaultSkipped
    faults.leaving.add(name)
    return ActiveFault(name, 1_000)


def _remove(faults: FaultSchedule) -> ActiveFault:
    """Kill a node permanently, and remove it once the other nodes mark it down."""
    simulation = faults.simulation
    layout = simulation.newest_layout
    # A layout change needs a majority of the owners. [exemption: capped-quorums]
    keeps_majority = layout and len(layout.voters) > 2 and not faults.gone
    if _staying_count(faults) <= simulation.n or not keeps_majority:
        raise FaultSkipped
    name = faults.victim(losing=True)
    node = _id_of(faults, name)
    faults.kill(name, losing=True)
    faults.gone[name] = node

    def end() -> None:
        simulation.lose_disk(name)
        faults.leaving.discard(name)
        _until_removed(faults, name, node)

    return ActiveFault(name, faults.span(1_000, 4_000), end)


def _replace(faults: FaultSchedule) -> ActiveFault:
    """Kill a node permanently, and replace it with a new machine."""
    simulation = faults.simulation
    name = faults.victim(losing=True)
    if name in faults.leaving:
        raise FaultSkipped
    node = _id_of(faults, name)
    if not any(node in other.members for other in simulation.nodes.values() if other.name != name):
        raise FaultSkipped  # An operator can replace only a member that the cluster lists.
    faults.kill(name, losing=True)

    def end() -> None:
        others = sorted(other for other in simulation.disks if other != name)
        simulation.lose_disk(name)
        faults.down.discard(name)
        faults.losing.discard(name)
        simulation.inherit_site(f"{name}'", name)
        simulation.start(f"{name}'", *others, replaces=node)

    return ActiveFault(f"{name} by {name}'", faults.span(1_000, 4_000), end)


def _reweigh(faults: FaultSchedule) -> ActiveFault:
    """Restart a node with a random weight."""
    name = faults.victim()
    simulation = faults.simulation
    weight = simulation.weights[name] = faults.random.randint(1, 3)
    faults.down.add(name)
    simulation.stop(name)
    return ActiveFault(f"{name}, weight {weight}", faults.span(10, 1_000), partial(faults.up, name))


def _staying_count(faults: FaultSchedule) -> int:
    """Count the nodes that neither leave nor await removal. Layouts omit a new node that is down, and so does this."""
    simulation = faults.simulation
    placements = [node.node.placement for node in simulation.nodes.values() if node.node.placement]
    owners = {placement.name_of(member) for placement in placements for member in placement.layout_members}
    return len(owners.union(simulation.nodes).intersection(simulation.disks).difference(faults.leaving, faults.gone))


def _id_of(faults: FaultSchedule, name: str) -> NodeId:
    view = faults.simulation.nodes[name].view
    if view is None:
        raise FaultSkipped
    return view.me.id


def _request_change(faults: FaultSchedule, name: str, action: Literal["leave", "remove"], node: NodeId = "") -> bool:
    """Send a membership change request to a random running node. Return False if no node is running."""
    simulation = faults.simulation
    running = sorted(simulation.nodes)
    if not running:
        return False
    request = faults.random.getrandbits(128).to_bytes(16, "big")
    # If a join is rolled back, a leave with `--fewer-copies` would leave fewer than N owners.
    force = action == "remove" or (not faults.joined and faults.random.random() < FEWER_COPIES_RATIO)
    change = ChangeMember(request, "", node or _id_of(faults, name), action, force=force)

    def on_answer(answer: ClientAnswer) -> None:
        """Repeat a leave as an operator would, because a node refuses it while it takes a slow member for down."""
        faults.coverage["default leaves"] += not force and not isinstance(answer, Refused)
        if action == "leave" and isinstance(answer, Refused) and answer.cause is RefusalCause.MEMBER_DOWN:
            simulation.at(simulation.time_ms + CHANGE_RETRY_MS, _request_change, faults, name, action, change.member)

    simulation.request(faults.random.choice(running), change, on_answer)
    return True


def _until_removed(faults: FaultSchedule, name: str, node: NodeId) -> None:
    """Request the removal repeatedly, because a node refuses it until it has marked the member down."""
    views = [each.view for each in faults.simulation.nodes.values()]
    if any(view is None or any(member.record.id == node for member in view.members) for view in views) or not views:
        _request_change(faults, name, "remove", node)
        faults.simulation.at(faults.simulation.time_ms + CHANGE_RETRY_MS, _until_removed, faults, name, node)


def erase_disk(faults: FaultSchedule, name: str) -> None:
    """Give a stopped node an empty disk. If it then joins under a new ID, remove the old one, as an operator would.

    That happens only if its seed has never heard of it.
    """
    simulation, node = faults.simulation, faults.simulation.disks[name].kept.node
    is_known = all(any(record.id == node for record in disk.kept.records) for disk in simulation.disks.values())
    simulation.disks[name] = simulation.make_disk(name)

    def remove_former_id() -> None:
        disk = simulation.disks.get(name)
        is_listed = any(member.record.id == node for view in simulation.views for member in view.members)
        if disk and not (disk.kept.cluster and is_listed):
            simulation.at(simulation.time_ms + CHANGE_RETRY_MS, remove_former_id)
        elif disk and disk.kept.node != node:
            _until_removed(faults, name, node)

    if not is_known:
        remove_former_id()


FAILED_JOINS: dict[str, FaultKind] = {
    CANCELLED_JOIN: _cancelled_join,
    "killed-join": _killed_join,
    "stalled-join": _stalled_join,
}
MEMBER_KINDS: dict[str, FaultKind] = {
    "join": _join,
    **FAILED_JOINS,
    "leave": _leave,
    "remove": _remove,
    "replace": _replace,
    "replaced-wakes": replaced_node_wakes,
    "reweigh": _reweigh,
}
