"""Reports the seeds of a starting gateway while they do not respond.

The main thread must import this module, because two threads that import the client can find it partly initialized.
"""

import time

from zdynamo.client import Client
from zdynamo.errors import RequestError
from zdynamo.server.log import Log

NOTE_SECONDS = 2.0  # Delay before unresponsive seeds are logged and retried.


def wait_for_seeds(seeds: list[str], log: Log) -> None:
    """Poll the seeds until one responds, logging each failure. Until then, workers only return 503."""
    started = time.monotonic()
    with Client(*seeds) as client:
        while True:
            try:
                client.topology()
                return
            except RequestError as error:
                time.sleep(NOTE_SECONDS)
                for_ms = round((time.monotonic() - started) * 1000)
                log.note("warning", "seeds.unanswered", {"seeds": seeds, "for_ms": for_ms, "reason": str(error)})
