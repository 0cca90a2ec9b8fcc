"""Count the calls of zdynamo functions per put and per get, on all nodes and in the client.

Starts three in-memory nodes (N=3, W=2, R=2) and a blocking client in this process. The client has one operation in
flight, always on the same key. The count covers Python functions in `zdynamo/`, including comprehensions and resumed
generators. Calls made by idle nodes are measured first and subtracted. That estimate is unreliable on a busy machine.

    tools/bench.py calls                             # by thread
    tools/bench.py calls --by file
    tools/bench.py calls --by function --most 40     # the 40 most called functions
    tools/bench.py calls --json
"""

import sys
import threading
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from types import FrameType
from typing import Annotated, Any, Literal, NamedTuple

from harness.output import show_rows
from harness.runner import non_negative
from msgspec import Struct

import zdynamo
from zdynamo.client import Client
from zdynamo.testkit.cluster import InProcessCluster

PACKAGE = f"{Path(zdynamo.__file__).parent}/"
KEY, VALUE = "key", bytes(100)
WARM_UP = 200  # Uncounted operations on another key, because a client's first requests may go to a non-owner.
BATCHES = 10  # Put and get batches alternate so that machine noise affects both.
IDLE_S = 2.0
SWITCH_S = 1.0  # Threads switch only when they block. Otherwise the count would depend on machine load.


class Options(Struct):
    by: Annotated[Literal["thread", "file", "function"], "how to group the calls"] = "thread"
    most: Annotated[int | None, "show only the top N rows", {"type": non_negative(int)}] = None
    operations: Annotated[int, "number of puts and of gets"] = 2_000


class Function(NamedTuple):
    """A zdynamo function and the thread that calls it."""

    thread: str
    file: str
    function: str


Calls = dict[Function, float]


class CallCounter:
    """Counts calls on the thread that enters `counting` and on threads started within that context."""

    def __init__(self) -> None:
        self._counts: dict[tuple[int, str, str], int] = {}  # Each thread updates only entries with its own ID.

    @contextmanager
    def counting(self) -> Iterator[None]:
        threading.setprofile(self._on_call)
        sys.setprofile(self._on_call)
        try:
            yield
        finally:
            sys.setprofile(None)
            threading.setprofile(None)

    def count_during(self, action: Callable[[], object], times: int = 1) -> tuple[Counter[Function], float]:
        """Repeat the action and return the calls of functions in `zdynamo/` and the elapsed seconds."""
        before, started = self._counts.copy(), time.monotonic()
        for _ in range(times):
            action()
        after, elapsed_s = self._counts.copy(), time.monotonic() - started
        threads = {thread.ident: thread.name for thread in threading.enumerate()}
        calls: Counter[Function] = Counter()
        for (thread, path, name), count in after.items():
            if path.startswith(PACKAGE) and not path.startswith(f"{PACKAGE}testkit/"):
                function = Function(threads.get(thread, "ended"), path.removeprefix(PACKAGE), name)
                calls[function] += count - before.get((thread, path, name), 0)
        return calls, elapsed_s

    def _on_call(self, frame: FrameType, event: str, _: object) -> None:
        if event == "call":
            function = threading.get_ident(), frame.f_code.co_filename, frame.f_code.co_qualname
            self._counts[function] = self._counts.get(function, 0) + 1


def measure(operations: int, *, subtract_idle: bool = True) -> dict[str, Calls]:
    """Count the calls per `put` and per `get`, each averaged over `operations` operations."""
    counter, switch_s = CallCounter(), sys.getswitchinterval()
    sys.setswitchinterval(SWITCH_S)
    try:
        with counter.counting(), InProcessCluster() as cluster:
            cluster.wait_until_ready()
            return _count_calls(counter, cluster.client(), operations, subtract_idle)
    finally:
        sys.setswitchinterval(switch_s)


def _count_calls(counter: CallCounter, client: Client, operations: int, subtract_idle: bool) -> dict[str, Calls]:
    kinds = {"put": lambda: client.put(KEY, VALUE), "get": lambda: client.get(KEY)}
    counter.count_during(lambda: client.put("warm-up", VALUE), WARM_UP)
    idle, idle_s = counter.count_during(lambda: time.sleep(IDLE_S)) if subtract_idle else (Counter(), IDLE_S)
    roles = _roles(client)
    batch_size = -(-operations // BATCHES)
    averages: dict[str, Calls] = {kind: defaultdict(float) for kind in kinds}
    for _ in range(BATCHES):
        for kind, operation in kinds.items():
            calls, elapsed_s = counter.count_during(operation, batch_size)
            for function, count in calls.items():
                key = function._replace(thread=roles.get(function.thread, function.thread))
                averages[kind][key] += (count - idle[function] * elapsed_s / idle_s) / (batch_size * BATCHES)
    return averages


def _roles(client: Client) -> dict[str, str]:
    """Map thread names to labels such as "coordinator: send". The first owner of KEY is assumed to coordinate."""
    names = {member.record.id: member.record.name for member in client.members()}
    roles = {threading.current_thread().name: "client: caller", "zdynamo-client": "client: I/O"}
    for index, owner in enumerate(client.explain(KEY).owners):
        role = f"replica {index}" if index else "coordinator"
        roles |= {f"{names[owner]}/{thread}": f"{role}: {thread}" for thread in ("process", "send")}
        roles |= {f"{names[owner]}/{thread}": f"all nodes: {thread}" for thread in ("receive", "router")}
    return roles


def group_calls(calls: dict[str, Calls], by: str) -> dict[str, dict[str, float]]:
    """Sum each operation's calls by thread, file or function, in descending order."""
    sums: defaultdict[str, dict[str, float]] = defaultdict(lambda: dict.fromkeys(calls, 0.0))
    for kind, counts in calls.items():
        for function, count in counts.items():
            name = f"{function.file} {function.function}" if by == "function" else getattr(function, by)
            sums[name][kind] += count
    descending = sorted(sums.items(), key=lambda item: -sum(item[1].values()))
    return {name: counts for name, counts in descending if max(counts.values()) >= 0.05}


def run(options: Options) -> dict[str, Any]:
    calls = measure(options.operations)
    totals = {op: sum(counts.values()) for op, counts in calls.items()}
    return {"total": totals, options.by: dict(list(group_calls(calls, options.by).items())[: options.most])}


def show(result: dict[str, Any]) -> None:
    (_, totals), (by, groups) = result.items()
    rows = [(name, f"{calls['put']:.1f}", f"{calls['get']:.1f}") for name, calls in (groups | {"ALL": totals}).items()]
    show_rows((by.upper(), "PER PUT", "PER GET"), rows)
