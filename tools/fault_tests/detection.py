"""Measure the failure detector's detection time and false positives.

Starts node processes in a temporary directory and runs in one of two modes:

    tools/chaos.py detection --kills 50                    time from kill -9 until all other nodes mark the node down
    tools/chaos.py detection --minutes 10 --busy --pauses  kill no node and count false positives

--busy runs a busy loop on every core. --pauses stops one node (SIGSTOP) for 0.5 s every 5 s, in rotation. --load adds
puts and gets, whose timeouts also feed the detector. All three can be combined with --kills. Exits with 1 if the 99th
percentile of the detection time is 1.5 s or more, or if a live node was marked down or unreachable.
"""

import argparse
import itertools
import json
import multiprocessing
import os
import random
import signal
import statistics
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from datetime import datetime
from pathlib import Path

from harness.cluster import READY_SECONDS, KillableCluster, kill
from harness.progress import ProgressBar
from harness.resources import cores_used, processes_of
from harness.verdict import conclude, run_folder
from msgspec import Struct, field, to_builtins

from zdynamo.client import Client
from zdynamo.console import note, show_table
from zdynamo.devtools.local_cluster import Child
from zdynamo.errors import RequestError
from zdynamo.system.processes import end_with_parent

DETECTED_P99_S = 1.5
DOWN_WITHIN_SECONDS = 15.0
PAUSE_S = 0.5
CALM_S = 1.0  # Mean delay before each kill.
SECOND_S = 1.0
CLIENTS, KEYS, LOAD_DEADLINE_MS = 8, 1_000, 2_000
ACCUSATIONS = ("member.down", "member.unreachable")


class Plan(Struct):
    """The parameters of a run: either a number of kills or a duration without kills."""

    kills: int = 0
    minutes: float = 0.0
    nodes: int = 5
    busy: bool = False
    pauses: bool = False
    load: int = 0  # Requests per second.
    seed: int = 1
    pause_every_s: float = 5.0


class Verdict(Struct):
    """Detection times and false positives."""

    seed: int
    nodes: int
    busy: bool
    pauses: int = 0
    answers: int = 0  # Responses received by clients.
    seconds: float = 0.0
    detected_s: list[float] = field(default_factory=list)
    accusations: list[str] = field(default_factory=list)  # Live nodes marked down or unreachable.
    suspicions: int = 0
    stalls: int = 0  # Pauses of at least one second, as logged by the nodes.
    cores: dict[str, float] = field(default_factory=dict)  # CPU cores used per node, in runs without kills.

    @property
    def p99_s(self) -> float:
        return percentile(self.detected_s, 0.99)

    @property
    def holds(self) -> bool:
        return not self.accusations and (not self.detected_s or self.p99_s < DETECTED_P99_S)


class Deaths:
    """The intervals in which each node was dead, so that marking it down was correct."""

    def __init__(self) -> None:
        self.spans: list[tuple[str, float, float]] = []  # name, from, until (wall clock, seconds)

    def was_dead(self, name: str, at_s: float) -> bool:
        return any(victim == name and begin <= at_s <= end for victim, begin, end in self.spans)


def run(plan: Plan, folder: Path, advance: Callable[[], None] = lambda: None) -> Verdict:
    """Start a cluster, and kill or watch its nodes. Raises: ClusterFailed."""
    chance, deaths = random.Random(plan.seed), Deaths()
    verdict = Verdict(seed=plan.seed, nodes=plan.nodes, busy=plan.busy)
    with ExitStack() as stack:
        cluster = stack.enter_context(KillableCluster(nodes=plan.nodes, folder=folder, memory=False))
        cluster.start_and_open()
        time.sleep(SECOND_S)
        began_s = time.time()
        if plan.busy:
            stack.enter_context(busy_cores())
        if plan.load:
            stack.enter_context(loading(cluster, plan.load, verdict))
        frozen = stack.enter_context(pausing(cluster.children, plan, verdict)) if plan.pauses else threading.Lock()
        if plan.kills:
            for victim in victims(cluster.children, plan.kills, chance):
                with frozen:
                    kill_once(cluster, victim, chance, deaths, verdict)
                advance()
        else:
            before = [(each, each.sample()) for each in processes_of(cluster)]
            for _ in range(round(plan.minutes * 60)):
                time.sleep(SECOND_S)
                advance()
            verdict.cores = {each.name: round(cores_used(sample, each.sample()), 3) for each, sample in before}
        ended_s = time.time()
    for child in cluster.children:
        read_log(child, began_s, ended_s, deaths, verdict)
    verdict.seconds = round(ended_s - began_s, 1)
    return verdict


