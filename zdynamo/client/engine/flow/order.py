"""The rule that a thread's writes of a key take effect in the order in which it submitted them.

Two calls can go to different nodes, or be retried, so only waiting orders them. The unfinished `submit_*` writes of one
thread and key form a *chain*. That thread's later writes of the key wait in the chain, as do the reads from which an
operation such as `update` derives its write. Updates that commute run together.

Only `submit_*` creates a chain. Callers that wait for each call, as those of a gateway do, never delay each other.
"""

from collections import Counter, OrderedDict, deque
from collections.abc import Iterator
from math import inf
from typing import Any

from msgspec import Raw, Struct, field, msgpack

from zdynamo.client.engine.calls import Batch, Call
from zdynamo.client.engine.flow.queues import Waiter
from zdynamo.client.engine.flow.window import SERVED
from zdynamo.client.engine.outcomes import Outcome
from zdynamo.protocol.client import DataRequest, Get, ListKeys, Modified, Modify, Mutate, Mutated, SurveyKeys, Transact

Name = tuple[int, str, bytes]  # The thread, the bucket and the key.
Parts = dict[Any, Any]  # For each member, field or increment ID that an update names, its effect on that part.
CREATION = None  # The part that every increment names, because the one that creates a key decides its TTL.


class Chain(Struct, eq=False):
    """The submitted writes of one thread and key. Invariant: at least one runs, and those that run commute."""

    name: Name
    parts: Parts | None = None  # Of the running writes, or None if one needs the whole key.
    writers: Counter[Any] = field(default_factory=Counter)  # The number of running writes of each part.
    has_value: bool = False  # The last write that ended was a successful update, so no increment will create the key.
    running: int = 0  # The number of writes that have left `waiters`, and have yet to end.
    waiters: OrderedDict[Waiter, Iterator[Name]] = field(default_factory=OrderedDict)  # With their further chains.
    failing_since_ms: float = inf  # The start of the first write that has failed since one was last served.

    def commutes_with(self, waiter: Waiter) -> bool:
        """Return True if a submission has the same effect as the running writes on every part that they share."""
        if self.parts is None or isinstance(waiter, Batch) or (parts := _parts_of(waiter.request)) is None:
            return False
        if self.has_value:
            parts.pop(CREATION, None)
        return all(self.parts.get(part, effect) == effect for part, effect in parts.items())

    def add(self, write: Any) -> None:
        """Count a write as running. It must commute with any others."""
        parts = _parts_of(write.request)
        if self.parts is None or parts is None:
            self.parts = parts
        else:
            self.parts.update(parts)
        self.writers.update(list(parts or ()))
        self.running += 1
        write.chain = self.name

    def remove(self, write: Any) -> None:
        if self.parts:
            for part in _parts_of(write.request) or ():
                self.writers[part] -= 1
                if not self.writers[part]:
                    del self.writers[part], self.parts[part]
        self.running -= 1
        write.chain = None

    def postpone(self, waiter: Waiter, now_ms: int) -> None:
        """Restart the deadline of a waiter that follows progress. It then runs from the chain's first failure."""
        if waiter.follows_progress:
            waiter.due_ms = max(waiter.due_ms, int(min(now_ms, self.failing_since_ms)) + waiter.deadline_ms)


