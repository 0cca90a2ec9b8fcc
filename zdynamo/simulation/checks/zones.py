"""The invariant that no write is acknowledged within a zone that has too few owners for its quorum.

A sloppy write is excused unless another zone *responds in time*, which a replica does if nothing impairs it, the
coordinator or their link from the first message of the write until its acknowledgement. If each zone is one machine,
no write may be acknowledged within one, whatever the faults. The observer reads the messages and the disks.
"""

from collections import Counter, defaultdict
from collections.abc import Iterable

from msgspec import Struct
from msgspec.structs import replace

from zdynamo.core.records.dots import BIRTH_BYTES
from zdynamo.core.records.markers import MARKER
from zdynamo.core.records.record import covers, decode_record
from zdynamo.protocol.client import Delete, Done, Modified, Modify, Put, Touch
from zdynamo.protocol.cluster import Dot
from zdynamo.protocol.peer import (
    BatchedRecord,
    Forward,
    Forwarded,
    ReplicaRefused,
    ReplicasAgreed,
    ReplicaStored,
    StoreHint,
    StoreHints,
    StoreReplica,
    StoreReplicas,
)
from zdynamo.simulation.availability.quorums import counts_machines
from zdynamo.simulation.checks.client_invariants import Violation
from zdynamo.simulation.checks.cluster_invariants import place_of
from zdynamo.simulation.faults.schedule import FaultSchedule
from zdynamo.simulation.network import DEFAULT_DELAY_MS
from zdynamo.simulation.node import SimulatedNode

AFTERMATH_MS = 600  # For this long after a fault begins or ends, its delayed messages and resets may still arrive.


class Replication(Struct):
    """The messages with which one node has replicated one request."""

    key: bytes
    began_ms: int
    responsive: set[str]  # The nodes in other zones that were unimpaired at `began_ms`.
    counts_machines: bool  # At `began_ms`, the nodes shared N or more machines.
    dots: set[Dot] = set()
    asked: set[str] = set()  # The recipients in other zones.
    stored: set[str] = set()  # Those that had the write on disk when they responded to its latest message.


