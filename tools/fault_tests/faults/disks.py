"""Disk faults: full, failing and lost disks, and power cuts."""

from typing import Annotated, ClassVar, Literal

from msgspec import Meta, field

from fault_tests.faults.cluster import Facility
from fault_tests.faults.fault import ActiveFault, Fault, FaultSkipped, Targets
from fault_tests.faults.mounts import may_mount
from fault_tests.relay.links import Impairment, both_ways

Amounts = Annotated[list[Annotated[int, Meta(ge=0)]], Meta(min_length=1)]


class FullDisk(Fault):
    """Shrinks a node's disk until little or no space is free."""

    needs: ClassVar[Facility | None] = "mounts"
    may_crash_node: ClassVar[bool] = True

    left_mib: Amounts = field(default_factory=lambda: [0, 40, 72])  # Free space, chosen at random from this list.

    def inject(self, targets: Targets) -> ActiveFault:
        if not may_mount():
            raise FaultSkipped("full-disk requires root or unprivileged user namespaces")
        victim, left_mib = targets.victim(), targets.rng.choice(self.left_mib)
        disks = targets.cluster.disks
        disks.fill(victim, left_mib)
        return ActiveFault(f"disk of {victim} limited to {left_mib} MiB free", lambda: disks.free(victim))


class StuckDisk(Fault):
    """Limits file growth (RLIMIT_FSIZE) to imitate a failing disk. The node is restarted if it exits."""

    may_crash_node: ClassVar[bool] = True

    def inject(self, targets: Targets) -> ActiveFault:
        victim, cluster = targets.victim(), targets.cluster
        cluster.limit_files(victim, limited=True)
        return ActiveFault(f"files of {victim} cannot grow", lambda: cluster.limit_files(victim, limited=False))


class LostDisk(Fault):
    """Kills a node and empties its data directory.

    Only W-1 lost copies are survivable, so the fault is skipped until the previous victim has recovered. A fallback
    does not recover lost hints. In a cluster with fallbacks, a second loss can therefore lose data until the replicas
    have converged.
    """

    nodes_min: ClassVar[int] = 3

    most: Annotated[int, Meta(ge=1)] = 1  # Maximum number of lost disks per run.

    def inject(self, targets: Targets) -> ActiveFault:
        cluster = targets.cluster
        if not cluster.has_recovered():
            raise FaultSkipped("lost-disk: a node is still recovering")
        if cluster.lost_disk:
            raise FaultSkipped("lost-disk: a disk was already lost in this step")
        if cluster.lost_disks >= self.most:
            raise FaultSkipped(f"lost-disk: the plan's limit of {self.most} was reached")
        victim = targets.victim()
        cluster.kill_node(victim)
        cluster.lose_disk(victim)
        return ActiveFault(f"disk of {victim} lost", lambda: cluster.restart_node(victim), down=victim)


class PowerCut(Fault):
    """Cuts the power of a zone or of the whole cluster. The nodes fall silent and lose their unsynced writes.

    A cut of the whole cluster loses acknowledged writes, unless `storage.durability` is "always".
    """

    needs: ClassVar[Facility | None] = "machines"

    of: Literal["zone", "cluster"] = "zone"

    def inject(self, targets: Targets) -> ActiveFault:
        cluster, victims = targets.cluster, targets.zone() if self.of == "zone" else targets.all_nodes()
        cluster.cut_power(victims)
        clients = (cluster.hosts or cluster.network).clients  # Only the hosts list the address of the Redis clients.
        others = [name for name in [*cluster.names, *clients] if name not in victims]
        links = both_ways(victims, others, Impairment(cut="silent"))
        return ActiveFault(f"power cut of {' '.join(victims)}", lambda: cluster.restore_power(victims), links=links)
