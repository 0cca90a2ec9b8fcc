"""The faults of a sequential run that lose messages or move keys: network partitions, kills and joins."""

from collections.abc import Collection
from random import Random

from zdynamo.simulation.faults.members import CANCELLED_JOIN, cancel_join
from zdynamo.simulation.faults.schedule import FaultRecord
from zdynamo.simulation.network import between
from zdynamo.simulation.sequential.delays import until_burst_ms
from zdynamo.simulation.sequential.reach import Reach
from zdynamo.simulation.simulator import Simulation

HALVES = "halves"
KILL = "kill"
JOIN = "join"
OUTAGE_FAULTS = (HALVES, KILL, JOIN, CANCELLED_JOIN)

DURATIONS_MS = (200, 1_000, 3_000, 6_000, 8_000)  # Failure detectors notice only the longer ones.
GAPS_MS = (0, 3_000, 3_000)  # Between two outages.
JOIN_RATIO = 0.4  # The share of runs with outages in which a node joins.
NEW_NODE = "new"


class Outages:
    """Injects one partition or kill after another, and at most one join, as far as `allowed` names them."""

    def __init__(self, simulation: Simulation, reach: Reach, random: Random, allowed: Collection[str]) -> None:
        self._simulation = simulation
        self._reach = reach
        self._random = random
        self._kinds = [name for name in (HALVES, HALVES, KILL) if name in allowed]
        self._joins = [name for name in (JOIN, CANCELLED_JOIN) if name in allowed]
        self.has_join = bool(self._joins) and (not self._kinds or random.random() < JOIN_RATIO)
        self.log: list[FaultRecord] = []

    def begin(self, until_ms: int) -> None:
        """Schedule the faults, which all end by `until_ms`."""
        simulation = self._simulation
        random = self._random
        names = sorted(simulation.nodes)
        at_ms = simulation.time_ms
        if self.has_join:
            simulation.at(random.randint(at_ms, (at_ms + until_ms) // 2), self._join, names)
        while self._kinds and (at_ms := at_ms + until_burst_ms(at_ms, random)) < until_ms:
            inject = self._split if random.choice(self._kinds) == HALVES else self._kill
            for_ms = min(random.choice(DURATIONS_MS), until_ms - at_ms)
            simulation.at(at_ms, inject, names, for_ms)
            at_ms += for_ms + random.choice(GAPS_MS)

    def _split(self, names: list[str], for_ms: int) -> None:
        """Cut the links between two groups of nodes. A client that has its own links still reaches both."""
        size = self._random.choice((len(names) // 2, self._random.randint(1, max(1, len(names) - 1))))
        side = set(self._random.sample(names, size))
        rest = {*names, NEW_NODE} - side
        self._record(HALVES, f"{' '.join(sorted(side))} from the others", for_ms)
        for client, beside in self._reach.clients.items():
            if beside:
                (side if beside in side else rest).add(client)
        links = between(side, rest)
        cut = self._simulation.network.cut
        cut.update(links)
        self._simulation.at(self._simulation.time_ms + for_ms, cut.difference_update, links)
        self._reach.disrupt(links, for_ms, is_lossy=True)

    def _kill(self, names: list[str], for_ms: int) -> None:
        name = self._random.choice(names)
        self._simulation.kill(name)
        self._simulation.at(self._simulation.time_ms + for_ms, self._simulation.start, name, *names)
        self._reach.disrupt_node(name, for_ms, is_lossy=True)
        self._record(KILL, name, for_ms)

    def _join(self, seeds: list[str]) -> None:
        self._simulation.start(NEW_NODE, *seeds)
        kind = self._random.choice(self._joins)
        if kind == CANCELLED_JOIN:
            cancel_join(self._simulation, NEW_NODE)
        self._record(kind, NEW_NODE, for_ms=0)

    def _record(self, name: str, what: str, for_ms: int) -> None:
        now_ms = self._simulation.time_ms
        self.log.append(FaultRecord(name, what, now_ms, now_ms + for_ms))