class ZoneObserver:
    """Checks each acknowledgement of a put, a delete, or an update of a counter, set or map."""

    def __init__(self, faults: FaultSchedule, coverage: Counter[str]) -> None:
        self.violations: list[Violation] = []
        self._faults = faults
        self._simulation = faults.simulation
        self._coverage = coverage
        self._replications: dict[tuple[str, bytes], Replication] = {}  # By sender and request.
        self._awaited: defaultdict[tuple[str, str], list[Replication]] = defaultdict(list)  # By replica and sender.
        self._refused_ms: dict[tuple[str, str], int] = {}  # The latest refusal, by replica and coordinator.
        self._dots: defaultdict[bytes, set[Dot]] = defaultdict(set)  # Of all attempts, by request.
        self._confirmed_ms: dict[str, int] = {}  # By coordinator, the latest acknowledgement from another machine.
        self._requested_w: dict[bytes, int] = {}  # By request, if it overrides the default.
        self._first_touches: set[tuple[str, bytes]] = set()  # The node and request of each unacknowledged one.
        faults.simulation.on_send = self._on_send

    def _on_send(self, sender: str, target: str, message: object) -> None:
        if isinstance(request := getattr(message, "message", message), Touch) and request.attempt <= 1:
            self._first_touches.add((target, request.request))
        match message:
            case Put() | Delete() | Modify() if message.w:
                self._requested_w[message.request] = message.w
            case StoreReplica() | StoreHint():
                self._on_records(sender, target, [message])
            case StoreReplicas() | StoreHints():
                self._on_records(sender, target, message.group)
            case ReplicaStored() | ReplicasAgreed():
                self._on_stored(sender, target)
                if self._simulation.machine_of(sender) != self._simulation.machine_of(target):
                    self._confirmed_ms[target] = self._simulation.time_ms
            case ReplicaRefused():
                self._refused_ms[sender, target] = self._simulation.time_ms
            case Forward():  # The sender will relay the acknowledgement of another node.
                self._replications.pop((sender, message.message.request), None)
            case Forwarded(_, Done() | Modified() as done) | (Done() | Modified() as done):
                self._on_acknowledged(sender, done)

    def _on_records(self, sender: str, target: str, sent: Iterable[StoreReplica | StoreHint | BatchedRecord]) -> None:
        simulation = self._simulation
        for each in sent:
            siblings = decode_record(each.record).siblings
            for sibling in siblings:
                replication = self._replications.get((sender, sibling.request))
                if replication is None:
                    replication = Replication(
                        each.key, simulation.time_ms, self._responsive(sender), counts_machines(simulation, sender)
                    )
                    self._replications[sender, sibling.request] = replication
                replication.dots.add(sibling.dot)
                if sibling.content_type == MARKER:  # The acknowledgement may be for an earlier attempt's entries.
                    replication.dots.update(
                        other.dot for other in siblings if other.request.startswith(sibling.request)
                    )
                self._dots[sibling.request] |= replication.dots
                if simulation.zone_of(target) != simulation.zone_of(sender):
                    replication.asked.add(target)
                    replication.stored.discard(target)
                    self._awaited[target, sender].append(replication)

    def _on_stored(self, replica: str, coordinator: str) -> None:
        """Read a replica's disk as it responds, because a fault can destroy the disk before the response arrives.

        A replica need not store a write whose bucket it is dropping.
        """
        layout = self._simulation.disks[replica].kept.layout
        dropping = {each.name for each in layout.drops} if layout else set()
        for replication in self._awaited.pop((replica, coordinator), ()):
            if self._has(replica, replication) or place_of(replication.key)[0] in dropping:
                replication.stored.add(replica)
            else:
                self._awaited[replica, coordinator].append(replication)

    def _on_acknowledged(self, name: str, done: Done | Modified) -> None:
        request = done.request
        simulation, zone = self._simulation, self._simulation.zone_of(name)
        node = simulation.nodes.get(name)
        if simulation.limits.sloppy and node and node.node.counters.get("writes.single_zone"):
            self._faults.wrote_alone.add(zone)
        if (name, request) in self._first_touches:  # That attempt marks no record, so only its retry can be traced.
            self._first_touches.remove((name, request))
            return
        replication = self._replications.pop((name, request), None)
        w = self._requested_w.get(request, simulation.limits.w)
        if replication is None or not self._must_span_zones(name, replication.key, w):
            return
        replication = replace(replication, dots=self._dots[request])  # The response may be for any attempt.
        if any(simulation.zone_of(other) != zone and self._has(other, replication) for other in simulation.disks):
            self._coverage["writes acknowledged in two zones"] += 1
            return
        self._coverage["writes acknowledged in one zone"] += 1
        has_changed = isinstance(done, Modified) or done.changed
        if has_changed:
            self._check_machines(name, replication)
        if replication.stored:
            return
        description = f"{name} acknowledged a write at {simulation.time_ms} ms that only zone {zone} had"
        if not simulation.limits.sloppy and has_changed:
            self.violations.append(Violation("two-zones", description, place_of(replication.key)))
            return
        since_ms = replication.began_ms - AFTERMATH_MS
        if any(max(fault.begin_ms, fault.end_ms) >= since_ms for fault in self._faults.log):  # [exemption: late-zone]
            return
        ignored = replication.responsive & self._responsive(name)
        ignored = {each for each in ignored if self._refused_ms.get((each, name), since_ms) <= since_ms}
        if ignored := ignored & (replication.asked or ignored):
            description += f", although {', '.join(sorted(ignored))} could respond in time"
            self.violations.append(Violation("two-zones", description, place_of(replication.key)))

    def _check_machines(self, name: str, replication: Replication) -> None:
        """Report a write that only one machine has, unless another may have acknowledged it and lost it since."""
        simulation = self._simulation
        others = (each for each in simulation.disks if simulation.machine_of(each) != simulation.machine_of(name))
        if self._confirmed_ms.get(name, -1) >= replication.began_ms or any(
            self._has(each, replication) for each in others
        ):
            return
        if replication.counts_machines and counts_machines(simulation, name):
            description = f"{name} acknowledged a write at {simulation.time_ms} ms that only its own machine had"
            self.violations.append(Violation("two-machines", description, place_of(replication.key)))

    def _must_span_zones(self, name: str, key: bytes, w: int) -> bool:
        """Return True if the node's zone has fewer owners of the key than the write quorum."""
        simulation, node = self._simulation, self._simulation.nodes.get(name)
        if node is None or node.node.placement is None:
            return False
        zone_of = {each.id: each.zone for each in node.node.placement.view.layout.members}  # Includes removed owners.
        zone_of |= {member: simulation.zone_of(other) for member, other in node.members.items()}
        zones = [zone_of[owner] for owner in node.node.placement.readers_of(key)]
        return max(1, zones.count(simulation.zone_of(name))) < min(w, len(zones))

    def _has(self, name: str, replication: Replication) -> bool:
        stored = self._simulation.disks[name].store.get(replication.key)
        clock = stored and decode_record(stored[BIRTH_BYTES:]).clock
        return any(clock and covers(clock, dot) for dot in replication.dots)

    def _responsive(self, name: str) -> set[str]:
        """Return the unimpaired nodes in other zones that this node considers alive and able to store a copy."""
        simulation, network, node = self._simulation, self._simulation.network, self._simulation.nodes.get(name)
        is_disturbed = network.loss or network.delay_ms != DEFAULT_DELAY_MS or simulation.frame_filters
        if is_disturbed or node is None or node.view is None or is_impaired(node):
            return set()
        layout, slow = node.view.layout, network.slow.keys() | network.bytes_per_ms.keys()
        ids = {member.id for member in layout.members}
        records = (each.record for each in node.view.members if each.state == "alive")
        alive = {record.name for record in records if record.id in ids and record.status == "member"}
        return {
            other.name
            for other in simulation.nodes.values()
            if other.name in alive
            and simulation.zone_of(other.name) != simulation.zone_of(name)
            and (other.view and other.view.layout.number == layout.number and not is_impaired(other))
            and network.connects(name, other.name)
            and slow.isdisjoint({(name, other.name), (other.name, name)})
        }


def is_impaired(node: SimulatedNode) -> bool:
    """Return True if a node is paused, or its disk is slow or full."""
    disk = node.disk
    return node.paused or bool(disk.sync_ms or disk.slow_ms[1]) or disk.store.disk_space != "enough"
