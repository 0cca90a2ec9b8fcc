"""The names that 0.1 used for counters, log events and environment variables."""

from collections.abc import Mapping

ADDRESS_VARIABLE = "ZDYNAMO_ADDRESS"  # Commands read it if ZDYNAMO_NODES is unset.
COMPAT_VARIABLE = "ZDYNAMO_COMPAT"  # See `keys_argument`.

# Both tables map the current name to the name in 0.1.
FORMER_COUNTERS = {
    "hints.replayed": "hints.handed_over",
    "lww.conflicts": "lww.discarded",
    "partitions.quarantined": "partitions.set_aside",
    "partitions.recovering": "partitions.unsettled",
    "transfers.pages": "pulls.pages",
    "transfers.records": "pulls.records",
    "transfers.skipped": "pulls.skipped",
}
FORMER_LOG_EVENTS = {
    "hints.replayed": "hints.handed_over",
    "membership.not_saved": "membership.not_kept",
    "partition.quarantined": "partition.set_aside",
    "partitions.recovering": "partitions.unsettled",
    "transfer.refused": "pull.refused",
    "transfer.skipped": "pull.skipped",
}
RETIRED_COUNTERS = {"commits.failed": 0}  # A failed commit stops the node, so a running node has had none.


def with_former_counters(counters: Mapping[str, int]) -> dict[str, int]:
    aliases = {former: counters.get(name, 0) for name, former in FORMER_COUNTERS.items()}
    return {**RETIRED_COUNTERS, **counters, **aliases}


def without_former_counters(counters: Mapping[str, int]) -> dict[str, int]:
    aliases = with_former_counters({})
    return {name: count for name, count in counters.items() if name not in aliases}


def with_former_event(name: str, fields: dict[str, object]) -> dict[str, object]:
    """Add `formerly` to the fields of a log event that was renamed."""
    return {**fields, "formerly": FORMER_LOG_EVENTS[name]} if name in FORMER_LOG_EVENTS else fields
