"""Performs the actions of a run on a simulated cluster, and records each call as a line of Python."""

import re
from concurrent.futures import Future
from dataclasses import dataclass
from typing import Any, NamedTuple

from zdynamo.cli.playground.runs import HOP_MS, NAMES, REQUESTS, Action, InvalidRun, Setup
from zdynamo.client.api.transactions.operations import Increment
from zdynamo.testkit import SimulatedCluster, simulate

BUCKET = "demo"
DEADLINE_MS = 1_000
SLOW_MS = 100  # The delay of a slow link.
AMOUNT = 10  # Of a transfer.


class Variable(NamedTuple):
    """An object, and the expression that names it in the exported test."""

    source: str
    value: Any

    def __repr__(self) -> str:
        return self.source


@dataclass(frozen=True)
class Request:
    """A client's request. `name` is its variable in the exported test."""

    name: str
    action: Action
    future: Future[Any]
    has_context: bool
    via: str  # The only node that the client uses, or empty if it fails over.
    partitions: list[int]  # Those of its keys.


class Player:
    """Every call that changes the cluster passes through `_call`, so `source` reproduces the run exactly."""

    def __init__(self, setup: Setup) -> None:
        self.setup = setup
        self.requests: list[Request] = []
        self._clients: dict[str, Variable] = {}
        bucket = {"consistency" if setup.bucket == "linearizable" else "conflict": setup.bucket}
        quorums = {} if setup.strict or setup.bucket == "linearizable" else {"sloppy": True}
        sizes = {name: getattr(setup, name) for name in ("seed", "nodes", "n", "r", "w")}
        without = [*setup.without, "neighbour_placement"]  # Saved links name nodes, so keys must keep their owners.
        settings = {**sizes, "without": without, "buckets": {BUCKET: bucket | quorums}}
        self.sim: SimulatedCluster = simulate(**settings)
        self.start_ms = self._written_at_ms = self.sim.time_ms
        self._lines = [f"sim = simulate({_arguments((), settings)})"]
        self._sim = Variable("sim", self.sim)
        self._call(self._sim, "disturb", delay_ms=(HOP_MS, HOP_MS))

    @property
    def time_ms(self) -> int:
        return self.sim.time_ms - self.start_ms

    @property
    def keys(self) -> list[str]:
        return list(dict.fromkeys(key for request in self.requests for key in request.action.keys))

    def perform(self, action: Action) -> None:
        """Perform an action now, without waiting for its result. Raises: InvalidRun."""
        try:
            if action.kind in REQUESTS:
                self._submit(action)
            else:
                self._inject(action)
        except ValueError as error:
            raise InvalidRun(f"cannot {action.kind} at {action.at_ms:,} ms: {error}") from None

    def source(self) -> list[str]:
        """Return the lines that reproduce the run up to the present."""
        passed_ms = self.sim.time_ms - self._written_at_ms
        return [*self._lines, f"sim.run({passed_ms})"] if passed_ms else self._lines

    def _inject(self, action: Action) -> None:
        sim = self._sim
        match action.kind:
            case "kill" | "pause" | "resume" | "isolate":
                self._call(sim, action.kind, action.node)
            case "restart":
                self._call(sim, "start", action.node)
            case "join":
                running = [name for name, process in self.sim.processes.items() if process == "running"]
                if not running:
                    raise ValueError("no node is running: restart one first")
                self._call(sim, "join", NAMES[len(self.sim.names)], via=running[0])
            case "cut" | "slow" | "reconnect" if action.node == action.other:
                raise ValueError("a link has two different ends: choose another node")
            case "cut" | "reconnect":
                self._call(sim, action.kind, action.node, action.other)
            case "slow":
                self._call(sim, "delay", action.node, action.other, SLOW_MS)
            case "split":
                others = [name for name in self.sim.names if name not in action.side]
                if not action.side or not others:
                    raise ValueError("one side is empty: put at least one node on each side")
                self._call(sim, "split", list(action.side), others)
            case "heal":
                self._call(sim, "heal")
                self._call(sim, "disturb", delay_ms=(HOP_MS, HOP_MS))
            case "purge":
                self._call(sim, "purge_tombstones")

    def _submit(self, action: Action) -> None:
        if not all(action.keys) or not action.node:
            raise ValueError("a request needs a key and a node")
        method, arguments, options = self._request_of(action)
        via = self._via(action)
        if via not in self._clients:
            variable = f"client_{via or 'any'}"
            self._clients[via] = self._call(self._sim, "client", to=variable, via=via, deadline_ms=DEADLINE_MS)
        name = f"{action.kind}_{len(self.requests) + 1}"
        future = self._call(self._clients[via], method, *arguments, to=name, bucket=BUCKET, **options)
        partitions = [self.sim.partition(key, bucket=BUCKET) for key in action.keys]
        self.requests.append(Request(name, action, future.value, "context" in options, via, partitions))

    def _via(self, action: Action) -> str:
        return "" if self.setup.failover else action.node

    def _request_of(self, action: Action) -> tuple[str, tuple[Any, ...], dict[str, Any]]:
        """Return the client method of a request, its arguments and its options."""
        match action.kind, self.setup.bucket:
            case "get", _:
                return "submit_get", (action.key,), {}
            case "delete", _:
                return "submit_delete", (action.key,), {}
            case "put", "siblings" | "lww" | "linearizable":
                return "submit_put", (action.key, action.value), self._context_of(action)
            case "add", "counter":
                if not re.fullmatch(r"[-+]?[0-9]{1,9}", action.value.strip()):
                    raise ValueError(f"the amount is {action.value!r}: enter a whole number of up to 9 digits")
                return "submit_counter_add", (action.key, int(action.value)), {}
            case "add" | "remove", "set":
                return "submit_set_update", (action.key,), {action.kind: [action.value]}
            case "transfer", "linearizable":
                source = f"[Increment({action.key!r}, -{AMOUNT}), Increment({action.value!r}, {AMOUNT})]"
                operations = [Increment(action.key, -AMOUNT), Increment(action.value, AMOUNT)]
                return "submit_transact", (Variable(source, operations),), {}
        raise ValueError(f"a bucket of the kind {self.setup.bucket} has no such request")

    def _context_of(self, put: Action) -> dict[str, Variable]:
        """Return the option that passes a context, if this client's last request for the key was a successful get."""
        earlier = [each for each in self.requests if (each.via, each.action.key) == (self._via(put), put.key)]
        if not earlier or (get := earlier[-1]).action.kind != "get" or not get.future.done() or get.future.exception():
            return {}
        return {"context": Variable(f"{get.name}.result().context", get.future.result().context)}

    def _call(self, target: Variable, method: str, /, *arguments: Any, to: str = "", **options: Any) -> Variable:
        """Call a method, and record the call. `to` names the variable for its result."""
        values = {name: _value_of(each) for name, each in options.items()}
        result = getattr(target.value, method)(*map(_value_of, arguments), **values)
        line = f"{to and f'{to} = '}{target.source}.{method}({_arguments(arguments, options)})"
        self._lines, self._written_at_ms = [*self.source(), line], self.sim.time_ms
        return Variable(to, result)


def _value_of(argument: Any) -> Any:
    return argument.value if isinstance(argument, Variable) else argument


def _arguments(arguments: tuple[Any, ...], options: dict[str, Any]) -> str:
    """Format arguments as Python. `repr` makes each key and value a string literal, whatever it contains."""
    return ", ".join([*map(repr, arguments), *(f"{name}={value!r}" for name, value in options.items())])
