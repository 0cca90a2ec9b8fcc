"""How many client requests the process thread reads in one turn.

A request needs several turns on each of its replicas. If a turn read a whole backlog, those requests would all time out
together, and the node would seem to be paused. A limit keeps turns short at any speed of the machine. Messages from
peers are not limited, so the requests in progress finish first, and the others wait in `net/intake.py`.
"""

from collections.abc import Sequence

from zdynamo.protocol.client import ChunkRequest, ClientRequest
from zdynamo.protocol.request_types import CHUNK_REQUESTS

TURN_MS = 100  # Longer turns share more of their frames and commits, but delay pings.
REQUESTS_MIN = 64  # Clients progress even if peers or the disk take the whole turn.
REQUESTS_MAX = 4096


def count(requests: Sequence[ClientRequest]) -> int:
    """Return how much of the limit the requests use. A chunk counts once for each of its keys."""
    if CHUNK_REQUESTS.isdisjoint(map(type, requests)):  # Runs no bytecode for each request.
        return len(requests)
    return sum(len(each.keys) if isinstance(each, ChunkRequest) else 1 for each in requests)


def adapt(requests: int, turn_ms: int) -> int:
    """Return the next limit, after a turn with a limit of `requests` has left a backlog. It at most doubles."""
    scaled = requests * TURN_MS // max(turn_ms, TURN_MS // 2)
    return max(REQUESTS_MIN, min(REQUESTS_MAX, scaled))