def kill_once(cluster: KillableCluster, victim: Child, chance: random.Random, deaths: Deaths, verdict: Verdict) -> None:
    time.sleep(CALM_S * chance.uniform(0.5, 1.5))
    died_s = time.time()
    kill(victim)
    verdict.detected_s.append(round(cluster.wait_down(victim, DOWN_WITHIN_SECONDS), 3))
    cluster.restart(victim)
    cluster.wait_ready(READY_SECONDS)
    deaths.spans.append((victim.name, died_s, time.time()))


def victims(nodes: list[Child], kills: int, chance: random.Random) -> Iterator[Child]:
    """Yield `kills` nodes, in shuffled rounds that include each node once."""
    for done in range(kills):
        if done % len(nodes) == 0:
            order = chance.sample(nodes, len(nodes))
        yield order[done % len(nodes)]


@contextmanager
def busy_cores() -> Iterator[None]:
    """Keep every core busy with a loop."""
    loops = [
        multiprocessing.get_context("spawn").Process(target=_spin, daemon=True) for _ in range(os.cpu_count() or 1)
    ]
    for loop in loops:
        loop.start()
    try:
        yield
    finally:
        for loop in loops:
            loop.kill()
            loop.join()


def _spin() -> None:
    end_with_parent()
    while True:
        pass


@contextmanager
def loading(cluster: KillableCluster, per_second: int, verdict: Verdict) -> Iterator[None]:
    """Run puts and gets from several clients against all nodes."""
    ended = threading.Event()

    def load(keys: range) -> None:
        with Client(*cluster.addresses, deadline_ms=LOAD_DEADLINE_MS) as client:
            for number in itertools.cycle(keys):
                if ended.wait(2 * CLIENTS / per_second):
                    break
                with suppress(RequestError):
                    client.put(str(number), number, bucket="tools")
                    client.get(str(number), bucket="tools")
                    verdict.answers += 2

    threads = [threading.Thread(target=load, args=(range(client, KEYS, CLIENTS),)) for client in range(CLIENTS)]
    for thread in threads:
        thread.start()
    try:
        yield
    finally:
        ended.set()
        for thread in threads:
            thread.join()


@contextmanager
def pausing(children: list[Child], plan: Plan, verdict: Verdict) -> Iterator[threading.Lock]:
    """Pause the nodes briefly in rotation. Yield a lock that prevents pauses while held."""
    ended, frozen = threading.Event(), threading.Lock()

    def pause() -> None:
        turn = 0
        while not ended.wait(plan.pause_every_s - PAUSE_S):
            child = children[turn % len(children)]
            turn += 1
            with frozen:
                if child.process is None or child.ended is not None:
                    continue
                child.process.send_signal(signal.SIGSTOP)
                time.sleep(PAUSE_S)
                child.process.send_signal(signal.SIGCONT)
                verdict.pauses += 1

    thread = threading.Thread(target=pause)
    thread.start()
    try:
        yield frozen
    finally:
        ended.set()
        thread.join()


