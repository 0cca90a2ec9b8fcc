"""The causes of the refusals that nodes, clients and gateways act on.

A refusal carries only a human-readable reason, whose beginning identifies the cause. Only this module knows those
texts: a sender builds the reason with `RefusalCause.reason`, and a receiver branches on `Refused.cause`.
"""

import re
from enum import Enum


class RefusalCause(Enum):
    """Each value begins the reason, with `{}` for a detail. Other releases match these texts, so they never change."""

    LATE = "the request may have waited too long while this node was paused or overloaded: send it again"
    NOT_JOINED = "this node has not joined a cluster yet: its seeds do not answer, or it is still looking for one"
    OWN_QUERY = "this node has sent the request itself"  # A node queries its seeds with its process ID as request ID.
    OTHER_CLUSTER = "this node is of cluster {}"
    FENCED = "the node was removed from the cluster or replaced"  # Refuses a peer's handshake.
    DISK_FULL = "the disk is {} (storage.disk_free_min)"
    INVALID_DEADLINE = "the deadline is {} ms"
    NOT_LINEARIZABLE = "bucket {} is not linearizable"
    NOT_GROUPED = "bucket {} is not grouped: use a bucket created with zdynamo bucket create NAME --grouped"
    NOT_EMPTY = "bucket {} already has records on {}, and a {} bucket must start empty"
    MEMBER_DOWN = "{} is down: start it"

    def __init__(self, text: str) -> None:
        self._pattern = "(.*?)".join(map(re.escape, text.split("{}")))

    def reason(self, *details: object) -> str:
        """Return the beginning of a reason with this cause. The caller may append a remedy."""
        return self.value.format(*details)

    def match(self, reason: str) -> re.Match[str] | None:
        """Return a match whose groups are the details, if the reason has this cause."""
        return re.match(self._pattern, reason)


# The beginnings of the reasons that blame an argument of the request, and not the state of the cluster or the key.
INVALID_ARGUMENTS = (
    r"(\w+|the deadline) is -?\d+( ms)?: use ",
    r"(the bucket's name|[a-z ]+) has \d+ (bytes|characters): ",
    r"the (context|condition|operation \w+ accepts|prefix names no group|value is not|duration of a traffic sample)\b",
    r"the bucket (has no expiry|default cannot be)",
    r"a (linearizable bucket (always )?uses|counter accepts only|member has the type)",
    r"an update must write",
    r"both ttl_ms and expires_ms",
    r"start, end, reverse and with_values",
    r"conflict is ",
    r"merge:\S+ is not a built-in function",
)


def is_invalid_argument(reason: str) -> bool:
    """Return True if a permanent refusal blames an argument of the request."""
    return any(re.match(beginning, reason) for beginning in INVALID_ARGUMENTS)


def cause_of(reason: str) -> RefusalCause | None:
    """Return the cause of a refusal, or None if no program acts on it."""
    return next((cause for cause in RefusalCause if cause.match(reason)), None)
