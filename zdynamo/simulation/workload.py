"""What clients do in a run: registers, sets, deletes, conditions, values that expire or are kept from it, in buckets of
all kinds.

Each session does one thing after the other. No two puts have the same value.
"""

from collections.abc import Callable, Generator
from random import Random
from typing import Literal, NamedTuple

from msgspec import Struct

from zdynamo.client.api.validation import make_delete, make_get, make_put, make_touch
from zdynamo.client.engine.outcomes import Outcome
from zdynamo.core.settings import NodeLimits
from zdynamo.protocol.client import Absent, Done, Found
from zdynamo.protocol.cluster import Bucket
from zdynamo.simulation.checks.history import Key, Operation, OperationKind
from zdynamo.simulation.clients import RecordedCall, SimulatedClient
from zdynamo.simulation.simulator import Simulation

STRICT, LATEST, SHORT, OPEN = "strict", "latest", "short", "default"
SHORT_TTL_MS = 4_000
MANY = 6  # registers, and as many other keys, that are written or read at a time
TTLS_MS = (1_000, 5_000, 20_000)  # of single puts
LONG_TTL_MS = 3_000_000  # Longer than a run, and shorter than the largest clock step.


class Observation(NamedTuple):
    """What a session has read or written last under a key."""

    context: bytes
    values: tuple[bytes, ...]  # whose writes the context covers
    since_ms: int  # when they began to be looked for


Steps = Generator[list[RecordedCall], list[Outcome], None]  # calls made at a time; goes on with their outcomes
Reading = Generator[list[RecordedCall], list[Outcome], Observation | None]


def bucket_table(limits: NodeLimits) -> tuple[Bucket, ...]:
    return (
        Bucket(LATEST, conflict="lww"),
        Bucket(SHORT, expiry_ms=SHORT_TTL_MS),
        Bucket(STRICT, pr=limits.r, pw=limits.w),
    )


class WorkloadPlan(Struct, kw_only=True):
    """How many clients there are, and how much they do."""

    clients: int = 3
    sessions: int = 2  # of each client
    think_ms: int = 600  # twice the mean pause between two operations of a session
    keys: int = 3  # of each kind
    deadlines_ms: tuple[int, ...] = (500, 1_000, 2_000, 5_000)
    known: int = 2  # nodes that a client knows at first


class Workload:
    """The sessions, and the history that they make."""

    def __init__(self, simulation: Simulation, random: Random, plan: WorkloadPlan) -> None:
        self.simulation = simulation
        self.plan = plan
        self.operations: list[Operation] = []
        self.running = 0  # sessions
        self.until_ms = 0
        self._random = random

    def begin(self, for_ms: int) -> None:
        """Start the sessions; each ends after so long, with the operation that it is at."""
        simulation, random = self.simulation, self._random
        self.until_ms = simulation.time_ms + for_ms
        names = sorted(simulation.nodes)
        for number in range(self.plan.clients):
            known = tuple(random.sample(names, self.plan.known))
            client = SimulatedClient(simulation, f"c{number}", known, Random(random.getrandbits(64)))
            for _ in range(self.plan.sessions):
                self.running += 1
                Session(self, client, Random(random.getrandbits(64))).pause()


