"""Faults that are timed by the steps of transactions."""

from collections.abc import Iterator
from functools import partial
from typing import Literal, get_args

from zdynamo.protocol.peer import Forward, PeerMessage
from zdynamo.protocol.steps import KeyStep, RunSteps, TransactionStep
from zdynamo.simulation.faults.schedule import ActiveFault, FaultKind, FaultSchedule
from zdynamo.simulation.faults.votes import filter_frames

STEPS = tuple(step.__name__ for step in get_args(TransactionStep))
STOP_DELAYS_MS = (0, 0, 3, 10)  # The node may receive some of the step's responses before it stops.
LATE_RATIO = 0.4  # The share of the frames with the chosen step that are delayed.
LATE_MS = (50, 400, 1_500)  # Upper limits. After a long delay, the sender has repeated the step at another owner.


def interrupt_coordinator(faults: FaultSchedule, how: Literal["killed", "paused"], name: str = "") -> ActiveFault:
    """Kill or pause a node just after it has sent a certain step to another node."""
    simulation, name = faults.simulation, name or faults.victim()
    step = faults.random.choice(STEPS)
    is_armed = True

    def stop() -> None:
        nonlocal is_armed
        if is_armed and name in simulation.nodes:
            is_armed = False
            faults.coverage[f"coordinators {how} after {step}"] += 1
            (faults.kill if how == "killed" else simulation.pause)(name)

    def delay_ms(sender: str, messages: list[PeerMessage]) -> int:
        if sender == name and step in _steps_in(messages):
            simulation.at(simulation.time_ms + faults.random.choice(STOP_DELAYS_MS), stop)
        return 0

    remove_filter = filter_frames(faults, delay_ms)

    def end() -> None:
        nonlocal is_armed
        is_armed = False
        remove_filter()
        simulation.resume(name)
        faults.up(name)

    return ActiveFault(f"{name}, after a {step}", faults.span(2_000, 8_000), end)


def _late_steps(faults: FaultSchedule) -> ActiveFault:
    """Delay one kind of step, so that it arrives after its repetition, a fence or the end of its transaction."""
    step, most_ms = faults.random.choice(STEPS), faults.random.choice(LATE_MS)

    def delay_ms(sender: str, messages: list[PeerMessage]) -> int:
        if step not in _steps_in(messages) or faults.random.random() >= LATE_RATIO:
            return 0
        faults.coverage[f"late frames with a {step}"] += 1
        return faults.random.randint(most_ms // 2, most_ms)

    return ActiveFault(f"{step}, up to {most_ms} ms", faults.span(2_000, 8_000), filter_frames(faults, delay_ms))


def _steps_in(messages: list[PeerMessage]) -> Iterator[str]:
    for message in messages:
        if type(message) is Forward and type(message.message) is KeyStep:
            yield type(message.message.step).__name__
        elif type(message) is RunSteps:
            yield type(message.steps[0].step).__name__


INTERRUPTIONS = {
    "kill-after-step": partial(interrupt_coordinator, how="killed"),
    "pause-after-step": partial(interrupt_coordinator, how="paused"),
}
STEP_KINDS: dict[str, FaultKind] = {**INTERRUPTIONS, "late-step": _late_steps}
