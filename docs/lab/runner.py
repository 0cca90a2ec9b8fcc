"""Runs a check or the shop on a virtual clock, and reports a broken rule, an exception or a task that hangs."""

import asyncio
import inspect
import random
import selectors
import traceback
from collections.abc import Callable
from contextlib import chdir
from tempfile import TemporaryDirectory
from typing import Any

from bus import Call, Failed
from cluster import Cluster
from expectations import Mismatch
from loader import lines_in, load

CHECK_MAX_S = 120  # Ends a check that waits for one of the node's functions forever.
STUCK_AFTER_S = 2  # A report shows where older tasks wait.


class VirtualClock(selectors.SelectSelector):
    """Advances the time whenever the event loop would wait."""

    seconds = 0.0

    def select(self, timeout: float | None = None) -> list[Any]:
        self.seconds += timeout or 0
        return []

    def new_loop(self) -> asyncio.AbstractEventLoop:
        loop = asyncio.SelectorEventLoop(self)
        vars(loop).update(time=lambda: self.seconds, _clock_resolution=1e-9)  # Windows would fire timers 16 ms early.
        vars(loop).update(run_in_executor=lambda _, *call: loop.create_task(run_inline(*call)))
        return loop


async def run_inline(function: Callable[..., object], *arguments: object) -> object:
    """Replace the thread of `asyncio.to_thread`, for which the virtual clock would not wait."""
    return function(*arguments)


def describe(file: str, error: BaseException) -> str:
    return lines_in(file, traceback.extract_tb(error.__traceback__)) + "".join(traceback.format_exception_only(error))


def run_check(file: str, check: Callable[[Cluster], Call[None]], seed: int = 0) -> str:
    """Run one check on the node in `file`. Return a report of its failure, or an empty string."""
    tasks: dict[asyncio.Task[Any], float] = {}  # The time at which each unfinished task started.
    bugs: list[BaseException] = []

    def create_task(loop: Any, coroutine: Any, **options: Any) -> asyncio.Task[Any]:
        task = asyncio.Task(coroutine, loop=loop, **options)
        tasks[task] = loop.time()
        task.add_done_callback(finish)
        return task

    def finish(task: asyncio.Task[Any]) -> None:
        del tasks[task]
        error = None if task.cancelled() else task.exception()
        if error and not isinstance(error, Failed | Mismatch | TimeoutError):
            bugs.append(error)

    random.seed(seed)
    with (
        TemporaryDirectory(ignore_cleanup_errors=True) as folder,
        chdir(folder),  # A node that writes files must not find those of an earlier check.
        asyncio.Runner(loop_factory=VirtualClock().new_loop) as runner,
    ):
        loop = runner.get_loop()
        loop.set_task_factory(create_task)
        loop.set_exception_handler(report_bug)
        cluster = Cluster(load(file, clock=loop.time))
        main = loop.create_task(check(cluster))
        while not main.done() and not bugs and loop.time() < CHECK_MAX_S:
            runner.run(asyncio.wait([main], timeout=1))
        bug = bugs[0] if bugs else None  # Ignore errors from the cancellation of the remaining tasks.
        verdict = main.exception() if main.done() else Failed("the node did not respond")
        stuck = [task for task, started_at in tasks.items() if loop.time() - started_at > STUCK_AFTER_S]
        waiting = dict.fromkeys(waiting_line(file, task.get_coro()) for task in stuck)
    cluster.context.destroy(linger=0)
    if bug:
        return describe(file, bug)
    if verdict is None:
        return ""
    if isinstance(verdict, TimeoutError):
        return describe(file, verdict)
    outcome = f"Expected: the request succeeds\nGot:      {verdict!r}" if isinstance(verdict, Failed) else str(verdict)
    if "did not respond" in outcome and any(waiting):
        outcome += f"\n\nStill waiting:\n{''.join(waiting).rstrip()}"
    return f"{inspect.getdoc(check)}\n\n{outcome}\n\n{cluster.history()}"


def waiting_line(file: str, coroutine: Any) -> str:
    frames = []
    while frame := getattr(coroutine, "cr_frame", None):
        frames.append((frame, frame.f_lineno))
        coroutine = coroutine.cr_await
    return lines_in(file, traceback.StackSummary.extract(iter(frames)))


def report_bug(loop: asyncio.AbstractEventLoop, details: dict[str, Any]) -> None:
    if not isinstance(details.get("exception"), Failed):
        loop.default_exception_handler(details)
