"""Process and clock faults."""

from contextlib import ExitStack
from random import Random
from threading import Event
from typing import Annotated, ClassVar

from harness.background import background_thread
from msgspec import Meta

from fault_tests.faults.cluster import Facility
from fault_tests.faults.fault import ActiveFault, Fault, Positive, Share, Targets


class Kill(Fault):
    """Kills a node with SIGKILL and restarts it when the fault ends."""

    def inject(self, targets: Targets) -> ActiveFault:
        victim, cluster = targets.victim(), targets.cluster
        cluster.kill_node(victim)
        return ActiveFault(f"kill -9 {victim}", lambda: cluster.restart_node(victim), down=victim)


class Restart(Fault):
    """Stops a node with SIGTERM and restarts it when the fault ends."""

    def inject(self, targets: Targets) -> ActiveFault:
        victim, cluster = targets.victim(), targets.cluster
        cluster.terminate(victim)
        return ActiveFault(f"restart of {victim}", lambda: cluster.restart_node(victim))


class Pause(Fault):
    """Pauses a node with SIGSTOP and resumes it when the fault ends."""

    def inject(self, targets: Targets) -> ActiveFault:
        victim, cluster = targets.victim(), targets.cluster
        cluster.pause(victim)
        return ActiveFault(f"pause of {victim}", lambda: cluster.resume(victim), down=victim)


class RepeatedPause(Fault):
    """Pauses a node repeatedly, each time too briefly for the node to be marked down."""

    stopped_s: Positive = 0.5
    every_s: Positive = 1.5

    def inject(self, targets: Targets) -> ActiveFault:
        victim = targets.victim()
        return ActiveFault(
            f"repeated pauses of {victim}", targets.cluster.pause_repeatedly(victim, self.stopped_s, self.every_s)
        )


class Stutter(Fault):
    """Pauses one random node after another, each for a random time."""

    stopped_s: tuple[Positive, Positive] = (0.03, 0.9)
    between_s: tuple[Positive, Positive] = (0.1, 0.5)

    def inject(self, targets: Targets) -> ActiveFault:
        names = targets.all_nodes()
        low_s, high_s = self.stopped_s

        def stutter(stop: Event, rng: Random) -> None:
            while not stop.wait(rng.uniform(*self.between_s)):
                stopped_s = low_s * (high_s / low_s) ** rng.random()  # Each magnitude is equally likely.
                targets.cluster.pause_for(rng.choice(names), stopped_s, stop)

        stack = ExitStack()
        stack.enter_context(background_thread(stutter, Random(targets.rng.random())))
        return ActiveFault("pauses of one node at a time", stack.close)


class Starvation(Fault):
    """Takes the CPU from all nodes independently with SIGSTOP, as an overcommitted host would. Times are means."""

    stopped_s: Positive = 0.06
    running_s: Positive = 0.3

    def inject(self, targets: Targets) -> ActiveFault:
        return ActiveFault("CPU starvation of all nodes", self._starve(targets, targets.all_nodes()).close)

    def _starve(self, targets: Targets, names: list[str]) -> ExitStack:
        def starve(stop: Event, name: str, rng: Random) -> None:
            while not stop.wait(rng.expovariate(1 / self.running_s)):
                targets.cluster.pause_for(name, rng.expovariate(1 / self.stopped_s), stop)

        stack = ExitStack()
        for name in names:
            stack.enter_context(background_thread(starve, name, Random(targets.rng.random())))
        return stack


class RetryStorm(Starvation):
    """Starves all unaffected nodes while the workers of the groups use new clients and no rate limit."""

    stopped_s: Positive = 0.25
    running_s: Positive = 1.0

    def inject(self, targets: Targets) -> ActiveFault:
        names = targets.remaining()
        stack = self._starve(targets, names)
        targets.cluster.storm.set()
        stack.callback(targets.cluster.storm.clear)
        return ActiveFault(f"retry storm on {' '.join(names)}", stack.close)


ClockOffset = Annotated[float, Meta(gt=0, le=1e11)]  # Milliseconds, up to about three years.


class ClockShift(Fault):
    """Shifts a node's wall clock forward or backward until the fault ends."""

    needs: ClassVar[Facility | None] = "clocks"

    offset_ms: tuple[ClockOffset, ClockOffset] = (100.0, 3_000.0)
    ahead: Share = 0.5  # Probability that the clock is ahead.

    def inject(self, targets: Targets) -> ActiveFault:
        victim, cluster, rng = targets.victim(), targets.cluster, targets.rng
        sign = 1 if rng.random() < self.ahead else -1
        low_ms, high_ms = self.offset_ms
        shift_ms = sign * round(low_ms * (high_ms / low_ms) ** rng.random())  # Each magnitude is equally likely.
        cluster.shift_clock(victim, shift_ms)
        return ActiveFault(f"clock of {victim} {shift_ms:+} ms", lambda: cluster.shift_clock(victim, 0))