class Session:
    """A user who does one thing after the other."""

    def __init__(self, workload: Workload, client: SimulatedClient, random: Random) -> None:
        self._workload = workload
        self._simulation = workload.simulation
        self._client = client
        self._random = random
        limits = self._simulation.limits
        self._strict = random.random() < 0.5  # in buckets that are not strict themselves
        self._meets = limits.r + limits.w > self._simulation.n  # R and W answers have a replica in common
        self._written: dict[Key, Observation] = {}  # by its own last write of a key
        self._things: dict[Callable[[], Steps], int] = {  # with the weight of each
            self._put_new: 15,
            self._read: 20,
            self._write_over: 20,
            self._write_blindly: 12,
            self._write_after_own: 6,
            self._add_to_set: 14,
            self._delete_over: 7,
            self._delete_blindly: 4,
            self._put_if: 4,
            self._put_and_delete: 4,
            self._touch: 5,
            self._keep_alive: 10,
            self._put_many: 6,
            self._read_many: 6,
        }
        self._kept: Key | None = None  # put once, and touched ever since

    def pause(self) -> None:
        """Think, then do the next thing."""
        think_ms = 1 + int(self._random.random() * self._workload.plan.think_ms)
        self._simulation.at(self._simulation.time_ms + think_ms, self._begin)

    def _begin(self) -> None:
        if self._simulation.time_ms >= self._workload.until_ms:
            self._workload.running -= 1
            return
        (thing,) = self._random.choices(list(self._things), list(self._things.values()))
        steps = thing()
        self._make(steps, next(steps))

    def _make(self, steps: Steps, calls: list[RecordedCall]) -> None:
        """Make these calls; when all have ended, go on."""
        outcomes: list[Outcome] = []

        def ended(operation: Operation, outcome: Outcome) -> None:
            if operation.kind == "put" and isinstance(outcome, Done):
                written = Observation(outcome.context, (operation.value,), operation.end_ms)
                self._written[operation.place] = written
            outcomes.append(outcome)
            if len(outcomes) < len(calls):
                return
            try:
                following = steps.send(outcomes)
            except StopIteration:
                self.pause()
            else:
                self._make(steps, following)

        self._client.call(calls, ended)

    def _put_new(self) -> Steps:
        """Put a key that nobody touches again."""
        bucket = self._random.choice((OPEN, OPEN, STRICT, SHORT))
        ttl_ms = self._random.choice((None, LONG_TTL_MS))
        yield [self._put((bucket, b"new-%d" % len(self._workload.operations)), None, ttl_ms=ttl_ms)]

    def _put_many(self) -> Steps:
        """As `Client.put_many`: new keys and registers at a time, some of them with what was seen last."""
        keys = {self._register() for _ in range(MANY)} | {(OPEN, b"many-%d" % number) for number in range(MANY)}
        yield [self._put(key, self._written.get(key) if self._random.random() < 0.5 else None) for key in sorted(keys)]

    def _read_many(self) -> Steps:
        keys = {self._register() for _ in range(MANY)} | {(OPEN, b"many-%d" % number) for number in range(MANY)}
        yield [self._read_call(key) for key in sorted(keys)]

    def _read(self) -> Steps:
        yield from self._get(self._register())

    def _write_over(self) -> Steps:
        key = self._register()
        if over := (yield from self._get(key)):
            yield [self._put(key, over)]

    def _write_blindly(self) -> Steps:
        yield [self._put(self._register(), None)]

    def _write_after_own(self) -> Steps:
        """Put with the context that the session's own last write gave, if it has written."""
        key = self._register()
        yield [self._put(key, self._written.get(key))]

    def _add_to_set(self) -> Steps:
        key = OPEN, b"set-%d" % self._random.randrange(self._workload.plan.keys)
        if over := (yield from self._get(key)):
            elements = {element for value in over.values for element in value.split(b",")}
            yield [self._put(key, over, elements)]

    def _delete_over(self) -> Steps:
        key = self._register()
        if over := (yield from self._get(key)):
            yield [self._delete(key, over)]

    def _delete_blindly(self) -> Steps:
        yield [self._delete(self._register(), None)]

    def _put_if(self) -> Steps:
        key = self._register()
        if over := (yield from self._get(key)):
            if self._random.random() < 0.5:
                yield [self._put(key, Observation(b"", (), over.since_ms), condition="absent")]
            else:
                yield [self._put(key, over, condition="unchanged")]

    def _put_and_delete(self) -> Steps:
        """Put and delete at a time, with the same context: where the last write wins, one may hide the other."""
        key = LATEST, b"both-%d" % len(self._workload.operations)
        yield [self._put(key, None)]
        if over := self._written.get(key):
            writes = (self._put, self._delete) if self._random.random() < 0.5 else (self._delete, self._put)
            yield [write(key, over) for write in writes]

    def _touch(self) -> Steps:
        yield [self._touched(self._register())]

    def _keep_alive(self) -> Steps:
        """As the session of a web site is: put once, then read and touched as long as it is there."""
        if self._kept is None:
            self._kept = STRICT, b"kept-%d" % len(self._workload.operations)
            yield [self._put(self._kept, None, ttl_ms=self._random.choice(TTLS_MS))]
        elif over := (yield from self._get(self._kept)):
            if over.values:
                yield [self._touched(self._kept, over if self._random.random() < 0.5 else None)]
            else:
                self._kept = None

    def _get(self, key: Key) -> Reading:
        """Read a key; returns what is there, None if the read has failed."""
        call = operation, _ = self._read_call(key)
        (outcome,) = yield [call]
        if not isinstance(outcome, Found | Absent):
            return None
        return Observation(outcome.context, operation.siblings, operation.begin_ms)

    def _read_call(self, key: Key) -> RecordedCall:
        operation = self._operation("get", key, strict=self._strict)
        pr = self._simulation.limits.r if self._strict and key[0] != STRICT else 0
        return operation, make_get(key[1], key[0], pr=pr)

    def _put(
        self,
        key: Key,
        over: Observation | None,
        elements: set[bytes] | None = None,
        condition: Literal["", "absent", "unchanged"] = "",
        ttl_ms: int | None = None,
    ) -> RecordedCall:
        bucket, name = key
        operation = self._operation("put", key, over, strict=self._strict)
        own = b"%s.%d" % (self._client.name.encode(), len(self._workload.operations))
        operation.value = own if elements is None else b",".join(sorted({*elements, own}))
        if ttl_ms is None and bucket != SHORT and elements is None and self._random.random() < 0.05:
            ttl_ms = self._random.choice(TTLS_MS)
        operation.ttl_ms = ttl_ms or (SHORT_TTL_MS if bucket == SHORT else 0)
        context = over.context if over else None
        put = make_put(
            name, ("", operation.value), bucket,
            context=None if condition else context,
            pw=self._simulation.limits.w if self._strict and bucket != STRICT else 0,
            ttl_ms=ttl_ms,
            if_absent=condition == "absent",
            if_context=context if condition == "unchanged" else None,
        )  # fmt: skip
        return operation, put

    def _delete(self, key: Key, over: Observation | None) -> RecordedCall:
        request = make_delete(key[1], key[0], context=over.context if over else None)
        return self._operation("delete", key, over), request

    def _touched(self, key: Key, over: Observation | None = None) -> RecordedCall:
        operation = self._operation("touch", key)
        operation.ttl_ms = self._random.choice(TTLS_MS)
        return operation, make_touch(key[1], key[0], ttl_ms=operation.ttl_ms, context=over.context if over else None)

    def _operation(
        self, kind: OperationKind, key: Key, over: Observation | None = None, *, strict: bool = False
    ) -> Operation:
        operation = Operation(
            client=self._client.name,
            kind=kind,
            bucket=key[0],
            key=key[1],
            context_values=over.values if over else None,
            context_ms=over.since_ms if over else -1,
            strict=self._meets and (strict or key[0] == STRICT),
            begin_ms=self._simulation.time_ms,
            deadline_ms=self._random.choice(self._workload.plan.deadlines_ms),
        )
        self._workload.operations.append(operation)
        return operation

    def _register(self) -> Key:
        bucket = self._random.choice((OPEN, OPEN, STRICT, STRICT, LATEST, SHORT))
        return bucket, b"register-%d" % self._random.randrange(self._workload.plan.keys)
