"""Feature levels: which messages and stored formats a cluster may use.

Level 1 is everything that release 0.2 understands. `RELEASES` lists the release that adds each level. A cluster
stays at its level until an operator finalizes an upgrade. Until then, all releases that support that level can run
together. Finalizing may skip a level.
"""

from msgspec import Struct

OLDEST_LEVEL = 1
NEWEST_LEVEL = 6
RELEASES = {1: "0.2", 2: "0.3", 3: "0.4", 4: "0.5", 5: "0.6", 6: "0.7"}  # The first release that supports each level.

# The level that introduced each feature that is not a message.
STRIPPING_LEVEL = 2  # Expired values lose their bodies. Release 0.2 would never converge with such records.
EPOCH_LEVEL = 2  # A replacement node starts a new epoch; see `protocol/cluster.py`.
DIRECT_READS_LEVEL = 2  # Clients compare the votes of two owners; see `client/engine/direct_reads.py`.
NEIGHBOURS_LEVEL = 2  # Large clusters monitor only neighbours. Release 0.2 expects every heartbeat.
BUCKETS_LEVEL = 2  # Layouts carry bucket settings, and buckets may be linearizable or have a data type.
WATCH_LEVEL = 2  # Nodes report changes to watches. Below this level, watches compare state periodically.
PIECES_LEVEL = 2  # Large frames are sent in pieces; see `protocol/pieces.py`.
REVISIONS_LEVEL = 3  # Registers have a revision, which release 0.3 would drop; see `core/records/register.py`.
PRIORITY_LEVEL = 3  # Members announce their priority. Release 0.3 would drop it from the records that it relays.
EVEN_SPREAD_LEVEL = 3  # Layouts limit the replicas of a partition in each zone; see `core/ring/assignment.py`.
TIME_INDEX_LEVEL = 3  # The tombstone index is ordered by time; see `core/replica/tombstones.py`.
REBUILD_LEVEL = 3  # Nodes rebuild their Merkle trees on request.
USAGE_LEVEL = 3  # Nodes report the buckets that they store; see `core/admin/bucket_usage.py`.
SCAN_LEVEL = 3  # A Redis cursor may point into a partition. A gateway of release 0.3 would end the scan there.
SORTED_SETS_LEVEL = 3  # Values may be Redis sorted sets, which a gateway of release 0.3 would read as strings.
LIFETIMES_LEVEL = 3  # Counters record when they were created; see `core/records/lifetimes.py`.
DROP_LEVEL = 3  # Layouts list the buckets that are being dropped; see `core/admin/bucket_drops.py`.
TTL_LEVEL = 3  # A put may keep a TTL, a register's TTL may be replaced, and a counter, set or map may be touched.
BOUNDS_LEVEL = 3  # An increment may have a minimum and a maximum.
BUNDLES_LEVEL = 3  # The ballots of several keys share a message; see `core/linearizable/bundles.py`.
PLACEMENT_LEVEL = 4  # Partitions may be placed on neighbours; see `core/ring/neighbours.py`.
PREPARED_TERMS_LEVEL = 4  # One `Prepare` can cover a whole partition; see `core/linearizable/proposer.py`.
HINT_BATCHES_LEVEL = 4  # The writes of a batch share one message to a fallback.
RECEIPTS_LEVEL = 4  # Records keep all receipts, of which release 0.4 keeps 16; see `core/records/receipts.py`.
CUTOFF_LEVEL = 4  # Every node honours the cutoff of a delete; see `client/api/bulk_delete.py`.
SURVEY_LEVEL = 4  # One request lists many partitions; see `core/listing/survey.py`.
ABSENT_ANCHOR_LEVEL = 4  # A Redis cursor may point at a key without a value, which a gateway of 0.4 cannot find.
TRAFFIC_LEVEL = 4  # Nodes report their busiest keys and clients; see `core/admin/traffic.py`.
GROUPS_LEVEL = 4  # Buckets may be grouped; see `keyspace.py`.
LARGE_PASSES_LEVEL = 4  # A reaping pass may have more than 256 keys.
OWNERS_FIRST_LEVEL = 5  # Nodes honour `owners_only`; see `client/engine/owners_first.py`.
STAGES_LEVEL = 5  # Layouts may defer moves to later stages; see `core/ring/layout.py`.
MACHINES_LEVEL = 5  # Fallbacks and backups count the nodes of a machine once; see `core/ring/machines.py`.
CONDITIONS_LEVEL = 6  # Every node honours the condition of a delete or touch; see `client/api/expire.py`.
LOSSES_LEVEL = 6  # Every owner remembers the losses of its partitions; see `core/transfer/losses.py`.
DIRECT_REGISTERS_LEVEL = 6  # Linearizable buckets have direct reads; see `core/coordinator/direct_reads.py`.

# The level that introduced each peer or gossip message, by class name. Messages that are not listed belong to level 1.
# The levels of client requests are in `protocol/request_types.py`.
MESSAGE_LEVELS: dict[str, int] = {
    **dict.fromkeys(("BucketStatusRequest", "BucketStatusResponse"), BUCKETS_LEVEL),
    **dict.fromkeys(("Prepare", "Accept", "RegisterVote", "FetchRegisters", "RegisterPage"), BUCKETS_LEVEL),
    "NotVoting": BUCKETS_LEVEL,
    **dict.fromkeys(("DropStatusRequest", "DropStatusResponse"), DROP_LEVEL),
    **dict.fromkeys(("Ballots", "BallotVotes"), BUNDLES_LEVEL),
    "StoreHints": HINT_BATCHES_LEVEL,
    **dict.fromkeys(("SurveyReplica", "ReplicaSurveyed"), SURVEY_LEVEL),
}


class FeatureLevel(Struct, array_like=True, frozen=True):
    """The feature level of one node. Both numbers only increase, and `prepared` is never below `active`."""

    active: int = OLDEST_LEVEL  # The node uses the features of this level.
    prepared: int = OLDEST_LEVEL  # The node accepts this level, and rejects peers that do not support it.


NEWEST = FeatureLevel(NEWEST_LEVEL, NEWEST_LEVEL)


def level_of(message: Struct) -> int:
    """Return the lowest feature level at which a peer or gossip message may be sent."""
    return MESSAGE_LEVELS.get(type(message).__name__, OLDEST_LEVEL)


def level_required(feature: str, level: int) -> str:
    """Return the error message for a feature that the cluster's active level does not include."""
    return (
        f"{feature} requires feature level {level}: upgrade every node to zdynamo {RELEASES[level]} or later, "
        "then run zdynamo upgrade finalize"
    )
