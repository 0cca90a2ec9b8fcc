"""The error messages with which a removed, replaced or duplicate node stops."""

from zdynamo.protocol.cluster import MemberRecord

REPLACED = "this node was replaced"


def removed_reason(me: MemberRecord) -> str:
    """Return the message of a node that an operator has removed."""
    return (
        f"this node was removed from the cluster (zdynamo remove {me.name}): to rejoin as a new member, start it "
        "with an empty data directory"
    )


def duplicate_reason(address: str) -> str:
    """Return the message of a node whose ID is in use at `address`."""
    return f"another node with this ID is running at {address}: this data directory is a copy, or {REPLACED}"


def replaced_reason(replacement: MemberRecord) -> str:
    """Return the message of a node whose member ID now belongs to `replacement`."""
    return (
        f"{REPLACED} by {replacement.name} at {replacement.addresses.client}: to use this machine again, start it "
        "with an empty data directory"
    )
