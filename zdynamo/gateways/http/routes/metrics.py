"""Prometheus metrics, derived from a node's status and topology, and from the counters of Redis processes.

Counter names end in `_total`, times are in seconds and sizes are in bytes. Counters accumulate from node startup and
scraping changes no state, so scrapers do not interfere with each other. `METRICS` maps node counters to metrics.
"""

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Sequence
from itertools import accumulate
from typing import NamedTuple

from prometheus_client import generate_latest
from prometheus_client.core import HistogramMetricFamily
from prometheus_client.core import Metric as Family

from zdynamo.admin.explanations import names_of
from zdynamo.admin.ownership import partitions_owned
from zdynamo.admin.rates import FAILED
from zdynamo.admin.readiness import short_of_quorum
from zdynamo.admin.zones import colocated_partitions
from zdynamo.gateways.shared.health import node_problems
from zdynamo.gateways.shared.redis_metrics import Metrics as RedisMetrics
from zdynamo.gateways.shared.views import NodeView
from zdynamo.protocol.client import NodeDescription, Topology
from zdynamo.protocol.statistics import Digests, Histogram, Statistics


class Metric(NamedTuple):
    """The metric for a node counter. Labels distinguish counters that share a metric."""

    name: str  # Without the `zdynamo_` prefix. Counters end in `_total`.
    about: str
    labels: dict[str, str] = {}
    per: int = 1  # The divisor that converts the counter to the metric's unit.


COORDINATED = "requests_coordinated_total", "Requests that this node coordinated, including forwarded requests."
SLOPPY = "sloppy_quorums_total", "Requests that used a fallback instead of an owner."
REJECTED = "requests_rejected_total", "Requests rejected on arrival, including forwarded requests."
REPAIRS = "read_repairs_total", "Stale replicas detected by reads."
RECEIVED = "received_total", "Peer frames and client requests received."
DROPPED = "dropped_total", "Messages dropped because the destination queue was full."
IGNORED = "ignored_total", "Messages that were malformed, of an unknown type, or not meant for this node."
REFUSED = "records_refused_total", "Records that a replica refused to store."
EXCHANGES = "exchanges_total", "Anti-entropy comparisons of a partition with another owner."
EXCHANGED = "exchanged_records_total", "Differing records found by anti-entropy, by outcome."
REAPING = "reap_passes_total", "Passes that this node led to remove tombstones and expired values."
DELAY = "reap_delay_seconds", "Longest time for which reaping has been behind in a partition, by current cause."
LEFT = "leftover_records_total", "Records in partitions that this node no longer owns, by outcome."
CLOCK = "clock_state", "1 if the clock of this node is in this state. A measuring or skewed node refuses requests."
PROPOSED = "linearizable_requests_total", "Requests to linearizable buckets that this node served as the proposer."
MAJORITY = "partitions_without_majority", "Partitions in which linearizable buckets have no voting majority, by cause."
UNAVAILABLE = "buckets_unavailable", "Buckets that refuse requests. A `blocked` bucket cannot be created as configured."
REMAINING = "transfer_remaining_seconds", "Estimated time until this node has copied or handed off its partitions."
RESOLVED = "intents_resolved_total", "Held keys that this node released in place of the coordinator, by outcome."
LOST = "peer_failures_total", "Failures to send to a peer."

