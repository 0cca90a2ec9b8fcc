"""The settings that the core uses. The server fills them in from the configuration."""

from typing import Literal

from msgspec import Struct


class NodeLimits(Struct, frozen=True, kw_only=True):
    """Request defaults and resource limits of a node."""

    r: int = 2
    w: int = 2
    sloppy: bool = False
    replica_timeout_ms: int = 100
    full_reads_per_s: int = 20  # Gets that query all owners, with their batches. Further ones query a quorum first.
    key_bytes_max: int = 4096
    value_bytes_max: int = 8 * 2**20
    value_warn_bytes: int = 2**20
    siblings_max: int = 100
    siblings_warn: int = 25
    entries_max: int = 1000
    record_bytes_max: int = 32 * 2**20
    requests_max: int = 2000
    watches_max: int = 10_000
    in_flight_bytes_max: int = 64 * 2**20
    peer_bytes_max: int = 32 * 2**20
    deadline_ms_max: int = 60_000
    clock_skew_ms: int = 500
    buckets: Literal["any", "named"] = "any"  # Which buckets accept puts.
    redis_buckets: tuple[str, ...] = ()  # The buckets that the node's Redis port creates at each start.
    background_bytes_per_s: int = 32 * 2**20
    scrub_interval_ms: int = 0  # If zero, no scrubs are scheduled.
    reap_interval_ms: int = 10_000
    receipt_ms: int = (
        60_000  # How long a register remembers a request, and a tombstone that recognizes retries is kept.
    )
    receipts_max: int = 512  # Per register. A retry of a request whose receipt was evicted has an unknown outcome.
    hint_count_max: int = 1_000_000
    hint_bytes_max: int = 2**30
    repair_interval_ms: int = 1_000  # Zero disables periodic anti-entropy.
    repairs_on_read: bool = True  # Only simulations disable read repair. The configuration has no such setting.
    whole_context_bytes: int = 1_024  # A longer clock is shortened in contexts. Only simulations change this.
    page_bytes: int = 256 * 2**10  # Of a transfer. Only simulations change this and the next limit.
    range_records: int = 16  # Per digest of a transfer. One differing record causes its whole range to be sent.
    # How long a receiving node may be down, or make no progress, before its transfers can be rolled back.
    rollback_ms: int = 60_000  # Only simulations change this.


class MembershipTiming(Struct, frozen=True, kw_only=True):
    """Intervals and thresholds for gossip, failure detection and discovery."""

    heartbeat_ms: int = 200
    ping_ms: int = 500
    suspect_phi: float = 8.0
    probe_timeout_ms: int = 600
    exchange_ms: int = 5000
    listen_ms: int = 2000
    seed_retry_max_ms: int = 5000
    full_mesh_max: int = 16  # In a larger cluster, a node monitors only its neighbours.
    neighbours: int = 4  # Must be even.
