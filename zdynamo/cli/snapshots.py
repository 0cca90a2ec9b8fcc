"""The snapshot on which a command bases a decision."""

from typing import TYPE_CHECKING

from zdynamo.admin.snapshot import DOWN, ClusterSnapshot, take_snapshot
from zdynamo.console import note

if TYPE_CHECKING:
    from zdynamo.client import Client


def inspect_cluster(client: "Client", timeout_ms: int) -> ClusterSnapshot:
    """Take a snapshot, and print why live members are missing from it. The command treats them as unavailable."""
    snapshot = take_snapshot(client, timeout_ms)
    for member in snapshot.members:
        if snapshot.errors.get(member.record.id, DOWN) != DOWN:
            note(f"{member.record.name}: {snapshot.errors[member.record.id]}")
    return snapshot