METRICS: dict[str, Metric] = {
    "gets": Metric(*COORDINATED, {"kind": "get"}),
    "puts": Metric(*COORDINATED, {"kind": "put"}),
    "deletes": Metric(*COORDINATED, {"kind": "delete"}),
    "touches": Metric(*COORDINATED, {"kind": "touch"}),
    "modifies": Metric(*COORDINATED, {"kind": "modify"}),
    "listings": Metric(*COORDINATED, {"kind": "list"}),
    "writes.sloppy": Metric(*SLOPPY, {"kind": "write"}),
    "reads.sloppy": Metric(*SLOPPY, {"kind": "read"}),
    "writes.single_zone": Metric(
        "single_zone_writes_total", "Writes acknowledged within one zone, because no other zone responded in time."
    ),
    "requests.overloaded": Metric(*REJECTED, {"why": "overloaded"}),
    "requests.refused": Metric(*REJECTED, {"why": "refused"}),
    "requests.late": Metric(*REJECTED, {"why": "late"}),
    "requests.clock_refused": Metric(*REJECTED, {"why": "clock"}),
    "requests.denied": Metric(*REJECTED, {"why": "denied"}),
    "requests.foreign": Metric(*REJECTED, {"why": "other_cluster"}),
    "requests.forwarded": Metric("requests_forwarded_total", "Requests forwarded to another coordinator."),
    "requests.unanswered": Metric("requests_in_progress", "Requests in progress."),
    "requests.bytes_in_flight": Metric("requests_in_progress_bytes", "Memory used by requests in progress."),
    "conditions.failed": Metric("conditions_failed_total", "Failed conditions of puts in ordinary buckets."),
    "reads.with_siblings": Metric("reads_with_siblings_total", "Reads that found more than one value."),
    "requests.plain_lane": Metric("plain_lane_total", "Gets and puts that reused the checks of a similar request."),
    "reads.direct": Metric("reads_direct_total", "Gets answered with a vote, without contacting a peer."),
    "reads.direct_fallbacks": Metric("reads_direct_fallbacks_total", "Votes that a second owner did not confirm."),
    "reads.old_copies": Metric("reads_old_copies_total", "Responses that reads ignored as stale copies."),
    "repairs.sent": Metric(*REPAIRS, {"outcome": "sent"}),
    "repairs.skipped": Metric(*REPAIRS, {"outcome": "skipped"}),
    "hints.replayed": Metric("hints_replayed_total", "Hints delivered to their target member."),
    "hints.refused": Metric("hints_refused_total", "Hints refused, for example at the target's hint limit."),
    "compare.partitions": Metric(*EXCHANGES, {"outcome": "done"}),
    "compare.failed": Metric(*EXCHANGES, {"outcome": "failed"}),
    "compare.differing": Metric("exchanges_differing_total", "Comparisons that found a difference."),
    "compare.stored_here": Metric(*EXCHANGED, {"outcome": "stored_here"}),
    "compare.stored_there": Metric(*EXCHANGED, {"outcome": "stored_there"}),
    "compare.refused": Metric(*EXCHANGED, {"outcome": "refused"}),
    "compare.known": Metric("partitions_differing", "Partitions known to differ, counted once per differing owner."),
    "compare.known_ms": Metric(
        "partitions_differing_seconds", "Age of the oldest known difference, or 0 if there is none.",
        per=1000,
    ),
    "compare.alike_ms": Metric(
        "converged_age_seconds", "Time since all compared replicas were last in sync. Absent until they first are.",
        per=1000,
    ),
    "backup.owner_copies": Metric(
        "backup_owner_copies", "Owners that must store each write. Below 2, a backup needs every node."
    ),
    "trees.built": Metric("trees_built", "Partitions with a complete Merkle tree."),
    "trees.owned": Metric("trees_owned", "Partitions that require a Merkle tree."),
    "tombstones.waiting": Metric("tombstones_waiting", "Tombstones and values with a TTL in the tombstone index."),
    "tombstones.reaped": Metric("tombstones_reaped_total", "Tombstones and expired values removed."),
    "expired.stripped": Metric("expired_stripped_total", "Expired records whose values were dropped before reaping."),
    "store.reserved_bytes": Metric("store_reserved_bytes", "Free space below which the node stores only deletes."),
    "store.garbage_bytes": Metric("store_garbage_bytes", "Estimated obsolete bytes that are waiting for compaction."),
    "store.compactions": Metric("store_compactions_total", "Key ranges compacted to reclaim disk space."),
    "store.level0_files": Metric("store_level0_files", "Files that await compaction in level 0. Writes stall at 20."),
    "store.write_stalls": Metric(
        "store_write_stalls_total", "Times that RocksDB delayed or stopped writes to let flushes or compactions finish."
    ),
    "store.slow": Metric("store_slow", "1 if three of the last five fsyncs took over 100 ms, or one has run for 1 s."),
    "store.messages_held": Metric("store_messages_held_total", "Messages withheld because an fsync was slow."),
    "store.salvages": Metric("store_recent_salvages", "Salvages of a damaged store in the last 30 days."),
    "store.damaged_kept": Metric("store_damaged_kept", "Damaged stores that may have the last copy of a write."),
    "scrub.age_s": Metric("scrub_age_seconds", "Time since the last complete scrub, or since scrubs were enabled."),
    "scrub.blocked": Metric("scrub_blocked", "1 if the scrub has found damage that the node cannot salvage."),
    "scrub.overdue": Metric("scrub_overdue", "1 if no scrub has completed for twice the scrub interval."),
    "scrub.remaining": Metric("scrub_remaining_partitions", "Partitions that the running scrub has yet to read."),
    "store.compaction_blocked": Metric(
        "store_compaction_blocked", "1 if low free space, a backup or an error prevents a compaction."
    ),
    "reap.passes": Metric(*REAPING, {"outcome": "done"}),
    "reap.blocked": Metric(*REAPING, {"outcome": "blocked"}),
    "reap.delay_s.member_down": Metric(*DELAY, {"cause": "member_down"}),
    "reap.delay_s.blocked": Metric(*DELAY, {"cause": "blocked"}),
    "reap.delay_s.load": Metric(*DELAY, {"cause": "load"}),
    "partitions.recovering": Metric("partitions_recovering", "Partitions that may be missing records on this node."),
    "partitions.recovering_readable": Metric(
        "partitions_recovering_readable", "Partitions that recover from a power cut, and meanwhile serve reads."
    ),
    "buckets.creating": Metric(*UNAVAILABLE, {"why": "creating"}),
    "buckets.dropping": Metric(*UNAVAILABLE, {"why": "dropping"}),
    "buckets.records_dropped": Metric("dropped_records_total", "Records removed because their bucket was dropped."),
    "buckets.records_relocated": Metric(
        "relocated_records_total", "Records moved because they were stored under outdated settings of a grouped bucket."
    ),
    "buckets.blocked": Metric(*UNAVAILABLE, {"why": "blocked"}),
    "partitions.taking_over": Metric(
        "partitions_taking_over", "Newly assigned partitions still being copied while other nodes serve reads."
    ),
    "partitions.emptied": Metric(
        "partitions_emptied", "Partitions that may lack keys because this node and other owners have lost data."
    ),
    "partitions.unshared": Metric("partitions_unshared", "Partitions to push to owners that may have lost keys."),
    "partitions.left_over": Metric(
        "partitions_left_over", "Partitions that this node no longer owns but still has records for."
    ),
    "partitions.given_up": Metric(
        "partitions_given_up", "Partitions that this node must still hand off to a smaller set of owners."
    ),
    "linearizable.reads": Metric(*PROPOSED, {"kind": "read"}),
    "linearizable.writes": Metric(*PROPOSED, {"kind": "write"}),
    "linearizable.proposals": Metric("linearizable_proposals_total", "Proposals, each a batch of writes to one key."),
    "linearizable.bundled": Metric("linearizable_bundled_total", "Ballots that shared a message with other keys."),
    "linearizable.listed": Metric("linearizable_listed_total", "Keys and tombstones in pages that needed no read."),
    "linearizable.hedges": Metric("linearizable_hedges_total", "Bundles of reads that had to ask further voters."),
    "linearizable.claims": Metric("linearizable_claims_total", "Attempts to become the proposer of a partition."),
    "linearizable.outbid": Metric("linearizable_outbid_total", "Terms lost to another proposer, a sign of contention."),
    "linearizable.owners_down": Metric(*MAJORITY, {"why": "down"}),
    "linearizable.owners_incomplete": Metric(*MAJORITY, {"why": "incomplete"}),
    "linearizable.catching_up": Metric(
        "partitions_catching_up", "Partitions that this node is copying from a voting majority before it votes again."
    ),
    "linearizable.copying": Metric(
        "partitions_copying_registers", "Partitions whose linearizable keys this node must copy, including new ones."
    ),
    "transactions.attempts": Metric("transaction_attempts_total", "Attempts of transactions and of locked reads."),
    "transactions.commits": Metric("transaction_commits_total", "Transactions that this node has committed."),
    "transactions.restarts": Metric("transaction_restarts_total", "Attempts that gave way or were too slow."),
    "transactions.resolved_commits": Metric(*RESOLVED, {"outcome": "committed"}),
    "transactions.resolved_aborts": Metric(*RESOLVED, {"outcome": "aborted"}),
    "transactions.swept": Metric("transactions_swept_total", "Commits that the sweep found unfinished."),
    "transactions.waiting": Metric("requests_waiting_for_transactions", "Requests that wait for held keys."),
    "transactions.blocked_keys": Metric("keys_blocked", "Keys held by transactions whose records are unavailable."),
    "watch.subscriptions": Metric("watch_subscriptions", "Watches and lock waiters subscribed to this node."),
    "watch.dirty_bytes": Metric("watch_pending_bytes", "Memory for changed keys that watches have yet to receive."),
    "watch.notifications": Metric("watch_notifications_total", "Changed keys reported to watches."),
    "watch.gaps": Metric(
        "watch_gaps_total", "Responses that made a watch compare all of its keys, except a subscription's first."
    ),
    "watch.refused": Metric("watch_refused_total", "Subscriptions refused at `limits.watches_max`."),
    "membership.awaits_contact": Metric("awaits_contact", "1 if this node serves nothing until its peers respond."),
    "rebalance.lacks_space": Metric("rebalance_lacks_space", "1 if the disk is too full to receive partitions."),
    "rebalance.stalled": Metric("rebalance_stalled", "1 if moving partitions to or from this node makes no progress."),
    "rebalance.leave_waits": Metric("rebalance_leave_waits", "1 if leaving is blocked to preserve N replicas."),
    "rebalance.awaits_members": Metric(
        "rebalance_awaits_members", "1 if this node may lack the latest layout, and a member does not report its own."
    ),
    "partitions.quarantined": Metric("partitions_quarantined_total", "Stale partition copies that were quarantined."),
    "transfers.pages": Metric("transfer_pages_total", "Pages of records received in partition transfers."),
    "transfers.records": Metric("transfer_records_total", "Transferred records that were missing or stale here."),
    "transfers.shared": Metric("transfer_shared_total", "Records pushed to owners that may have lost them."),
    "transfers.remaining_ms": Metric(*REMAINING, {"kind": "copy"}, per=1000),
    "linearizable.remaining_ms": Metric(*REMAINING, {"kind": "catch_up"}, per=1000),
    "leftovers.remaining_ms": Metric(*REMAINING, {"kind": "cleanup"}, per=1000),
    "throttle.bytes_per_s": Metric("throttle_bytes_per_second", "The current limit on recovery and rebalancing."),
    "transfers.skipped": Metric("transfer_skipped_total", "Transferred records that could not be stored."),
    "leftovers.returned": Metric(*LEFT, {"outcome": "sent_to_owner"}),
    "leftovers.dropped": Metric(*LEFT, {"outcome": "dropped"}),
    "lww.conflicts": Metric("lww_conflicts_total", "Last-write-wins conflicts that were detected during a write."),
    "replica.refused": Metric(*REFUSED, {"by": "this_node"}),
    "replica.refused_us": Metric(*REFUSED, {"by": "others"}),
    "clock.measuring": Metric(*CLOCK, {"state": "measuring"}),
    "clock.skewed": Metric(*CLOCK, {"state": "skewed"}),
    "clock.holdover": Metric(*CLOCK, {"state": "holdover"}),
    "clock.disputed": Metric(*CLOCK, {"state": "disputed"}),
    "clock.offset_ms": Metric(
        "clock_offset_seconds", "Absolute difference between the clocks of this node and its median peer.", per=1000
    ),
    "security.digest": Metric("security_digest", "A digest of the keys and revoked tokens, which nodes must share."),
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

REDIS_COMMANDS = "Redis commands, by outcome: `ok`, `error`, `denied`, `unavailable` or `unknown` (possibly written)."
REDIS_TOTALS = {  # The attribute of `RedisMetrics` and the description, by metric name.
    "redis_connections": ("connections", "Open connections to the Redis port."),
    "redis_isolated": ("isolated", "Redis processes that cannot serve keys, and therefore fail `PING`."),
    "redis_gateways_down": ("gateways_down", "Entries of `redis.gateways` that fail `PING`, summed over processes."),
    "redis_gateway_switches_total": ("gateway_switches", "Changes of the gateway that `SENTINEL` names."),
    "redis_conflicts_total": ("conflicts", "Batches of Redis commands that ran again after a concurrent write."),
    "redis_refusals_total": ("refusals", "Commands, also in scripts, that the gateway lacks or restricts."),
    "redis_abandoned_total": ("abandoned", "Connections that clients closed after waiting in vain for a reply."),
    "redis_shed_total": ("shed", "Commands refused on arrival because of an overload or a retry storm."),
}

CONTENT_TYPE = "text/plain; version=0.0.4; charset=utf-8"  # Some scrapers reject the library's default, 1.0.0.
STATES = ("alive", "suspect", "unreachable", "down")
ZEROS = {name: 0 for name, metric in METRICS.items() if metric.name.endswith("_total")}

Samples = Iterable[tuple[dict[str, str], float]]  # (labels, value)


class _Collector(NamedTuple):
    """A substitute for a `prometheus_client` registry, for one scrape. `generate_latest` only calls `collect`."""

    families: Iterable[Family]

    def collect(self) -> Iterable[Family]:
        return self.families


def exposition(topology: Topology, node: NodeDescription) -> bytes:
    """Render a node's metrics in the text format. Both arguments must come from that node."""
    return generate_latest(_Collector(_node_families(topology, node)))


def redis_exposition(processes: Sequence[RedisMetrics]) -> bytes:
    """Render the sums of the Redis processes' counters in the text format, or nothing if there are no processes."""
    return generate_latest(_Collector(_redis_families(processes))) if processes else b""


def _node_families(topology: Topology, node: NodeDescription) -> Iterator[Family]:
    yield from _node(topology, node)
    yield from _counters(node.counters)
    yield from _members(topology)
    yield from _round_trips(topology, node)
    yield from _hints(topology, node)
    yield from _requests(node.statistics)
    yield from _store_and_views(node.statistics)


def _redis_families(processes: Sequence[RedisMetrics]) -> Iterator[Family]:
    commands = Counter[tuple[str, str]]()
    for process in processes:
        commands.update(process.commands())
    samples = [({"command": name, "outcome": outcome}, count) for (name, outcome), count in sorted(commands.items())]
    yield _family("redis_commands_total", REDIS_COMMANDS, samples)
    for name, (attribute, about) in REDIS_TOTALS.items():
        yield _family(name, about, [({}, sum(getattr(process, attribute) for process in processes))])


def _node(topology: Topology, node: NodeDescription) -> Iterator[Family]:
    about = {"node": node.id, "name": node.name, "cluster": node.cluster}
    about |= {"engine": node.engine, "durability": node.durability}
    yield _family("node_info", "Always 1. The labels identify the node.", [(about, 1)])
    yield _family("build_info", "Always 1. The label is the zdynamo version.", [({"version": node.version}, 1)])
    yield _gauge("feature_level", "The feature level that this node uses.", node.level.active)
    yield _gauge("feature_level_supported", "The highest feature level that this node supports.", node.highest_level)
    yield _gauge("uptime_seconds", "Time since the node was started.", node.uptime_ms / 1000)
    yield _gauge("ready", "1 if the node is ready, as `/readyz` reports.", not node_problems(NodeView(topology, node)))
    yield _gauge("notices", "Notices for operators, as `zdynamo status` shows them.", len(node.notices))
    yield _gauge("layout_number", "The layout number. It increases with rebalancing.", topology.layout.number)
    yield _gauge("view", "The view number. It increases with each membership or state change.", topology.view)
    yield _gauge(
        "partitions_owned", "Partitions that this node has a copy of.", partitions_owned(topology.owners)[node.id]
    )
    short = short_of_quorum(topology, max(node.statistics.r, node.statistics.w))
    few = "Partitions with fewer reachable owners than R or W."
    yield _gauge("partitions_short_of_quorum", few, short)
    colocated = "Partitions with several replicas on one machine. 0 if the whole cluster runs on one."
    yield _gauge("partitions_colocated", colocated, colocated_partitions(topology))


def _counters(counters: dict[str, int]) -> Iterator[Family]:
    """Yield the node's counters. Unknown counters from a later version are exported as `zdynamo_other`.

    Counters start at 0, because Prometheus would miss the first increase of a series that appears with that increase.
    """
    samples: dict[tuple[str, str], list[tuple[dict[str, str], float]]] = defaultdict(list)
    for name, count in sorted((ZEROS | counters).items()):
        metric = METRICS.get(name) or Metric("other", "Counters unknown to this version.", {"what": name})
        if count >= 0:  # A negative value means that there is no measurement yet.
            samples[metric.name, metric.about].append((metric.labels, count / metric.per))
    for (name, about), of_metric in samples.items():
        yield _family(name, about, of_metric)


def _members(topology: Topology) -> Iterator[Family]:
    states: list[str] = [member.state for member in topology.members]
    counted = [({"state": state}, states.count(state)) for state in STATES]
    yield _family("members", "Members by state, as this node sees them.", counted)
    named = [({"member": each.record.id, "member_name": each.record.name}, each) for each in topology.members]
    alive = [(labels, member.state == "alive") for labels, member in named]
    yield _family("member_alive", "Whether this node sees the member as alive.", alive)
    phi = [(labels, member.phi) for labels, member in named]
    yield _family("member_phi", "The failure detector's suspicion level (phi) for the member.", phi)


def _round_trips(topology: Topology, node: NodeDescription) -> Iterator[Family]:
    names = names_of(topology)
    peers = [({"peer": each.peer, "peer_name": names.get(each.peer, each.peer)}, each) for each in node.round_trips]
    about = "Round-trip time to the peer, as the minimum of the last three pings."
    yield _family("peer_round_trip_seconds", about, [(labels, each.ms / 1000) for labels, each in peers])
    about = "1 if the round trip to the peer is far above the usual one for its zone."
    yield _family("peer_slow", about, [(labels, each.is_slow) for labels, each in peers])


def _hints(topology: Topology, node: NodeDescription) -> Iterator[Family]:
    names = names_of(topology)
    hints = [({"target": each.target, "target_name": names.get(each.target, each.target)}, each) for each in node.hints]
    counts = [(labels, held.count) for labels, held in hints]
    yield _family("hints", "Hints stored for the target member.", counts)
    yield _family("hints_bytes", "Size of the stored hints.", [(labels, held.bytes) for labels, held in hints])
    ages = [(labels, held.held_ms / 1000) for labels, held in hints]
    yield _family("hints_held_seconds", "How long the target has continuously had undelivered hints.", ages)


def _requests(statistics: Statistics) -> Iterator[Family]:
    outcomes = [
        ({"kind": of.kind, "outcome": outcome}, count)
        for of in statistics.requests
        for outcome, count in sorted((dict.fromkeys(FAILED, 0) | of.outcomes).items())
    ]
    about = "Client requests received by this node, by outcome. The kind `other` has only denied requests."
    yield _family("requests_total", about, outcomes)
    about = "Time from a request's earliest possible arrival to its response, unless refused or overloaded."
    durations = HistogramMetricFamily("zdynamo_request_duration_seconds", about, labels=["kind"])
    for of in statistics.requests:
        durations.add_metric([of.kind], _buckets(of.durations, statistics), of.durations.sum_us / 1e6)
    about = "Duration of an event-loop iteration. New requests wait for the current iteration to finish."
    turns = HistogramMetricFamily("zdynamo_loop_turn_seconds", about)
    turns.add_metric([], _buckets(statistics.turns, statistics), statistics.turns.sum_us / 1e6)
    yield from (durations, turns)
    if statistics.syncs is not None:
        syncs = HistogramMetricFamily("zdynamo_store_sync_seconds", "Duration of an fsync of the write-ahead log.")
        syncs.add_metric([], _buckets(statistics.syncs, statistics), statistics.syncs.sum_us / 1e6)
        yield syncs


def _store_and_views(statistics: Statistics) -> Iterator[Family]:
    store = statistics.store
    yield _gauge("store_keys", "Keys with a value in the partitions that the node owns.", store.keys)
    yield _gauge("store_disk_bytes", "Disk space used by the store.", store.disk_bytes)
    if store.free_bytes >= 0:
        yield _gauge("store_free_bytes", "Free space on the disk of the store.", store.free_bytes)
    digests = [
        ({"of": name, "digest": f"{getattr(statistics.digests, name):016x}"}, 1) for name in Digests.__struct_fields__
    ]
    yield _family("digest_info", "Always 1. The digests must match on all nodes.", digests)
    about = "Members known to have different bucket settings."
    yield _gauge("buckets_differ", about, len(statistics.buckets_differ))
    about = "Members whose member list or layout has differed for longer than gossip needs to converge."
    yield _gauge("views_differ", about, len(statistics.views_differ))


def _buckets(histogram: Histogram, statistics: Statistics) -> list[tuple[str, float]]:
    """Convert a histogram to Prometheus's cumulative (upper bound, count) buckets."""
    bounds = [*(str(bound_us / 1e6) for bound_us in statistics.bounds_us), "+Inf"]
    return list(zip(bounds, map(float, accumulate(histogram.counts)), strict=True))


def _gauge(name: str, about: str, value: float) -> Family:
    return _family(name, about, [({}, value)])


def _family(name: str, about: str, samples: Samples) -> Family:
    """Build a metric family: a counter if `name` ends in `_total`, and otherwise a gauge."""
    kind = "counter" if name.endswith("_total") else "gauge"
    family = Family(f"zdynamo_{name.removesuffix('_total')}", about, kind)
    for labels, value in samples:
        family.add_sample(f"zdynamo_{name}", labels, value)
    return family
