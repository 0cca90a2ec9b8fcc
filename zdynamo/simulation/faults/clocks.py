"""Faults of wall clocks, and which of them the nodes cannot be expected to detect."""

from collections.abc import Callable

from zdynamo.core.ring.majorities import majority_of
from zdynamo.simulation.checks.history import ClockError
from zdynamo.simulation.faults.schedule import ActiveFault, FaultSchedule, FaultSkipped
from zdynamo.simulation.network import between
from zdynamo.simulation.simulator import Simulation

ALL_NODES = ""
MINORITY_CLOCKS = "minority-clocks"
MINORITY_OFFSETS_MS = (-3_600_000, 3_600_000)
MINORITY_MS = 6_000  # Long enough that the minority stops waiting for the clocks of the other members.
SHARED_OFFSETS_MS = (-30_000, 5_000, 3_600_000, 7_200_000)
DELAY_MS = 500  # The longest simulated network delay. It hides a clock offset of the same size.
REMEMBERED_MS = 15_000  # The longest simulated pause. A node may act on a measurement of this age.


def set_clock(faults: FaultSchedule, name: str, offset_ms: int) -> None:
    """Set the offset of one node's clock, or of all clocks, and record it for the checkers. Zero corrects it."""
    simulation = faults.simulation
    if name == ALL_NODES:
        simulation.shared_clock_offset_ms = offset_ms
    else:
        simulation.clock_skew_ms[name] = offset_ms
    for error in faults.clock_errors:
        if error.node == name:
            error.end_ms = min(error.end_ms, simulation.time_ms)
    if offset_ms:
        faults.clock_errors.append(ClockError(offset_ms, simulation.time_ms, node=name))


def one_clock(faults: FaultSchedule, offsets_ms: tuple[int, ...], for_ms: tuple[int, int]) -> ActiveFault:
    """Step the clock of one node by one of the offsets, and correct it later."""
    return _step(faults, faults.random.choice(sorted(faults.simulation.disks)), offsets_ms, for_ms)


def all_clocks(faults: FaultSchedule) -> ActiveFault:
    """Step all clocks together, as a bad time server does, and correct them later."""
    return _step(faults, ALL_NODES, SHARED_OFFSETS_MS, (2_000, 8_000))


def minority_clocks(faults: FaultSchedule) -> ActiveFault:
    """Restart a majority of some partition's owners with one wrong time, cut off from a majority of the members.

    The cluster must be at rest. Most clocks stay correct, so the error is not recorded as an excuse for the checkers.
    """
    simulation, random = faults.simulation, faults.random
    placement = simulation.nodes[min(simulation.nodes)].node.placement
    assert placement is not None
    owners, offset_ms = random.choice(placement.readers), random.choice(MINORITY_OFFSETS_MS)
    names = sorted(map(placement.name_of, random.sample(owners, majority_of(owners))))
    if 2 * len(names) >= len(placement.layout_members):  # Any other member is about to exit.
        raise FaultSkipped
    links = between(names, sorted(simulation.disks.keys() - names))

    def restart(clock_offset_ms: int) -> None:
        for name in names:
            simulation.kill(name)
            simulation.clock_skew_ms[name] = clock_offset_ms
            faults.up(name)

    def end() -> None:
        simulation.network.cut -= links
        restart(0)

    simulation.network.cut |= links
    restart(offset_ms)
    return ActiveFault(f"{', '.join(names)} by {offset_ms} ms", MINORITY_MS, end)


def undetectable_errors(faults: FaultSchedule) -> list[ClockError]:
    """Return the clock errors that may shift an expiry. Any other wrong clock must have no effect on clients."""
    errors, tolerated_ms = faults.clock_errors, faults.simulation.limits.clock_skew_ms + DELAY_MS
    return [
        error
        for error in errors
        if error.node == ALL_NODES
        or abs(error.offset_ms) <= tolerated_ms
        or any(_confirm_each_other(error, other, tolerated_ms) for other in errors)
        or _had_no_majority(error, faults.simulation)
    ]


def expiry_tolerance_ms(faults: FaultSchedule) -> Callable[[float], int]:
    """Return a function that bounds how far the clock errors that began by a given time may shift an expiry."""
    undetectable, skew_ms = undetectable_errors(faults), faults.simulation.limits.clock_skew_ms

    def tolerance_ms(until_ms: float) -> int:
        errors = [error for error in faults.clock_errors if error.begin_ms <= until_ms]
        return sum(abs(error.offset_ms) if error in undetectable else skew_ms for error in errors)

    return tolerance_ms


def _step(faults: FaultSchedule, name: str, offsets_ms: tuple[int, ...], for_ms: tuple[int, int]) -> ActiveFault:
    faults.claim(f"clock of {name}")
    offset_ms = faults.random.choice(offsets_ms)
    set_clock(faults, name, offset_ms)
    description = f"{name or 'all nodes'} by {offset_ms} ms"
    return ActiveFault(description, faults.span(*for_ms), lambda: set_clock(faults, name, 0))


def _confirm_each_other(one: ClockError, other: ClockError, tolerated_ms: int) -> bool:
    gap_ms = max(one.begin_ms, other.begin_ms) - min(one.end_ms, other.end_ms)
    return one.node != other.node and gap_ms <= REMEMBERED_MS and abs(one.offset_ms - other.offset_ms) <= tolerated_ms


def _had_no_majority(error: ClockError, simulation: Simulation) -> bool:
    """Return True if no majority could expose the wrong clock: its node had not reached one, or there was a tie."""
    at_begin: dict[str, object] = {}
    during: list[tuple[str, object]] = []
    for at_ms, node, event in simulation.notes:
        if event.name == "clock.changed" and at_ms < error.begin_ms:
            at_begin[node] = event.fields["state"]
        elif event.name == "clock.changed" and at_ms <= error.end_ms + REMEMBERED_MS:
            during.append((node, event.fields["state"]))
    states = [*at_begin.items(), *during]
    return (error.node, "unconfirmed") in states or any(state == "disputed" for _, state in states)
