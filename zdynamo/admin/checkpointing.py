"""Creates the checkpoints of a backup on all nodes. `core/admin/checkpoints.py` is the node's side, and explains why.

`zdynamo backup` and the simulator share this procedure, and each supplies its own `Transport`.
"""

from collections.abc import Mapping, Sequence
from typing import Protocol

from msgspec import Struct

from zdynamo.client.api.validation import UNSENT
from zdynamo.client.engine.outcomes import Outcome, T, answer_of, is_unavailable
from zdynamo.core.admin.checkpoints import PAUSE_MS_MAX
from zdynamo.core.membership.restored import (
    BackedUpCluster,
    backed_up,
    is_outdated,
    lacks_voters,
    live_members,
    missing_members,
    with_checkpoints,
)
from zdynamo.core.recovery_causes import LOSS_REMEDIES
from zdynamo.errors import BackupError, Refused, RequestError
from zdynamo.protocol.admin import CheckpointStep
from zdynamo.protocol.client import (
    Checkpoint,
    CheckpointStepped,
    ClientRequest,
    DescribeCluster,
    DescribeNode,
    NodeDescription,
    Topology,
)
from zdynamo.protocol.cluster import MemberRecord
from zdynamo.protocol.identity import FORWARDING_HINT, describe_other_node, is_status_of
from zdynamo.protocol.levels import NEWEST_LEVEL

PAUSE_LEVEL = 7  # The feature level from which all nodes can pause.
FLUSH_MS = 300  # Time for nodes to flush their memtables, so that creating the checkpoints is fast.
CHECKPOINT_MS = 60_000  # Time for a node to create its checkpoint, which takes several fsyncs.
FIRST_PAUSE_MS = 250  # The limit of a pause doubles after each attempt that exceeds it, up to `PAUSE_MS_MAX`.
ATTEMPTS_MAX = 3  # The backup fails after this many attempts in which a node refused or the cluster changed.
NO_VOTING_MAJORITY = (
    "the backup could miss writes to linearizable buckets, because some partitions have no voting majority: "
    "see zdynamo status, or pass --partial"
)
TOO_SLOW = (
    f"the nodes did not all respond within {PAUSE_MS_MAX} ms, the longest time for which a backup delays writes: "
    "stop a slow node, run the backup closer to the nodes, or pass --partial"
)
REPEAT = "repeat the backup, which reuses the copied files"
WAIT = "wait until those nodes are up and have recovered, remove any that are lost, or pass --partial"
REATTACH = f"{LOSS_REMEDIES}; meanwhile, --partial saves the remaining data"


class Transport(Protocol):
    """The network, the clock and the random source of a backup."""

    async def topology(self) -> Topology:
        """Return the topology that any node reports. Raises: BackupError, RequestError."""

    async def ask_all(
        self, nodes: Sequence[MemberRecord], request: ClientRequest, deadline_ms: int | None
    ) -> list[Outcome]:
        """Send a request to the nodes concurrently, and return the outcome of each."""

    async def ask_given(self, request: ClientRequest) -> Mapping[str, Outcome]:
        """Send a request to each address that the operator has given for the cluster, and return the outcomes."""

    async def sleep(self, for_ms: int) -> None:
        """Wait for this long."""

    def new_id(self) -> str:
        """Return a random ID."""


class CheckpointSet(Struct):
    """The checkpoints of one attempt."""

    cluster: BackedUpCluster
    nodes: list[MemberRecord]
    checkpoints: list[CheckpointStepped]  # In the order of `nodes`.
    is_partial: bool  # They may lack acknowledged writes.
    is_secured: bool  # The cluster has a key.


