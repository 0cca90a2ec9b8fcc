"""Runs sites with synchronous workers through lasting outages of their store."""

import re
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Literal

import msgspec
from harness.cluster import wait_until
from harness.hosts import Hosts
from harness.output import format_figure
from harness.releases import ROOT
from msgspec import Struct
from msgspec.structs import replace

from fault_tests.browsing.outage_load import Load
from fault_tests.browsing.outage_verdict import History, Kind, OutageVerdict, judge_outage
from fault_tests.browsing.recipes import NATIVE_GUIDE, Recipe
from fault_tests.browsing.stores import NAMES, RECOVERY_SECONDS, Fault, Nodes, injected
from fault_tests.browsing.web_servers import count_started_workers, web_server
from zdynamo.cli.console import WrongUsage, note

Outage = Literal["two-killed", "two-frozen", "all-killed", "all-unreachable"]
Failure = tuple[Fault, Sequence[str]]  # A fault and its servers.
Verdicts = dict[str, dict[str, OutageVerdict]]  # By site and outage.

OUTAGES: dict[Outage, Failure] = {
    "two-killed": ("kill", NAMES[:2]),
    "two-frozen": ("freeze", NAMES[1:]),
    "all-killed": ("kill", NAMES),
    "all-unreachable": ("unreachable", NAMES),
}
BEFORE_SECONDS = 2.0  # The load starts this long before an outage.
AFTER_SECONDS = 7.0  # It continues for this long after the store's recovery.
ONLY_IGNORE_EXCEPTIONS = 'CACHES["default"]["OPTIONS"]["IGNORE_EXCEPTIONS"] = True\n'
MEDIAN_COLUMNS: dict[Kind, str] = {"plain": "Plain", "cache": "Cache", "session": "Session"}
COLUMNS = ("Site", "Outage", *MEDIAN_COLUMNS.values(), "Slowest plain", "Recovery", "Killed workers", "Logouts")


class OutageExperiment(Struct, kw_only=True):
    """All sites share the store and each outage."""

    sites: Mapping[str, Recipe]
    store: Nodes
    hosts: Hosts
    folder: Path
    seconds: float
    workers: int
    is_timed: bool = True

    def run(self, outages: Mapping[str, Failure]) -> Verdicts:
        """Inject each outage, and judge the pages. Raises: ClusterFailed."""
        verdicts: Verdicts = {site: {} for site in self.sites}
        for outage, failure in outages.items():
            note(f"outage of {self.seconds:g} s: {outage}")
            folders = {site: self.folder / f"{site}-{outage}" for site in self.sites}
            for site, history in self._record(failure, folders):
                (folders[site] / "history.json").write_bytes(msgspec.json.encode(history))
                verdicts[site][outage] = judge_outage(history, is_timed=self.is_timed)
        return verdicts

    def _record(self, failure: Failure, folders: Mapping[str, Path]) -> Iterator[tuple[str, History]]:
        """Yield each site's history. The workers are new, because others would remember the previous outage."""
        with ExitStack() as servers:
            loads = {}
            for site, recipe in self.sites.items():
                server = web_server(recipe, folders[site], self.store.environment, workers=self.workers, is_sync=True)
                loads[site] = Load(site, servers.enter_context(server), has_cache=recipe.framework == "Django")
                loads[site].log_in()
            with ExitStack() as running:
                for load in loads.values():
                    running.enter_context(load.running())
                times = self._inject(failure)
            for site, load in loads.items():
                load.revisit()
                killed = count_started_workers(folders[site]) - self.workers
                yield site, replace(times, samples=load.samples, killed_workers=killed)

    def _inject(self, failure: Failure) -> History:
        """Run one outage, and return its times."""
        time.sleep(BEFORE_SECONDS)
        with injected(*failure, self.store, self.hosts):
            began_s = time.monotonic()
            time.sleep(self.seconds)
            ended_s = time.monotonic()
        wait_until(self.store.is_writable, RECOVERY_SECONDS)
        recovered_s = time.monotonic()
        time.sleep(AFTER_SECONDS)
        wait_until(self.store.is_healthy, RECOVERY_SECONDS)
        return History(samples=(), began_s=began_s, ended_s=ended_s, recovered_s=recovered_s)


def plan_sites(recipes: Sequence[Recipe]) -> dict[str, Recipe]:
    """Return the sites by name. Django runs with the guide's cache options, and with the default deadline.

    Raises: WrongUsage.
    """
    sites: dict[str, Recipe] = {}
    for recipe in recipes:
        if not recipe.is_native:
            raise WrongUsage(f"--outages does not support {recipe.name}: pass --recipes django, flask or fastapi")
        if recipe.framework == "Django":
            sites["django"] = replace(recipe, code=recipe.code + _read_cache_options())
            sites["django-default-deadline"] = replace(recipe, code=recipe.code + ONLY_IGNORE_EXCEPTIONS)
        else:
            sites[recipe.name] = recipe
    return sites


def _read_cache_options() -> str:
    blocks: list[str] = re.findall(
        r"^```python\n(.*?)^```", (ROOT / NATIVE_GUIDE).read_text(), re.DOTALL | re.MULTILINE
    )
    return next(block for block in blocks if "IGNORE_EXCEPTIONS" in block)


def tabulate(verdicts: Verdicts) -> Iterator[list[object]]:
    """Yield the rows under `COLUMNS`, with times in milliseconds."""
    for site, outages in verdicts.items():
        for outage, verdict in outages.items():
            times = [*map(verdict.medians_ms.get, MEDIAN_COLUMNS), verdict.slowest_plain_ms, 1000 * verdict.recovery_s]
            yield [site, outage.replace("-", " "), *map(format_figure, times), verdict.killed_workers, verdict.logouts]
