"""Rules that make the attempts of one put act as a single overwrite.

A put without a context replaces the key's values. Its attempts can run on several coordinators in any order, even after
the client has its response, so each attempt must replace the earlier values and preserve the later ones.

Timestamps only decide whether a retry replaces a value or keeps it as a sibling. Whether a request has already been
overwritten is decided by request ids.
"""

from collections.abc import Iterable, Sequence

from zdynamo.core.records.record import CLIENT_BYTES, Sibling
from zdynamo.protocol.client import Put
from zdynamo.protocol.peer import SiblingSummary

ROUNDING_MS = 1  # The start of a call is computed from two clocks that are each truncated to milliseconds.

Version = Sibling | SiblingSummary


def call_start_ms(put: Put, wall_ms: int) -> int:
    """Return the wall-clock time at which the call of a retried put started, or 0 if the client did not report it.

    The client's timestamp is too late if its clock is fast. The estimate from the elapsed time is too late if the
    network delayed the attempt. Taking the earlier of the two tolerates either fault.
    """
    return min(put.started_at_ms, wall_ms - put.elapsed_ms) + ROUNDING_MS if put.started_at_ms else 0


def predecessors(versions: Iterable[Version], request: bytes, started_at_ms: int) -> list[Version]:
    """Return the versions written before the request's call started. Request ids order the calls of one client."""
    client = request[:CLIENT_BYTES]
    return [
        version
        for version in versions
        if (version.request < request if version.request.startswith(client) else version.time >> 16 <= started_at_ms)
    ]


def is_superseded(versions: Sequence[Version], attempt: Sibling) -> bool:
    """Return True if an attempt must not be written again, given the versions of a record that has received it.

    An attempt is superseded once another request has overwritten any attempt of the same request. A first attempt is
    also superseded by its retry, which the client may already have seen succeed.
    """
    request = attempt.request
    is_remembered = request in attempt.gone  # True for retries and deletes.
    if all(version.request != request for version in versions):
        return True
    return any(request in version.gone and (version.request != request or not is_remembered) for version in versions)