class WriteOrder:
    """The chains of one client. `FlowControl` limits and times out their waiters, and queues those in `released`."""

    def __init__(self) -> None:
        self.firsts: dict[Name, Call[Any]] = {}  # For each chain, the write that has started it.
        self.blocked: dict[Waiter, Chain] = {}
        self.released: deque[Waiter] = deque()
        self._chains: dict[Name, Chain] = {}  # Only those that a second submission has met. Most writes need none.

    def admit_write(self, write: Any) -> bool:
        """Return True if a write from `submit_*` may proceed. Otherwise, it is `blocked` until it is `released`."""
        name = (write.thread, write.request.bucket, write.request.key)
        if self.firsts.setdefault(name, write) is write:
            write.chain = name
            return True
        chain = self._chain(name)
        if chain.waiters or not chain.commutes_with(write):
            return not self._block(write, iter([name]))
        chain.add(write)
        return True

    def admit(self, waiter: Waiter) -> bool:
        """Like `admit_write`, for any other submission. No later write waits for it once it is released."""
        return not self._block(waiter, self._names_of(waiter))

    def finish(self, write: Any, outcome: Outcome | None, now_ms: int) -> None:
        """Remove a running write from its chain. It has no `outcome` if it was cancelled."""
        if write.chain not in self._chains:
            del self.firsts[write.chain]
            write.chain = None
            return
        chain = self._chains[write.chain]
        chain.remove(write)
        chain.has_value = chain.parts is not None and type(outcome) in (Modified, Mutated)
        if type(outcome) in SERVED:
            chain.failing_since_ms = inf
        elif outcome:
            chain.failing_since_ms = min(chain.failing_since_ms, write.due_ms - write.deadline_ms)
        self._advance(chain, now_ms)

    def withdraw(self, waiter: Waiter, now_ms: int) -> None:
        """Remove a blocked submission from its chain."""
        chain = self.blocked.pop(waiter)
        del chain.waiters[waiter]
        self._advance(chain, now_ms)

    def _advance(self, chain: Chain, now_ms: int) -> None:
        while chain.waiters and (not chain.running or chain.commutes_with(next(iter(chain.waiters)))):
            waiter, names = chain.waiters.popitem(last=False)
            del self.blocked[waiter]
            chain.postpone(waiter, now_ms)
            if waiter.is_tracked:
                chain.add(waiter)
            if not self._block(waiter, names):
                self.released.append(waiter)
        if not chain.running:
            del self._chains[chain.name], self.firsts[chain.name]

    def _block(self, waiter: Waiter, names: Iterator[Name]) -> bool:
        """Let a submission wait in the next of these chains that exists. Return False if none does."""
        if name := next(filter(self.firsts.__contains__, names), None):
            self.blocked[waiter] = self._chain(name)
            self.blocked[waiter].waiters[waiter] = names
        return name is not None

    def _chain(self, name: Name) -> Chain:
        if name not in self._chains:
            self._chains[name] = Chain(name)
            self._chains[name].add(self.firsts[name])
        return self._chains[name]

    def _names_of(self, waiter: Waiter) -> Iterator[Name]:
        """Return the names of the chains that a submission must follow, each once."""
        names: set[Name] = set()
        listings: set[Name] = set()  # Each has a prefix as its key. A batch repeats it for every partition.
        for request in waiter.requests if isinstance(waiter, Batch) else [waiter.request]:
            if isinstance(request, DataRequest) and (waiter.is_step or type(request) is not Get):
                names.add((waiter.thread, request.bucket, request.key))
            elif type(request) is Transact:
                names.update((waiter.thread, each.bucket, each.key) for each in request.operations)
            elif waiter.is_step and isinstance(request, ListKeys | SurveyKeys) and not _is_range(request):
                listings.add((waiter.thread, request.bucket, request.prefix))
        for listing in listings:
            names.update(name for name in self.firsts if name[:2] == listing[:2] and name[2].startswith(listing[2]))
        return iter(sorted(names))


def _is_range(request: ListKeys | SurveyKeys) -> bool:
    return type(request) is ListKeys and request.with_values


def _parts_of(request: Any) -> Parts | None:
    """Return the parts of an update, or None if the request needs the whole key."""
    if type(request) is not Modify:
        return {CREATION: request.ttl_ms} if type(request) is Mutate and request.operation == "increment" else None
    if request.kind == "counter":
        return {CREATION: request.ttl_ms, request.id: request.id and request.amount}
    written, removed = msgpack.decode(request.value, type=tuple[list[Any] | dict[str, Raw], list[Any]])
    values = written if isinstance(written, dict) else dict.fromkeys(written)
    return {name: (value, request.ttl_ms) for name, value in values.items()} | dict.fromkeys(removed, "removed")
