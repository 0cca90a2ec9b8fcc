"""usage: lab.py FILE                                create the starter, or check it up to its first failing step
lab.py FILE PORT start [SEED_PORT]         run a node
lab.py FILE PORT members | get KEY | put KEY VALUE [WRITER:COUNTER ...]"""

import asyncio
import os
import random
import re
import runpy
import subprocess
import sys
import time
import traceback
from collections.abc import Callable
from pathlib import Path
from types import FrameType
from typing import Any

import zmq
from bus import Bus, Call, Failed
from cluster import Cluster, VirtualClock
from steps import STEPS, Mismatch

EVENTS_MAX = 1_000_000  # More lines and calls than this, while the virtual clock stands, count as an endless loop.
STUCK_AFTER_S = 2  # A report shows where older tasks wait.
EXERCISE = re.compile(r'(?P<head>def (?P<name>\w+).*\n(?P<indent> +)"""Step (?P<step>\d)[^"]+"""\n)((?P=indent).*\n)+')
PLACEHOLDERS = {  # Just enough for the earlier steps. Other functions receive `pass`.
    "clockwise": "return sorted(token.member for token in tokens)",
    "preference_list": "return clockwise([Token(position_of(each), each) for each in members], position_of(key))",
    "quorum": "return await asyncio.gather(*calls)",
    "context_of": "return {}",
    "next_dot": "return Dot(writer, counter=round(now() * 1000))  # A timestamp.",
    "merge": "return sorted(versions, key=lambda version: version.dot.counter)[-1:]  # The last write wins.",
    "write_copy": 'await self.call(owner, "store", key, versions)',
}


def starter(solved: int = 0) -> str:
    """Return the solution, with a placeholder in each function of the steps after `solved`."""
    source = Path(__file__).with_name("solution.py").read_text(encoding="utf-8")
    for match in EXERCISE.finditer(source):
        if int(match["step"]) > solved:
            body = PLACEHOLDERS.get(match["name"], "pass")
            source = source.replace(match[0], f"{match['head']}{match['indent']}{body}\n")
    return source


def unwritten(file: str, step: int) -> str:
    """Name the functions of a step that still have their placeholders, or return an empty string."""
    mine = {match[0] for match in EXERCISE.finditer(Path(file).read_text(encoding="utf-8"))}
    names = [match["name"] for match in EXERCISE.finditer(starter()) if match[0] in mine and match["step"] == str(step)]
    return f"Still to write: {', '.join(names)}. See step {step} in docs/lab/index.md.\n\n" if names else ""


def lines_in(file: str, frames: traceback.StackSummary) -> str:
    return "".join(traceback.format_list([frame for frame in frames if frame.filename == file][-3:]))


def describe(file: str, error: BaseException) -> str:
    return lines_in(file, traceback.extract_tb(error.__traceback__)) + "".join(traceback.format_exception_only(error))


def stop_endless_loops(file: str) -> None:
    """Exit if the code in `file` never waits. Counting lines, unlike a timeout, is independent of the machine."""
    events = 0
    last_instant: object = "never"

    def abort(reason: str) -> None:
        print(f"FAILED\n\n{lines_in(file, traceback.extract_stack())}{reason}", flush=True)
        os._exit(1)  # The loop might catch an exception.

    def trace(frame: FrameType, event: str, argument: object) -> Any:
        nonlocal events, last_instant
        events += 1
        if frame.f_code.co_filename != file:
            return None
        if events > EVENTS_MAX:
            loop = asyncio._get_running_loop()  # None while the file loads.
            instant = loop and (loop, loop.time())
            if instant == last_instant:
                abort("Endless loop: this code keeps running without waiting for a response or for time to pass.")
            events = 0
            last_instant = instant
        return trace

    time.sleep = lambda _: abort("time.sleep blocks the whole node: use `await asyncio.sleep`.")
    sys.settrace(trace)


