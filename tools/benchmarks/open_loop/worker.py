"""A client process, which alternates gets and puts of random keys. `clients.py` controls it.

Its argument is a `Plan`. It prints an empty line when it is connected, and then follows each `Phase` that it reads from
standard input. When the input ends, it waits for its calls, and prints a `Trace`. Another release's interpreter can run
this module.
"""

import asyncio
import gc
import logging
import random
import selectors
import sys
import time
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from itertools import count, cycle

import msgspec
from msgspec import Struct

from benchmarks.failures.load import DEADLINE_SECONDS, SETUP_MS
from zdynamo import AsyncClient
from zdynamo.cli.devtools.load import BUCKET
from zdynamo.client.io.sockets import Sockets
from zdynamo.errors import RequestError
from zdynamo.protocol.client import ClientRequest, Get, Put

VALUE = random.Random(0).randbytes(100)
BURST_MAX = 256  # A process that is behind its schedule yields to its event loop after starting this many calls.

Request = Callable[[bool, bytes], Awaitable[str]]  # Takes `is_put` and a key, and returns the error's name, if any.


class Plan(Struct):
    addresses: list[str]
    keys: int
    clients: int = 1  # A call goes to a random one. Each has its own connections, window and retry budget.
    seed: int = 0  # For the choice of keys.


class Phase(Struct):
    """A load that lasts until the next phase: a rate regardless of the responses, or a number of calls in flight."""

    start_s: float  # All times are those of `time.monotonic`, which the processes share.
    rate: float = 0.0
    in_flight: int = 0


class Call(Struct, array_like=True, gc=False):
    due_s: float  # The intended send time.
    ended_s: float
    error: str = ""
    lag_s: float = 0.0  # How long after `due_s` this process started the call.
    is_put: bool = False

    @property
    def latency_s(self) -> float:
        """The time until the call ended. A failure counts as taking at least the deadline."""
        return max(self.ended_s - self.due_s, DEADLINE_SECONDS if self.error else 0.0)


class Trace(Struct):
    calls: list[Call] = []
    attempts: list[tuple[float, int]] = []  # For each sent call, the time of its first request and their number.


class AttemptCounter:
    """Counts gets and puts at the sockets, so the count does not depend on how a version decides to send them."""

    def __init__(self) -> None:
        self._first_at_s: dict[bytes, float] = {}
        self._attempts: Counter[bytes] = Counter()

    def install(self) -> None:
        send = Sockets.send

        def count_and_send(sockets: Sockets, address: str, messages: list[ClientRequest]) -> None:
            self.add(messages, time.monotonic())
            send(sockets, address, messages)

        Sockets.send = count_and_send  # type: ignore[method-assign, assignment]

    def add(self, messages: list[ClientRequest], now_s: float) -> None:
        for message in messages:
            if type(message) in (Get, Put):
                self._first_at_s.setdefault(message.request, now_s)
                self._attempts[message.request] += 1

    def by_call(self) -> list[tuple[float, int]]:
        return [(at_s, self._attempts[request]) for request, at_s in self._first_at_s.items()]


class Sender:
    """Starts the calls of each phase, and records how they end."""

    def __init__(self, request: Request, plan: Plan, tasks: asyncio.TaskGroup) -> None:
        self.calls: list[Call] = []
        self._request = request
        self._keys = plan.keys
        self._tasks = tasks
        self._random = random.Random(plan.seed)
        self._is_put = cycle((False, True))
        self._phases: list[Phase] = []

    def begin(self, phase: Phase) -> None:
        index = len(self._phases)
        self._phases.append(phase)
        if phase.rate:
            self._tasks.create_task(self._send_at_rate(index))
        for _ in range(phase.in_flight):
            self._tasks.create_task(self._send_in_turn(index))

    def _has_ended(self, index: int, at_s: float) -> bool:
        return index + 1 < len(self._phases) and at_s >= self._phases[index + 1].start_s

    async def _send_at_rate(self, index: int) -> None:
        """Start every call that is due in a phase, even if this process only gets to it afterwards."""
        phase = self._phases[index]
        for number in count():
            due_s = phase.start_s + number / phase.rate
            remaining_s = due_s - time.monotonic()
            if remaining_s > 0 or number % BURST_MAX == 0:
                await asyncio.sleep(remaining_s)
            if self._has_ended(index, due_s):
                return
            self._tasks.create_task(self._call(due_s))

    async def _send_in_turn(self, index: int) -> None:
        while not self._has_ended(index, now_s := time.monotonic()):
            await self._call(now_s)

    async def _call(self, due_s: float) -> None:
        key = b"key-%07d" % self._random.randrange(self._keys)
        lag_s = time.monotonic() - due_s
        is_put = next(self._is_put)
        error = await self._request(is_put, key)
        self.calls.append(Call(due_s, time.monotonic(), error, lag_s, is_put))


@asynccontextmanager
async def _connect(plan: Plan) -> AsyncIterator[Request]:
    async def request(is_put: bool, key: bytes) -> str:
        client = choose(clients)
        try:
            if is_put:
                await client.put(key, VALUE, bucket=BUCKET)
            elif not (await client.get(key, bucket=BUCKET)).siblings:
                return "Absent"
        except RequestError as error:
            return type(error).__name__
        return ""

    choose = random.Random(plan.seed).choice
    async with AsyncExitStack() as stack:
        clients = [await stack.enter_async_context(AsyncClient(*plan.addresses)) for _ in range(plan.clients)]
        for each in clients:
            await each.topology(deadline_ms=SETUP_MS)
        yield request


async def _run(plan: Plan) -> Trace:
    attempts = AttemptCounter()
    attempts.install()
    async with _connect(plan) as request, asyncio.TaskGroup() as tasks:
        sender = Sender(request, plan, tasks)
        gc.freeze()  # The collector keeps its default thresholds, but does not scan the imported modules.
        print(flush=True)
        while line := await asyncio.to_thread(sys.stdin.readline):
            sender.begin(msgspec.json.decode(line, type=Phase))
        sender.begin(Phase(time.monotonic()))
    return Trace(sender.calls, attempts.by_call())


def main() -> None:
    logging.disable(logging.WARNING)  # The trace has the slow and failed calls.
    # The timeout of select has a resolution of a microsecond. That of epoll is rounded up to a millisecond.
    with asyncio.Runner(loop_factory=lambda: asyncio.SelectorEventLoop(selectors.SelectSelector())) as runner:
        trace = runner.run(_run(msgspec.json.decode(sys.argv[1], type=Plan)))
    print(msgspec.json.encode(trace).decode())


if __name__ == "__main__":
    main()
