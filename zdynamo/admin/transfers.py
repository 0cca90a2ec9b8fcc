"""The partitions that a node is copying or handing off, with the remaining time."""

from typing import Any, NamedTuple

from zdynamo.protocol.client import NodeDescription

WORK = {  # The gauges of the remaining partitions and of the remaining time, by kind of work.
    "copy": (("partitions.recovering", "partitions.taking_over"), "transfers.remaining_ms"),
    "catch_up": (("linearizable.copying",), "linearizable.remaining_ms"),
    "cleanup": (("partitions.left_over", "partitions.given_up"), "leftovers.remaining_ms"),
}


class Transfer(NamedTuple):
    """One kind of work that is in progress on a node."""

    kind: str  # A key of `WORK`.
    partitions: int  # Remaining.
    remaining_ms: int | None  # None until a partition is complete, and for releases before 0.4.


def transfers_of(node: NodeDescription) -> list[Transfer]:
    return [
        Transfer(kind, partitions, node.counters.get(time))
        for kind, (gauges, time) in WORK.items()
        if (partitions := sum(node.counters.get(gauge, 0) for gauge in gauges))
    ]


def throttle_of(node: NodeDescription) -> int | None:
    """Return the bytes per second that the node currently allows its transfers, or None before release 0.4."""
    return node.counters.get("throttle.bytes_per_s")


def transfers_document(node: NodeDescription) -> dict[str, Any]:
    """Return the JSON fields of a node's transfers and its throttle."""
    return {"transfers": [each._asdict() for each in transfers_of(node)], "throttle_bytes_per_s": throttle_of(node)}
