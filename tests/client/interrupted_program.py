"""Raise an exception at every step of a call, as a signal handler could, and check that the client still works.

`test_interrupted_calls.py` runs this in a subprocess, because interrupting the standard library's threads and futures
can leave threads blocked forever.
"""

import os
import sys
from collections.abc import Callable
from concurrent.futures import FIRST_COMPLETED, ThreadPoolExecutor, wait
from contextlib import suppress
from itertools import count

from zdynamo import Client


class TimeLimitExceeded(Exception):
    """The exception that a task queue raises from its signal handler."""


def is_interrupted(call: Callable[[], object], at: int) -> bool:
    """Interrupt the call at this step, or return False if it has fewer steps.

    Steps are function entries and exits, where Python runs signal handlers.
    """
    steps = 0

    def step(_frame: object, event: str, _argument: object) -> None:
        nonlocal steps
        steps += event != "c_call"  # A C function is interruptible only on exit.
        if steps == at:
            raise TimeLimitExceeded

    # RuntimeError occurs when the standard library's lock handling is interrupted.
    with suppress(TimeLimitExceeded, RuntimeError):
        sys.setprofile(step)
        call()
        sys.setprofile(None)
    sys.setprofile(None)
    return steps >= at


def first_call(address: str) -> None:
    with Client(address) as client:
        client.get("k")


def main(address: str) -> None:
    client = Client(address, deadline_ms=5_000)
    calls: dict[str, Callable[[], object]] = {
        "put": lambda: client.put("k", 1),
        "result": lambda: client.submit_get("k").result(),
        "done": lambda: client.submit_get("k").done(),
        "wait": lambda: wait([client.submit_get("k") for _ in range(2)]),
        "first": lambda: wait([client.submit_get("k") for _ in range(2)], return_when=FIRST_COMPLETED),
        "first call": lambda: first_call(address),
    }
    with ThreadPoolExecutor(1) as pool:
        for name, call in calls.items():
            for at in count(1):
                if not is_interrupted(call, at):
                    break
                for each in (client.get, lambda key: client.submit_get(key).result()):
                    try:
                        pool.submit(each, "k").result(20)
                    except Exception as error:
                        print(f"after {name} was interrupted at step {at}: {error!r}", flush=True)
                        os._exit(1)
            print(name, "steps" if at > 20 else f"only {at} steps")
    sys.stdout.flush()
    os._exit(0)


main(sys.argv[1])