def run_check(file: str, check: Callable[[Cluster], Call[None]], seed: int = 0) -> str:
    """Run one check on the node in `file`. Return a report of its failure, or an empty string."""
    tasks: dict[asyncio.Task[Any], float] = {}  # The time at which each started.

    def create_task(loop: Any, coroutine: Any, **options: Any) -> asyncio.Task[Any]:
        task = asyncio.Task(coroutine, loop=loop, **options)
        tasks[task] = loop.time()
        return task

    random.seed(seed)
    cluster = Cluster(runpy.run_path(file))
    with asyncio.Runner(loop_factory=VirtualClock().new_loop) as runner:
        runner.get_loop().set_task_factory(create_task)
        runner.get_loop().set_exception_handler(report_bug)
        runner.run(asyncio.wait([runner.get_loop().create_task(check(cluster))]))
        verdict, *errors = [task.exception() for task in tasks if task.done() and not task.cancelled()]
        stuck = [task for task, started_at in tasks.items() if runner.get_loop().time() - started_at > STUCK_AFTER_S]
        waiting = dict.fromkeys(waiting_line(file, task.get_coro()) for task in stuck)
    cluster.context.destroy(linger=0)
    for error in [*errors, verdict]:
        if error and not isinstance(error, Failed | Mismatch | TimeoutError):
            return describe(file, error)
    if verdict is None:
        return ""
    outcome = f"Expected: the request succeeds\nGot:      {verdict!r}" if isinstance(verdict, Failed) else str(verdict)
    if "did not respond" in outcome and any(waiting):
        outcome += f"\n\nStill waiting:\n{''.join(waiting).rstrip()}"
    return f"{check.__doc__}\n\n{outcome}\n\n{cluster.history(with_gossip=check in STEPS['Membership'])}"


def waiting_line(file: str, coroutine: Any) -> str:
    frames = []
    while frame := getattr(coroutine, "cr_frame", None):
        frames.append((frame, frame.f_lineno))
        coroutine = coroutine.cr_await
    return lines_in(file, traceback.StackSummary.extract(iter(frames)))


def check_steps(file: str) -> None:
    if os.environ.get("PYTHONHASHSEED") != "0":  # Give sets the same order in every run.
        sys.exit(subprocess.call([sys.executable, *sys.argv], env=os.environ | {"PYTHONHASHSEED": "0"}))
    stop_endless_loops(file)
    for number, (title, checks) in enumerate(STEPS.items(), start=1):
        for check in checks:
            if report := run_check(file, check):
                print(f"Step {number}, {title}: FAILED\n\n{unwritten(file, number)}{report.rstrip()}")
                sys.exit(1)
        print(f"Step {number}, {title}: passed", flush=True)
    print('Your node is complete. Continue with "Run your cluster" in docs/lab/index.md.')


def report_bug(loop: asyncio.AbstractEventLoop, details: dict[str, Any]) -> None:
    if not isinstance(details.get("exception"), Failed):
        loop.default_exception_handler(details)


async def run_command(node_class: type, port: str, command: list[str]) -> None:
    asyncio.get_running_loop().set_exception_handler(report_bug)
    context: zmq.Context[Any] = zmq.Context.instance()
    context.linger = 0
    bus = Bus(port if command[0] == "start" else "*", context)
    asyncio.create_task(bus.listen())
    match command:
        case ["start", *seeds] if all(map(is_port, seeds)):
            bus.node = node_class(bus, seeds)
            print(f"Node {port} is running. Press Ctrl-C to stop it.", flush=True)
            await bus.tick()
        case ["members"]:
            print(await bus.call(port, "members", timeout_s=5))
        case ["get", key]:
            found = await bus.call(port, "get", key, timeout_s=5)
            print(found.values, *(f"{writer}:{counter}" for writer, counter in found.context.items()))
        case ["put", key, value, *dots] if all(re.fullmatch(r"[^:]+:\d+", dot) for dot in dots):
            seen = {writer: int(counter) for writer, counter in (dot.split(":") for dot in dots)}
            await bus.call(port, "put", key, value, seen, timeout_s=5)
            print("OK")
        case _:
            sys.exit(__doc__)


def is_port(text: str) -> bool:
    return text.isdecimal() and 0 < int(text) < 65536


def main(file: str, port: str = "", *command: str) -> None:
    if command and is_port(port):
        with asyncio.Runner(loop_factory=asyncio.SelectorEventLoop) as runner:  # ZeroMQ needs this loop on Windows.
            runner.run(run_command(runpy.run_path(file)["Node"], port, list(command)))
    elif port or not file.endswith(".py"):
        sys.exit(__doc__)
    elif Path(file).exists():
        check_steps(file)
    else:
        Path(file).write_text(starter(), encoding="utf-8")
        print(f"Created {file}. Follow step 1 in docs/lab/index.md, and then run this command again.")


if __name__ == "__main__":
    try:
        main(*sys.argv[1:] or [""])
    except (Exception, KeyboardInterrupt) as error:
        sys.exit(describe(sys.argv[1], error).rstrip())
