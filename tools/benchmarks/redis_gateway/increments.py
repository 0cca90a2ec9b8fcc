"""The INCR client of the failover comparison, and the checks on its replies."""

import time
from collections.abc import Iterator, Sequence
from contextlib import closing, suppress
from itertools import cycle
from threading import Event

from msgspec import Struct

from benchmarks.redis_gateway.connection import Connection, ErrorReply
from benchmarks.redis_gateway.deployments import KEY, Deployment

INTERVAL_SECONDS = 0.02  # Between a client's commands, and between its attempts to connect.


class Increment(Struct):
    """An acknowledged INCR. Times are by `time.perf_counter`."""

    value: int
    started: float
    ended: float


class History(Struct):
    """The outcomes of one client's commands."""

    acknowledged: list[Increment] = []
    unknown: int = 0  # Timeouts, broken connections and UNKNOWN errors. After other errors, nothing was written.

    def count_started_after(self, time_s: float) -> int:
        return sum(increment.started > time_s for increment in self.acknowledged)


def increment_until(
    stop: Event, deployment: Deployment, client: str, servers: Sequence[str], timeout_s: float, history: History
) -> None:
    """Send INCR until `stop` is set. After any failure, reconnect by way of the next server. Never resend a command."""
    for server in cycle(servers):
        with suppress(OSError, ErrorReply), closing(deployment.connect(server, client)) as connection:
            connection.socket.settimeout(timeout_s)
            _increment_until_failure(stop, connection, history)
        if stop.wait(INTERVAL_SECONDS):
            return


def _increment_until_failure(stop: Event, connection: Connection, history: History) -> None:
    try:
        while not stop.is_set():
            started = time.perf_counter()
            history.acknowledged.append(Increment(connection.call(f"INCR {KEY}"), started, time.perf_counter()))
            stop.wait(started + INTERVAL_SECONDS - time.perf_counter())
    except (OSError, ErrorReply) as error:
        if isinstance(error, OSError) or str(error).startswith("UNKNOWN"):
            history.unknown += 1


def count_lost(replies: Sequence[int], total: int) -> int:
    """Count the acknowledged increments that a counter with the final value `total` cannot contain.

    Each value up to the total belongs to one increment, so repeated and higher replies were lost. The result is a lower
    bound, because an increment with an unknown outcome can take the value of a lost one.
    """
    return len(replies) - len({reply for reply in replies if reply <= total})


def find_violations(replies: Sequence[int], unknown: int, total: int) -> Iterator[str]:
    """Describe each way in which the replies and the final value contradict a linearizable counter."""
    if repeated := len(replies) - len(set(replies)):
        yield f"{repeated} of {len(replies)} INCR replies repeat another reply"
    if not len(replies) <= total <= len(replies) + unknown:
        yield f"the counter is {total} after {len(replies)} acknowledged increments and {unknown} unknown outcomes"
    elif max(replies, default=0) > total:
        yield f"the counter is {total} after the reply {max(replies)}"
