"""The faults of a sequential run that delay messages and nodes, but lose nothing.

Clients soon avoid a silent node, so most retries occur as a fault starts. Sessions therefore start their keys in
bursts, and most faults start during a burst.
"""

from collections.abc import Collection, Iterator
from random import Random

from zdynamo.simulation.connections import OneWayLink
from zdynamo.simulation.faults.schedule import FaultRecord
from zdynamo.simulation.sequential.reach import Reach
from zdynamo.simulation.simulator import Simulation

PAUSE = "pause"  # Single pauses, and CPU starvation.
DELAY = "delay"  # Stalls of single connections.
SKEW = "skew"  # Node clocks that differ.
DELAY_FAULTS = (PAUSE, DELAY, SKEW)

BURST_INTERVAL_MS = 300
BURST_MS = 15  # The keys and faults of a burst start within this time.
SHORT_MS = (30, 900)  # The duration of a pause, and of most stalls.
LONG_STALL_MS = (1_000, 12_000)  # Some outlast the deadline of a call, and a round of reaping.
LONG_STALL_RATIO = 0.1
LONG_RETRY_STALL_RATIO = 0.3
STALLS_PER_BURST = (1, 3, 6)
STARVED_MS = 60  # A starved node loses the CPU for this long on average,
SCHEDULED_MS = 250  # and then has it for this long.
STARVATION_RATIO = 0.3  # The share of runs in which all nodes are starved, instead of one being paused at a time.
RETRY_STALL_RATIOS = (0.05, 0.2, 0.5)  # The share of retries whose connection stalls as they are sent.
SKEW_RATIO = 0.3  # The share of runs in which node clocks differ.
SKEW_MS_MAX = 40


def until_burst_ms(now_ms: int, random: Random) -> int:
    """Return the time until a random moment of the next burst."""
    return BURST_INTERVAL_MS - now_ms % BURST_INTERVAL_MS + random.randint(0, BURST_MS)


def clock_error_ms(simulation: Simulation) -> int:
    """Return the largest difference between the clocks of two nodes, including one that has yet to join."""
    errors_ms = (0, *simulation.clock_skew_ms.values())
    return max(errors_ms) - min(errors_ms)


class Delays:
    """Injects and logs the faults named in `allowed`. Each pause and stall ends on its own."""

    def __init__(self, simulation: Simulation, reach: Reach, random: Random, allowed: Collection[str]) -> None:
        self._simulation = simulation
        self._connections = simulation.order_connections()
        self._reach = reach
        self._random = random
        self._allowed = allowed
        self._retry_stall_ratio = random.choice(RETRY_STALL_RATIOS) if DELAY in allowed else 0
        self._until_ms = 0
        self._stalled_until_ms: dict[tuple[str, bool], int] = {}  # By client, or "" between nodes, and `is_retry`.
        self.log: list[FaultRecord] = []

    def skew_clocks(self, names: Collection[str]) -> None:
        """In some runs, give each node a constant clock error."""
        if SKEW in self._allowed and self._random.random() < SKEW_RATIO:
            errors_ms = {name: self._random.randint(-SKEW_MS_MAX, SKEW_MS_MAX) for name in names}
            self._simulation.clock_skew_ms.update(errors_ms)
            what = ", ".join(f"{name} {error_ms:+} ms" for name, error_ms in errors_ms.items())
            self.log.append(FaultRecord(SKEW, what, self._simulation.time_ms))

    def begin(self, links: list[OneWayLink], until_ms: int) -> None:
        """Pause nodes and stall some of `links`. No fault starts after `until_ms`."""
        self._until_ms = until_ms
        names = sorted(self._simulation.nodes)
        if DELAY in self._allowed:
            for _ in range(self._random.choice(STALLS_PER_BURST)):
                self._advance(self._stalls(links))
        if PAUSE not in self._allowed:
            return
        if self._random.random() < STARVATION_RATIO:
            for name in names:
                self._advance(self._starvation(name))
        else:
            self._advance(self._pauses(names))

    def on_retry(self, link: OneWayLink) -> None:
        """Sometimes stall the connection of a retry, so that an earlier attempt completes the call."""
        if self._simulation.time_ms < self._until_ms and self._random.random() < self._retry_stall_ratio:
            self._stall(link, is_retry=True)

    def _advance(self, faults: Iterator[int]) -> None:
        """Run a generator that injects faults, and yields the milliseconds to wait between them."""
        if self._simulation.time_ms < self._until_ms:
            self._simulation.at(self._simulation.time_ms + next(faults), self._advance, faults)

    def _pauses(self, names: list[str]) -> Iterator[int]:
        while True:
            yield until_burst_ms(self._simulation.time_ms, self._random)
            yield self._pause(self._random.choice(names), self._duration_ms(*SHORT_MS))

    def _starvation(self, name: str) -> Iterator[int]:
        while True:
            yield 1 + int(self._random.expovariate(1 / SCHEDULED_MS))
            yield self._pause(name, 1 + int(self._random.expovariate(1 / STARVED_MS)))

    def _stalls(self, links: list[OneWayLink]) -> Iterator[int]:
        while True:
            yield until_burst_ms(self._simulation.time_ms, self._random)
            self._stall(self._random.choice(links))

    def _pause(self, name: str, for_ms: int) -> int:
        """Pause a node, unless it has been killed, and return `for_ms`."""
        simulation = self._simulation
        if name not in simulation.nodes:
            return for_ms
        end_ms = simulation.time_ms + for_ms
        simulation.pause(name)
        self._reach.disrupt_node(name, for_ms)
        simulation.at(end_ms, simulation.resume, name)
        self.log.append(FaultRecord(PAUSE, name, simulation.time_ms, end_ms))
        return for_ms

    def _stall(self, link: OneWayLink, *, is_retry: bool = False) -> None:
        """Stall a link, unless that would leave too few for calls to succeed.

        Each client, and the nodes together, have at most one random stall and one stall of a retry at a time.
        """
        now_ms = self._simulation.time_ms
        client = next((end for end in link if end in self._reach.clients), "")
        if now_ms < self._stalled_until_ms.get((client, is_retry), 0):
            return
        is_long = self._random.random() < (LONG_RETRY_STALL_RATIO if is_retry else LONG_STALL_RATIO)
        for_ms = self._duration_ms(*(LONG_STALL_MS if is_long else SHORT_MS))
        self._stalled_until_ms[client, is_retry] = now_ms + for_ms
        self._connections.stall(link, for_ms=for_ms)
        self._reach.disrupt([link], for_ms)
        self.log.append(FaultRecord(DELAY, " to ".join(link), now_ms, now_ms + for_ms))

    def _duration_ms(self, low_ms: int, high_ms: int) -> int:
        """Choose a log-uniform duration."""
        return int(low_ms * (high_ms / low_ms) ** self._random.random())
