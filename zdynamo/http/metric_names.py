"""The metric that each counter of a node is told as."""

from typing import NamedTuple


class Metric(NamedTuple):
    """A metric that one or several counters are part of, told apart by labels. Its name begins with `zdynamo_`."""

    name: str  # with `_total` if it is a counter
    about: str
    labels: dict[str, str] = {}
    per: int = 1  # so many of what a node counts are one of the metric's unit


COORDINATED = "requests_coordinated_total", "Requests that this node coordinated, whichever node they were sent to."
SLOPPY = "sloppy_quorums_total", "Requests for which a fallback was asked in the place of an owner."
REJECTED = "requests_rejected_total", "Requests, also of other nodes, that were rejected at once."
REPAIRS = "read_repairs_total", "Replicas that were found to lack something by a read."
RECEIVED = "received_total", "Frames of peers and requests of clients received."
DROPPED = "dropped_total", "Messages dropped since the queue to their receiver was full."
IGNORED = "ignored_total", "Messages that were malformed, of an unknown type, or not meant for this node."
REFUSED = "records_refused_total", "Records that a replica refused to store."
EXCHANGES = "exchanges_total", "Comparisons of a partition with another owner."
EXCHANGED = "exchanged_records_total", "Records of which one of the two owners had less, by what became of it."
REAPING = "reap_passes_total", "Passes that this node led to remove tombstones and expired values."
LEFT = "leftover_records_total", "Records of partitions that others own by now, by what became of them."
CLOCK = "clock_state", "1 if the clock of this node is in this state. A measuring or skewed node refuses requests."
LOST = "peer_failures_total", "Times that nothing could be sent to a peer."