class Checkpointer:
    """Runs the attempts of one backup. Call `release` after copying the checkpoints, and after a failure."""

    def __init__(self, transport: Transport, *, allow_partial: bool = False) -> None:
        self._transport = transport
        self._allow_partial = allow_partial
        self.id = ""  # Each attempt has a new one, so that a late request cannot end the pause of the next.
        self._held: list[MemberRecord] = []  # The nodes that may refuse other backups because of this attempt.

    async def create(self) -> CheckpointSet:
        """Create consistent checkpoints on all live members that may store data. Raises: BackupError, RequestError."""
        pause_ms = FIRST_PAUSE_MS
        failures: list[str] = []
        while len(failures) < ATTEMPTS_MAX:
            await self.release()
            topology = await self._transport.topology()
            nodes = live_members(topology)
            statuses = await self._check_members(topology, nodes)
            may_be_copy = await self._check_lone_node(topology)
            try:
                created, has_lapsed = await self._attempt(topology, nodes, pause_ms)
                topologies = await self._ask_all(nodes, DescribeCluster(UNSENT, ""), Topology)
            except Refused as error:
                failures.append(str(error))
                continue
            if has_lapsed and pause_ms < PAUSE_MS_MAX:
                pause_ms *= 2
                continue
            if has_lapsed and not self._allow_partial:
                raise BackupError(TOO_SLOW)
            cluster = with_checkpoints(backed_up(self.id, topology), created)
            reports = {node.id: each for node, each in zip(nodes, created, strict=True)}
            is_incomplete = topology.is_forming or bool(missing_members(topology, statuses))
            is_partial = is_incomplete or may_be_copy or has_lapsed or lacks_voters(topology.layout, reports)
            is_current = all(cluster.is_current(each) and not is_outdated(nodes, each) for each in topologies)
            if is_current and (self._allow_partial or not is_partial):
                is_secured = any(each.counters.get("security.digest") for each in statuses)
                return CheckpointSet(cluster, nodes, created, is_partial, is_secured)
            failures.append("a member, the layout or the feature level changed during every attempt")
        raise BackupError(f"cannot checkpoint all nodes at the same time: {failures[-1]}")

    async def release(self) -> None:
        """Drop the checkpoints and end any pause, so that the next backup can begin immediately."""
        if self._held:
            await self._transport.ask_all(self._held, self._request("drop"), None)
        self._held = []

    async def _check_members(self, topology: Topology, nodes: list[MemberRecord]) -> list[NodeDescription]:
        """Return the status of each node. Raise BackupError if their checkpoints could miss acknowledged writes."""
        if topology.is_forming and not self._allow_partial:  # A node on an early snapshot can report this wrongly.
            raise BackupError("the cluster is forming and has no data: wait for its members, or pass --partial")
        if not nodes:
            raise BackupError("every node that stores data is down: start at least one")
        statuses = await self._ask_all(nodes, DescribeNode(UNSENT, ""), NodeDescription)
        for node, status in zip(nodes, statuses, strict=True):
            if not is_status_of(status, cluster=topology.cluster, node=node.id):  # Its files would pass for the node's.
                other = describe_other_node(node.addresses.client)
                raise BackupError(f"node {node.name} is unavailable ({other}): {FORWARDING_HINT}")
        if (missing := missing_members(topology, statuses)) and not self._allow_partial:
            remedy = REATTACH if any(each.counters.get("partitions.emptied") for each in statuses) else WAIT
            raise BackupError(f"the backup could miss keys stored on {', '.join(missing)}: {remedy}")
        if lacks_voters(topology.layout, {each.id: each for each in statuses}) and not self._allow_partial:
            raise BackupError(NO_VOTING_MAJORITY)
        return statuses

    async def _check_lone_node(self, topology: Topology) -> bool:
        """Return True if the cluster may be a copy of its first node from before the first join.

        Such a copy knows no other member, so only the given addresses can reveal it.

        Raises: BackupError instead, unless a partial backup is allowed.
        """
        if len(topology.members) > 1 or topology.removed or topology.layout.first_join:
            return False
        for address, outcome in (await self._transport.ask_given(DescribeCluster(UNSENT, ""))).items():
            if isinstance(outcome, Topology) and outcome.cluster == topology.cluster and len(outcome.members) == 1:
                continue
            if self._allow_partial:
                return True
            raise BackupError(
                f"{topology.members[0].record.name} knows no other member, and {address} does not confirm that, so it "
                "may be a stale copy: reconnect it, or pass only its address as --node if the cluster has one node"
            )
        return False

    async def _attempt(
        self, topology: Topology, nodes: list[MemberRecord], pause_ms: int
    ) -> tuple[list[CheckpointStepped], bool]:
        """Return a checkpoint of each node, and whether any node's pause reached its limit."""
        self.id = self._transport.new_id()
        self._held = nodes
        await self._ask_all(nodes, self._request("hold"), CheckpointStepped)
        await self._transport.sleep(FLUSH_MS)
        if topology.level.active < PAUSE_LEVEL:
            return await self._ask_all(nodes, self._request("make"), CheckpointStepped, CHECKPOINT_MS), False
        await self._ask_all(nodes, self._request("pause", pause_ms), CheckpointStepped, CHECKPOINT_MS)
        created = await self._ask_all(nodes, self._request("resume"), CheckpointStepped, CHECKPOINT_MS)
        return created, not all(each.was_paused for each in created)

    def _request(self, step: CheckpointStep, pause_ms: int = 0) -> Checkpoint:
        return Checkpoint(UNSENT, "", self.id, step, level=NEWEST_LEVEL, pause_ms=pause_ms)

    async def _ask_all(
        self, nodes: list[MemberRecord], request: ClientRequest, expected: type[T], deadline_ms: int | None = None
    ) -> list[T]:
        outcomes = await self._transport.ask_all(nodes, request, deadline_ms)
        return [response_of(node, outcome, expected) for node, outcome in zip(nodes, outcomes, strict=True)]


def response_of(node: MemberRecord, outcome: Outcome, expected: type[T]) -> T:
    """Return a node's response. Raise BackupError if the node is unavailable, or else RequestError."""
    try:
        return answer_of(outcome, expected)
    except RequestError as error:
        if not is_unavailable(outcome):
            raise
        raise BackupError(f"node {node.name} is unavailable ({error}): {REPEAT}; {FORWARDING_HINT}") from None