def read_log(child: Child, began_s: float, ended_s: float, deaths: Deaths, verdict: Verdict) -> None:
    """Add the stalls, false suspicions and false positives in a node's log to the verdict."""
    for line in child.log.read_text(errors="replace").splitlines():
        try:
            entry = json.loads(line)
        except ValueError:
            continue
        at_s = seconds_of(entry.get("timestamp", ""))
        if not began_s <= at_s <= ended_s:
            continue
        event = entry.get("event")
        verdict.stalls += event == "node.paused"
        lived = not deaths.was_dead(entry.get("member", ""), at_s) and not deaths.was_dead(child.name, at_s)
        verdict.suspicions += event == "member.suspected" and lived
        if event in ACCUSATIONS and lived:
            verdict.accusations.append(f"{entry['timestamp']} {child.name}: {event} {entry['member']}")


def seconds_of(timestamp: str) -> float:
    """Convert an ISO timestamp to seconds since the epoch. Return 0 if the timestamp is invalid."""
    try:
        return datetime.fromisoformat(timestamp).timestamp()
    except ValueError:
        return 0.0


def percentile(seconds: list[float], part: float) -> float:
    return sorted(seconds)[min(len(seconds) - 1, int(len(seconds) * part))] if seconds else 0.0


def show(verdict: Verdict) -> None:
    rows = [("seconds", f"{verdict.seconds:.0f}"), ("pauses of 0.5 s", str(verdict.pauses))]
    if verdict.answers:
        rows.append(("answers that clients got", str(verdict.answers)))
    if verdict.detected_s:
        spread = (min(verdict.detected_s), statistics.median(verdict.detected_s), max(verdict.detected_s))
        rows.append(("kills", str(len(verdict.detected_s))))
        rows.append(("until all others say down: min / median / max", " / ".join(f"{each:.2f}" for each in spread)))
        rows.append((f"99th percentile (below {DETECTED_P99_S} wanted)", f"{verdict.p99_s:.2f}"))
    rows.append(("live nodes called down or unreachable (0 wanted)", str(len(verdict.accusations))))
    rows.append(("suspicions of live nodes, cleared", str(verdict.suspicions)))
    rows.append(("stalls of a second or more", str(verdict.stalls)))
    rows += [(f"cores kept busy by {name}", f"{cores:.3f}") for name, cores in verdict.cores.items()]
    show_table(["DETECTION", f"{verdict.nodes} NODES"], rows, right=[f"{verdict.nodes} NODES"])
    for accusation in verdict.accusations[:20]:
        note(accusation)
    print("holds" if verdict.holds else "BROKEN")


def arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    what = parser.add_mutually_exclusive_group(required=True)
    what.add_argument("--kills", type=int, default=0, metavar="K", help="kill K nodes, one at a time")
    what.add_argument("--minutes", type=float, default=0.0, metavar="M", help="observe for M minutes without kills")
    parser.add_argument("--nodes", type=int, default=5, metavar="N", help="default %(default)s")
    parser.add_argument("--busy", action="store_true", help="run a busy loop on every core")
    parser.add_argument("--pauses", action="store_true", help="stop each node in turn for 0.5 s every 5 s")
    parser.add_argument("--load", type=int, default=0, metavar="R", help="requests per second; default none")
    parser.add_argument("--seed", type=int, default=None, metavar="N", help="seed for the kill order; default: random")
    parser.add_argument("--keep", type=Path, metavar="FOLDER", help="run in this directory and keep the logs")
    parser.add_argument("--json", action="store_true", help="print the verdict as JSON")
    return parser.parse_args()


def main() -> int:
    given = arguments()
    seed = random.randrange(10**6) if given.seed is None else given.seed
    plan = Plan(given.kills, given.minutes, given.nodes, given.busy, given.pauses, given.load, seed)
    steps = plan.kills or round(plan.minutes * 60)  # kills or seconds

    def attempt() -> Verdict:
        with run_folder("detection", given.keep) as folder, ProgressBar(steps) as progress:
            return run(plan, folder, progress.step)

    return conclude(
        attempt, show, as_json=given.json, told=lambda verdict: to_builtins(verdict) | {"p99_s": verdict.p99_s}
    )
