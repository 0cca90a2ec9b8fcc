"""The consumer of a watch. It drives the production `Watcher`, and may stall, be partitioned, or resume from a save."""

from collections import Counter, deque
from collections.abc import Callable, Iterator
from functools import partial
from random import Random
from typing import Any

from msgspec.structs import replace

from zdynamo.client.api.watching import Watcher, scope_of
from zdynamo.client.engine.calls import Submission
from zdynamo.client.engine.polls import Poll
from zdynamo.errors import Unreachable
from zdynamo.simulation.checks.client_invariants import Violation
from zdynamo.simulation.checks.history import Key
from zdynamo.simulation.checks.trace import Line
from zdynamo.simulation.checks.watch_invariants import Delivery, WatchHistory, ordered
from zdynamo.simulation.simulator import Simulation
from zdynamo.simulation.virtual_driver import VirtualDriver

POLL_MS = 100  # Interval between connection checks. A watch always has calls in flight, so a shorter one is costly.
DEADLINES_MS = (150, 400, 1_000)  # Of reads. They are shorter than most faults, so that reads fail.
ROUND_TRIPS = 3  # Between sites, added to the deadline. Otherwise a read might never succeed, even without faults.
SPANS_MS = (100, 500, 2_000)  # Durations of stalls, partitions and absences.
LONG_SPANS_MS = (12_000, 40_000)  # Long enough for a watch to become stale, and for its subscriptions to expire.
LONG_RATIO = 0.015
FAULT_GAP_MS = 3_000  # The longest time between two faults of a consumer.


