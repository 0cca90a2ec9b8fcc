"""Raises the feature level of a cluster in two phases, by gossip.

1. Prepare. The node that receives the operator's request stores the new level as prepared. Heartbeats and handshakes
   carry the level, and every node adopts the highest one. A prepared node cannot be rolled back, and rejects peers
   that do not support the level.
2. Activate. A node activates the level once every member has reported it as prepared, with the same member table.

Equal tables prove that no member admitted an unknown node before it prepared. Therefore no node uses the level while
any of its peers runs an older release. The level only rises and requires unanimity, so no vote is needed.
"""

from zdynamo.core.membership.cluster_state import ClusterState
from zdynamo.protocol.cluster import NodeId
from zdynamo.protocol.gossip import Heartbeat
from zdynamo.protocol.levels import NEWEST_LEVEL, FeatureLevel


class LevelUpgrade:
    """Updates `ClusterState.level`. The caller persists each change before it sends anything."""

    def __init__(self, cluster: ClusterState) -> None:
        self._cluster = cluster
        self._confirmed: dict[NodeId, tuple[int, int]] = {}  # The prepared level and table digest of each member.

    def adopt(self, level: FeatureLevel) -> bool:
        """Merge a level into this node's, ignoring an invalid one. Return True if this node's level rose."""
        current = self._cluster.level
        if level == current or not level.active <= level.prepared <= NEWEST_LEVEL:
            return False
        self._cluster.level = FeatureLevel(max(current.active, level.active), max(current.prepared, level.prepared))
        return self._cluster.level != current

    def on_heartbeat(self, heartbeat: Heartbeat) -> None:
        """Record the level that a member has prepared."""
        if heartbeat.level.prepared > self._cluster.level.active:
            self._confirmed[heartbeat.id] = heartbeat.level.prepared, heartbeat.table_digest

    def forget(self, member: NodeId) -> None:
        self._confirmed.pop(member, None)

    def confirmed_level(self) -> FeatureLevel:
        """Return this node's level, with the prepared level activated if every member has confirmed it."""
        cluster, level = self._cluster, self._cluster.level
        expected = level.prepared, cluster.table.digest
        if level.active < level.prepared and all(self._confirmed.get(each.id) == expected for each in cluster.others):
            return FeatureLevel(level.prepared, level.prepared)
        return level