METRICS: dict[str, Metric] = {
    "gets": Metric(*COORDINATED, {"kind": "get"}),
    "puts": Metric(*COORDINATED, {"kind": "put"}),
    "deletes": Metric(*COORDINATED, {"kind": "delete"}),
    "touches": Metric(*COORDINATED, {"kind": "touch"}),
    "listings": Metric(*COORDINATED, {"kind": "list"}),
    "writes.sloppy": Metric(*SLOPPY, {"kind": "write"}),
    "reads.sloppy": Metric(*SLOPPY, {"kind": "read"}),
    "requests.overloaded": Metric(*REJECTED, {"why": "overloaded"}),
    "requests.refused": Metric(*REJECTED, {"why": "refused"}),
    "requests.late": Metric(*REJECTED, {"why": "late"}),
    "requests.clock_refused": Metric(*REJECTED, {"why": "clock"}),
    "requests.denied": Metric(*REJECTED, {"why": "denied"}),
    "requests.foreign": Metric(*REJECTED, {"why": "other_cluster"}),
    "requests.forwarded": Metric("requests_forwarded_total", "Requests passed on to a node that can coordinate them."),
    "requests.unanswered": Metric("requests_in_progress", "Requests in progress."),
    "requests.bytes_in_flight": Metric("requests_in_progress_bytes", "Memory that requests in progress take."),
    "conditions.failed": Metric("conditions_failed_total", "Conditional puts whose condition did not hold."),
    "reads.with_siblings": Metric("reads_with_siblings_total", "Reads that found more than one value."),
    "reads.old_copies": Metric("reads_old_copies_total", "Answers that reads left out, being of an old copy."),
    "repairs.sent": Metric(*REPAIRS, {"outcome": "sent"}),
    "repairs.skipped": Metric(*REPAIRS, {"outcome": "skipped"}),
    "hints.replayed": Metric("hints_replayed_total", "Hints that the member they were held for has stored."),
    "hints.refused": Metric("hints_refused_total", "Hints refused since too many were held for the member."),
    "compare.partitions": Metric(*EXCHANGES, {"outcome": "done"}),
    "compare.failed": Metric(*EXCHANGES, {"outcome": "failed"}),
    "compare.differing": Metric("exchanges_differing_total", "Comparisons that found a difference."),
    "compare.stored_here": Metric(*EXCHANGED, {"outcome": "stored_here"}),
    "compare.stored_there": Metric(*EXCHANGED, {"outcome": "stored_there"}),
    "compare.refused": Metric(*EXCHANGED, {"outcome": "refused"}),
    "compare.known": Metric("partitions_differing", "Partitions known to differ, once for each such owner."),
    "compare.known_ms": Metric(
        "partitions_differing_seconds", "For how long the oldest known difference has been known; 0: there is none.",
        per=1000,
    ),
    "compare.alike_ms": Metric(
        "converged_age_seconds", "Time since all copies that this node compares were last alike; none: not so far.",
        per=1000,
    ),
    "trees.built": Metric("trees_built", "Partitions with a finished hash tree."),
    "trees.owned": Metric("trees_owned", "Partitions that are to have a hash tree."),
    "tombstones.waiting": Metric(
        "tombstones_waiting", "Tombstones and values with an expiry, when the index was last looked through."
    ),
    "tombstones.reaped": Metric("tombstones_reaped_total", "Tombstones and expired values removed."),
    "expired.stripped": Metric("expired_stripped_total", "Expired records whose values were dropped before reaping."),
    "store.garbage_bytes": Metric("store_garbage_bytes", "Estimated obsolete bytes that are waiting for compaction."),
    "store.compactions": Metric("store_compactions_total", "Key ranges compacted to reclaim disk space."),
    "store.compaction_blocked": Metric(
        "store_compaction_blocked", "1 if low free space, a backup or an error prevents a compaction."
    ),
    "reap.passes": Metric(*REAPING, {"outcome": "done"}),
    "reap.blocked": Metric(*REAPING, {"outcome": "blocked"}),
    "partitions.recovering": Metric("partitions_recovering", "Partitions of which this node may lack records."),
    "partitions.taking_over": Metric(
        "partitions_taking_over", "Partitions that are new here, and still copied while others answer reads."
    ),
    "partitions.left_over": Metric(
        "partitions_left_over", "Partitions that others own by now, and of which this node still holds something."
    ),
    "partitions.given_up": Metric(
        "partitions_given_up", "Partitions that get fewer owners, and that this node has still to bring to those."
    ),
    "rebalance.lacks_space": Metric("rebalance_lacks_space", "1 if the disk is too full to receive partitions."),
    "rebalance.stalled": Metric("rebalance_stalled", "1 if moving partitions to or from this node makes no progress."),
    "rebalance.leave_waits": Metric("rebalance_leave_waits", "1 if this node's leave waits to keep N replicas."),
    "partitions.quarantined": Metric("partitions_quarantined_total", "Old copies of partitions that were quarantined."),
    "transfers.pages": Metric("transfer_pages_total", "Pages of records that other owners sent for recovering ones."),
    "transfers.records": Metric("transfer_records_total", "Records in those pages of which this node had less."),
    "transfers.skipped": Metric("transfer_skipped_total", "Records in those pages that could not be stored."),
    "leftovers.returned": Metric(*LEFT, {"outcome": "sent_to_owner"}),
    "leftovers.dropped": Metric(*LEFT, {"outcome": "dropped"}),
    "lww.conflicts": Metric("lww_conflicts_total", "Concurrent writes: the last one won, the other was dropped."),
    "replica.refused": Metric(*REFUSED, {"by": "this_node"}),
    "replica.refused_us": Metric(*REFUSED, {"by": "others"}),
    "clock.measuring": Metric(*CLOCK, {"state": "measuring"}),
    "clock.skewed": Metric(*CLOCK, {"state": "skewed"}),
    "clock.holdover": Metric(*CLOCK, {"state": "holdover"}),
    "clock.disputed": Metric(*CLOCK, {"state": "disputed"}),
    "clock.offset_ms": Metric(
        "clock_offset_seconds", "Absolute difference between the clocks of this node and its median peer.", per=1000
    ),
    "peers.unreachable": Metric(*LOST, {"why": "lost"}),
    "peers.full": Metric(*LOST, {"why": "queue_full"}),
    "frames.taken": Metric(*RECEIVED, {"from": "peers"}),
    "requests.taken": Metric(*RECEIVED, {"from": "clients"}),
    "frames.dropped": Metric(*DROPPED, {"to": "peers"}),
    "answers.dropped": Metric(*DROPPED, {"to": "clients"}),
    "intake.dropped": Metric(*DROPPED, {"to": "intake"}),
    "news.dropped": Metric(*DROPPED, {"to": "router_thread"}),
    "mail.dropped": Metric(*DROPPED, {"to": "process_thread"}),
    "frames.malformed": Metric(*IGNORED, {"what": "frame", "why": "malformed"}),
    "frames.foreign": Metric(*IGNORED, {"what": "frame", "why": "foreign"}),
    "frames.unexpected": Metric(*IGNORED, {"what": "frame", "why": "unexpected"}),
    "requests.malformed": Metric(*IGNORED, {"what": "request", "why": "malformed"}),
    "messages.unknown": Metric(*IGNORED, {"what": "message", "why": "unknown"}),
    "requests.unknown": Metric(*IGNORED, {"what": "request", "why": "unknown"}),
    "gossip.unknown": Metric(*IGNORED, {"what": "gossip", "why": "unknown"}),
    "gossip.malformed": Metric(*IGNORED, {"what": "gossip", "why": "malformed"}),
}  # fmt: skip
