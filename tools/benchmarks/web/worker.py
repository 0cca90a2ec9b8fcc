"""The process that starts one store and serves its pages. It stops the store at the end of its input.

Each input line names a framework and an action. Each output line has the median latency and the CPU time per page in
milliseconds. With another release's interpreter, this process uses that release's nodes and session stores.
"""

import asyncio
import sys
import time
from collections.abc import Callable
from functools import partial
from statistics import median

from django.conf import settings
from harness.resources import descendant_clocks

from benchmarks.systems.system import SystemFailed
from benchmarks.web.calls import Response, call_asgi, call_wsgi
from benchmarks.web.sites import FRAGMENTS, USER, django_site, fastapi_site, flask_site
from benchmarks.web.stores import POSTGRES, running_store
from zdynamo.errors import ZdynamoError

PAUSE_SECONDS = 0.005  # Lets the slowest replica finish before the next page.
IDLE_SECONDS_PER_PAGE = 0.1  # A longer run also measures the idle servers for longer.

Site = Callable[[str, str], Response]  # Receives an action and a cookie.


class CpuClock:
    """The CPU time of this process and its servers, less what they use while idle."""

    def __init__(self, idle_seconds: float) -> None:
        time.sleep(idle_seconds / 2)  # The servers finish the work of the setup.
        self._clocks = descendant_clocks()
        self._idle_cores = 0.0
        before = self.seconds()
        time.sleep(idle_seconds)
        self._idle_cores = (self.seconds() - before) / idle_seconds

    def seconds(self) -> float:
        return time.process_time() + sum(map(time.clock_gettime, self._clocks)) - self._idle_cores * time.monotonic()


def serve(store: str, port: int, pages: int) -> None:
    sites: dict[str, Site] = {"django": partial(call_wsgi, django_site(store, port))}
    if store != POSTGRES:
        sites["flask"] = partial(call_wsgi, flask_site(store, port))
        sites["fastapi"] = partial(call_asgi, asyncio.new_event_loop(), fastapi_site(store, port))
    users = {name: [site("login", each).cookie for each in _visitors(site, pages)] for name, site in sites.items()}
    bodies = {"cached": sites["django"]("cached", "").body, "fragments": str(len(FRAGMENTS))}
    clock = CpuClock(idle_seconds=pages * IDLE_SECONDS_PER_PAGE)
    print("ready", flush=True)
    for framework, action in map(str.split, sys.stdin):
        site = sites[framework]
        settings.SESSION_SAVE_EVERY_REQUEST = action == "refresh"
        cookies = _visitors(site, pages) if action == "login" else users[framework]
        time.sleep(PAUSE_SECONDS)
        before = clock.seconds()
        latencies = [_time_page(site, action, cookie, expected=bodies.get(action, USER)) for cookie in cookies]
        cpu_seconds = (clock.seconds() - before) / pages
        print(1e3 * median(latencies), 1e3 * cpu_seconds, flush=True)


def _visitors(site: Site, count: int) -> list[str]:
    """Create sessions that have a cart but no user, and return their cookies."""
    return [site("change", "").cookie for _ in range(count)]


def _time_page(site: Site, action: str, cookie: str, expected: str) -> float:
    started = time.perf_counter()
    body = site(action, cookie).body
    seconds = time.perf_counter() - started
    if body != expected:
        raise SystemFailed(f"the page /{action} returned {body[:80]!r} instead of {expected[:80]!r}")
    time.sleep(PAUSE_SECONDS)
    return seconds


def main(store: str, program: str, pages: str) -> None:
    try:
        with running_store(store, program) as port:
            serve(store, port, int(pages))
    except ZdynamoError as error:
        sys.exit(f"{store}: {error}")


if __name__ == "__main__":
    main(*sys.argv[1:])
