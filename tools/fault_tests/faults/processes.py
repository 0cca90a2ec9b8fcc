"""Process and clock faults."""

from typing import Annotated, ClassVar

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
