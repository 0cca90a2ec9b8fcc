"""Count the calls of zdynamo functions per put and per get, on all nodes and in the client.

The cluster is that of `tools/bench.py counts`. The client has one operation in flight, always on the same key. The
count covers Python functions in `zdynamo/`, including comprehensions and resumed generators.

    tools/bench.py calls                             # by thread
    tools/bench.py calls --by file
    tools/bench.py calls --by function --most 40     # the 40 most called functions
    tools/bench.py calls --json
"""

from collections import defaultdict
from typing import Annotated, Any, Literal

from harness.output import show_rows
from harness.runner import non_negative
from msgspec import Struct

from benchmarks.work.lockstep import lockstep
from benchmarks.work.meter import CLIENT, Meter

KEY = "key"
VALUE = bytes(100)
ROLES = ("coordinator", "replica 1", "replica 2")  # Of the key's owners.
ROUTERS = "all nodes: router"  # A released JSON field. Requests complete without running these threads.


class Options(Struct):
    by: Annotated[Literal["thread", "file", "function"], "how to group the calls"] = "thread"
    most: Annotated[int | None, "show only the top N rows", {"type": non_negative(int)}] = None
    operations: Annotated[int, "number of puts and of gets"] = 2_000


def measure(operations: int) -> tuple[dict[str, Meter], dict[str, str]]:
    """Return the calls of that many puts and gets, and the role of each node by name."""
    meters = {"put": Meter("call"), "get": Meter("call")}
    with lockstep() as cluster:
        client = cluster.connect()
        members, explanation, _ = cluster.complete([client.members(), client.explain(KEY), client.put(KEY, VALUE)])
        for _ in range(operations):
            cluster.complete([client.put(KEY, VALUE)], meters["put"])
            cluster.complete([client.get(KEY)], meters["get"])
    roles = dict(zip(explanation.owners, ROLES, strict=True))
    return meters, {member.record.name: roles[member.record.id] for member in members}


def run(options: Options) -> dict[str, Any]:
    meters, roles = measure(options.operations)
    groups = defaultdict[str, dict[str, float]](lambda: dict.fromkeys(meters, 0.0))
    if options.by == "thread":
        groups[ROUTERS] = dict.fromkeys(meters, 0.0)
    for operation, meter in meters.items():
        for thread, functions in meter.events.items():
            role = f"{roles.get(thread.owner, CLIENT)}: {thread.name}"
            for function, calls in functions.items():
                names = {"thread": role, "file": function.file, "function": f"{function.file} {function.name}"}
                groups[names[options.by]][operation] += calls / options.operations
    totals = {operation: sum(calls[operation] for calls in groups.values()) for operation in meters}
    descending = sorted(groups.items(), key=lambda item: -sum(item[1].values()))
    return {"total": totals, options.by: dict(descending[: options.most])}


def show(result: dict[str, Any]) -> None:
    (_, totals), (by, groups) = result.items()
    rows = [(name, f"{calls['put']:.1f}", f"{calls['get']:.1f}") for name, calls in (groups | {"ALL": totals}).items()]
    show_rows((by.upper(), "PER PUT", "PER GET"), rows)