class Consumer:
    """A process that follows one key or prefix. The periodic resync is off, so that it cannot hide a missed change."""

    def __init__(
        self,
        simulation: Simulation,
        random: Random,
        connect: Callable[[], VirtualDriver],
        history: WatchHistory,
        deadlines_ms: tuple[int, ...] = DEADLINES_MS,
    ) -> None:
        """Start to watch. `connect` returns the client of each new process."""
        self.history = history
        self.violations: list[Violation] = []
        self.counts: Counter[str] = Counter()
        self.read_at_ms = 0  # When the watch last sent a request other than a poll.
        self.is_faulty = False
        self._simulation = simulation
        self._random = random
        self._connect = connect
        self._deadlines_ms = deadlines_ms
        self._lines: list[tuple[bytes, Line]] = []  # Each with its key, which is empty if it concerns all keys.
        self._outcomes: deque[tuple[Submission[Any], Any]] = deque()
        self._is_paused = False
        self._wakes_at_ms = -1
        self._start()

    def disturb(self, until_ms: int) -> None:
        """Inject random faults of the consumer until a given time. The last one may end much later."""
        at_ms = self._simulation.time_ms + self._random.randrange(FAULT_GAP_MS)
        self.is_faulty = False
        if at_ms < until_ms:
            self._simulation.at(at_ms, self._begin_fault, until_ms)

    def saved(self, name: str, back: int = 0) -> WatchHistory:
        """Return the history that a new process continues, if its state was saved `back` events ago."""
        changes = [each for each in self.history.deliveries if each.key]
        return replace(self.history, name=name, deliveries=changes[: max(0, len(changes) - back)])

    def close(self) -> None:
        """Exit without unsubscribing."""
        self._is_paused = True
        self._driver.close()

    def check(self) -> Iterator[Violation]:
        yield from self.violations
        yield from ordered(self.history)
        if self._watcher.known != _known(self.history):
            yield Violation("watch-changes-only", f"`known` of {self.history} differs from its events")

    def trace(self, place: Key | None) -> list[Line]:
        """Return the consumer's faults and its events for a key."""
        if place is None or place[0] != self.history.bucket or not self.history.matches(place[1]):
            return []
        return [line for key, line in self._lines if key in (b"", place[1])]

    def _start(self) -> None:
        history, random = self.history, self._random
        key, prefix = (None, history.key) if history.is_prefix else (history.key, None)
        self._driver = self._connect()
        self._driver.poll_ms = POLL_MS
        farthest_ms = max(self._simulation.network.round_trips_ms.values(), default=0)
        self._watcher = Watcher(
            scope_of(key, prefix, history.bucket, None, None),
            id=random.randbytes(16),
            jitter=random.random,
            known=_known(history),
            deadline_ms=random.choice(self._deadlines_ms) + ROUND_TRIPS * farthest_ms,
            resync_ms=None,
        )
        self._outcomes.clear()
        self._continue()

    def _restart_if_current(self, driver: VirtualDriver) -> None:
        if driver is self._driver and not self._is_paused:
            driver.close()
            self._start()

    def _continue(self) -> None:
        self._is_paused = False
        self._wake_at(self._simulation.time_ms)

    def _wake_at(self, at_ms: int) -> None:
        if not self._simulation.time_ms <= self._wakes_at_ms <= at_ms:
            self._wakes_at_ms = at_ms
            self._simulation.at(at_ms, self._consume, at_ms)

    def _on_outcome(self, driver: VirtualDriver, submission: Submission[Any], outcome: Any) -> None:
        if driver is self._driver:
            self._outcomes.append((submission, outcome))
            self._wake_at(self._simulation.time_ms)

    def _consume(self, now_ms: int) -> None:
        """Advance the watch and take its events, as a client's iterator does."""
        if now_ms != self._wakes_at_ms:
            return
        self._wakes_at_ms = -1
        watcher, driver = self._watcher, self._driver
        while not self._is_paused:
            while self._outcomes:
                watcher.on_outcome(*self._outcomes.popleft(), now_ms)
            for submission in watcher.advance(driver.newest_topology, now_ms):
                if isinstance(submission, Submission):
                    submission.completion = partial(self._on_outcome, driver, submission)
                    self.read_at_ms = self.read_at_ms if isinstance(submission, Poll) else now_ms
                driver.submit(submission)
            try:
                event = watcher.next_event()
            except Unreachable:  # The watch has never reached a node, so the application starts another one.
                self._simulation.at(now_ms + POLL_MS, self._restart_if_current, driver)
                return
            if event is None:
                self._wake_at(max(watcher.due_ms, now_ms + 1))
                return
            found = event.found if event.type == "put" else None
            self.history.deliveries.append(Delivery(now_ms, event.type, event.key or b"", event.version or "", found))
            self.counts[f"{event.type} events"] += 1
            self._note(f"receives {event.type} {found.siblings if found else ''}", event.key or b"")

    def _begin_fault(self, until_ms: int) -> None:
        random = self._random
        for_ms = random.choice(LONG_SPANS_MS if random.random() < LONG_RATIO else SPANS_MS)
        end = random.choice((self._stall, self._partition, self._crash))()
        self.is_faulty = True
        self._note(f"recovers in {for_ms} ms")
        self._simulation.at(self._simulation.time_ms + for_ms, end)
        self._simulation.at(self._simulation.time_ms + for_ms, self.disturb, until_ms)

    def _stall(self) -> Callable[[], None]:
        self._is_paused = True
        self.counts["stalled consumers"] += 1
        self._note("stalls")
        return self._continue

    def _partition(self) -> Callable[[], None]:
        names = sorted(self._simulation.disks)
        unreachable = self._random.sample(names, self._random.choice((1, len(names) - 1, len(names))))
        self._driver.unreachable.update(unreachable)
        self.counts["partitioned consumers"] += 1
        self._note(f"cannot reach {', '.join(unreachable)}")
        return self._driver.unreachable.clear

    def _crash(self) -> Callable[[], None]:
        """Exit, and later resume from a state that may be a few events old."""
        self.violations = list(self.check())
        self.close()
        self.counts["resumed consumers"] += 1
        self._note("crashes")

        def resume() -> None:
            self.history = self.saved(self.history.name, back=self._random.choice((0, 1, 5)))
            self._start()

        return resume

    def _note(self, action: str, key: bytes = b"") -> None:
        self._lines.append((key, (self._simulation.time_ms, f"  {self.history.name} {action}")))


def _known(history: WatchHistory) -> dict[bytes, str]:
    return {key: event.version for key, event in history.view().items()}
