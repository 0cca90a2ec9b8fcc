"""The client workload: registers, sets, deletes, conditional puts, TTLs and touches, in all kinds of bucket.

Each session performs its actions sequentially. Every put has a unique value.
"""

from collections.abc import Callable, Generator
from random import Random
from typing import Literal, NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from zdynamo.client.api.steps import Pause, StepsTo
from zdynamo.client.api.validation import make_delete, make_get, make_put, make_touch
from zdynamo.client.engine.outcomes import Outcome
from zdynamo.core.settings import NodeLimits
from zdynamo.protocol.client import KEEP_TTL, Absent, Done, Found
from zdynamo.protocol.cluster import Bucket
from zdynamo.simulation.checks.history import Key, Operation, OperationKind
from zdynamo.simulation.clients import BatchClient, RecordedCall, SimulatedClient
from zdynamo.simulation.ranges import RangeReader
from zdynamo.simulation.scripts import Scripts
from zdynamo.simulation.simulator import Simulation

STRICT, LATEST, SHORT, OPEN = "strict", "latest", "short", "default"
SHORT_TTL_MS = 4_000
RANGE_THINK_MS = 600  # Twice the mean pause between two ranges of a client.
MANY = 6  # A batch has up to this many registers, plus this many other keys.
BURST = 20  # The number of keys in a burst. A client would read up to 16 directly, outside the plain lane.
BATCH_KEYS = 12  # Enough for chunks. Some are registers, for which the other clients compete.
BATCH_THINK_MS = 1_200  # Twice the mean pause between two batches.
TTLS_MS = (1_000, 5_000, 20_000)  # For individual puts and touches.
LONG_TTL_MS = 3_000_000  # Longer than a run, and shorter than the largest clock step.


class Observation(NamedTuple):
    """The result of a session's read or write of a key."""

    context: bytes
    values: tuple[bytes, ...]  # The values that the context supersedes.
    since_ms: int  # When the read began, or when the write completed.


Steps = Generator[list[RecordedCall], list[Outcome], None]  # Yields concurrent calls and receives their outcomes.
Reading = Generator[list[RecordedCall], list[Outcome], Observation | None]


def bucket_table(limits: NodeLimits, *, has_strict_bucket: bool) -> tuple[Bucket, ...]:
    return (
        Bucket(LATEST, conflict="lww"),
        Bucket(SHORT, expiry_ms=SHORT_TTL_MS),
        Bucket(STRICT, pr=limits.r, pw=limits.w) if has_strict_bucket else Bucket(STRICT),
    )


class WorkloadPlan(Struct, kw_only=True):
    """The number of clients and the intensity of their load."""

    clients: int = 3
    sessions: int = 2  # of each client
    think_ms: int = 600  # twice the mean pause between two operations of a session
    keys: int = 3  # of each kind
    deadlines_ms: tuple[int, ...] = (500, 1_000, 2_000, 5_000)
    known: int = 2  # Nodes that a client knows initially.
    bursts: int = 0  # The weight of bursts among the other actions, whose weights add up to 133.
    grouped: tuple[str, ...] = ()  # The grouped buckets, of which each client also reads ranges.
    has_strict_bucket: bool = True  # If False, `STRICT` sets neither `pr` nor `pw`.


class Workload:
    """The client sessions and their recorded operations."""

    def __init__(self, simulation: Simulation, random: Random, plan: WorkloadPlan) -> None:
        self.simulation = simulation
        self.plan = plan
        self.operations: list[Operation] = []
        self.clients: list[SimulatedClient] = []
        self.running = 0  # Sessions that have not finished.
        self.until_ms = 0
        self.ranges = RangeReader()
        self._random = random

    def begin(self, for_ms: int) -> None:
        """Start the sessions. After `for_ms`, each stops when its current action completes."""
        simulation, random = self.simulation, self._random
        self.until_ms = simulation.time_ms + for_ms
        names = sorted(simulation.nodes)
        for number in range(self.plan.clients):
            known = tuple(random.sample(names, self.plan.known))
            client = SimulatedClient(  # Random routes would scatter a burst.
                simulation, f"c{number}", known, Random(random.getrandbits(64)), routes_randomly=not self.plan.bursts
            )
            self.clients.append(client)
            for _ in range(self.plan.sessions):
                self.running += 1
                Session(self, client, Random(random.getrandbits(64))).pause()
            if self.plan.grouped:
                Scripts(simulation).start(self._read_ranges(client.name, Random(random.getrandbits(64))), client)
        self._begin_batches(tuple(names), Random(random.getrandbits(64)))

    def _begin_batches(self, names: tuple[str, ...], random: Random) -> None:
        client = BatchClient(self.simulation, "batches", names, random, routes_randomly=random.random() < 0.3)
        self.clients.append(client)
        self.running += 1
        BatchSession(self, client, Random(random.getrandbits(64))).pause()

    def _read_ranges(self, client: str, random: Random) -> StepsTo[None]:
        """Read ranges, and record a strict get of each key that they span."""
        simulation = self.simulation
        while simulation.time_ms < self.until_ms:
            bucket = random.choice(self.plan.grouped)
            keys = [each.key for each in self.operations if each.bucket == bucket and each.is_write]
            begin_ms = simulation.time_ms
            reads = yield from self.ranges.read(bucket, keys, random, random.choice(self.plan.deadlines_ms))
            for key, found in reads.items():
                get = Operation(
                    client=f"{client}, range",
                    kind="get",
                    bucket=bucket,
                    key=key,
                    request=b"range %d" % len(self.operations),
                    strict=simulation.limits.r + simulation.limits.w > simulation.n,
                    begin_ms=begin_ms,
                    end_ms=simulation.time_ms,
                    deadline_ms=simulation.time_ms - begin_ms,  # Only each page has a deadline.
                    outcome="ok",
                    answer="Found" if found else "Absent",
                    answers=1,
                    siblings=tuple(each.value for each in found.siblings) if found else (),
                )
                self.operations.append(get)
            yield Pause(1 + random.random() * RANGE_THINK_MS)


class Session:
    """A simulated user that performs one action at a time."""

    def __init__(self, workload: Workload, client: SimulatedClient, random: Random) -> None:
        self._workload = workload
        self._simulation = workload.simulation
        self._client = client
        self._random = random
        limits = self._simulation.limits
        self._strict = random.random() < 0.5  # Use strict quorums even if the bucket does not require them.
        self._quorums_intersect = limits.r + limits.w > self._simulation.n  # Read and write quorums intersect.
        self._written: dict[Key, Observation] = {}  # The session's last successful put of each key.
        self._actions: dict[Callable[[], Steps], int] = {  # Actions and their weights.
            self._put_new: 15,
            self._read: 20,
            self._overwrite: 20,
            self._write_blindly: 12,
            self._write_after_own: 6,
            self._add_to_set: 14,
            self._delete_with_context: 7,
            self._delete_blindly: 4,
            self._put_if: 4,
            self._put_and_delete: 4,
            self._touch: 5,
            self._keep_alive: 10,
            self._keep_ttl: 4,
            self._put_many: 6,
            self._read_many: 6,
            self._burst: workload.plan.bursts,
        }
        self._think_ms = workload.plan.think_ms
        self._session_key: Key | None = None  # The key that `_keep_alive` maintains.

    def pause(self) -> None:
        """Schedule the next action after a random think time."""
        think_ms = 1 + int(self._random.random() * self._think_ms)
        self._simulation.at(self._simulation.time_ms + think_ms, self._begin)

    def _begin(self) -> None:
        if self._simulation.time_ms >= self._workload.until_ms:
            self._workload.running -= 1
            return
        (action,) = self._random.choices(list(self._actions), list(self._actions.values()))
        steps = action()
        self._submit(steps, next(steps))

    def _submit(self, steps: Steps, calls: list[RecordedCall]) -> None:
        """Submit the calls, and resume `steps` when all have completed."""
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
                self._submit(steps, following)

        self._client.call(calls, ended)

    def _put_new(self) -> Steps:
        """Put a new key that no other operation uses."""
        bucket = self._random.choice((OPEN, OPEN, STRICT, SHORT))
        ttl_ms = self._random.choice((None, LONG_TTL_MS))
        yield [self._put((bucket, self._new_key(b"new")), None, ttl_ms=ttl_ms)]

    def _put_many(self) -> Steps:
        """Put a batch like `Client.put_many`. Some puts carry the context of the session's previous write."""
        keys = self._batch_keys()
        yield [self._put(key, self._written.get(key) if self._random.random() < 0.5 else None) for key in keys]

    def _read_many(self) -> Steps:
        keys = self._batch_keys()
        yield [self._read_call(key) for key in keys]

    def _burst(self) -> Steps:
        """Write and then read many keys with the same options, so that most requests take the plain lane."""
        bucket = self._random.choice((OPEN, OPEN, STRICT, LATEST, SHORT))
        owner = self._random.choice((b"all", self._client.name.encode()))
        keys = [(bucket, self._key(b"burst-" + owner, number)) for number in range(BURST)]
        contexts = self._written if self._random.random() < 0.5 else {}
        deadline_ms = self._random.choice(self._workload.plan.deadlines_ms)
        for make in (lambda key: self._put(key, contexts.get(key)), self._read_call):
            calls = [make(key) for key in keys]
            for operation, _ in calls:
                operation.deadline_ms = deadline_ms
            yield calls

    def _read(self) -> Steps:
        yield from self._get(self._register())

    def _overwrite(self) -> Steps:
        key = self._register()
        if observed := (yield from self._get(key)):
            yield [self._put(key, observed)]

    def _write_blindly(self) -> Steps:
        yield [self._put(self._register(), None)]

    def _write_after_own(self) -> Steps:
        """Put with the context returned by the session's last put of the key, if any."""
        key = self._register()
        yield [self._put(key, self._written.get(key))]

    def _add_to_set(self) -> Steps:
        key = OPEN, b"set-%d" % self._random.randrange(self._workload.plan.keys)
        if observed := (yield from self._get(key)):
            elements = {element for value in observed.values for element in value.split(b",")}
            yield [self._put(key, observed, elements)]

    def _delete_with_context(self) -> Steps:
        key = self._register()
        if observed := (yield from self._get(key)):
            yield [self._delete(key, observed)]

    def _delete_blindly(self) -> Steps:
        yield [self._delete(self._register(), None)]

    def _put_if(self) -> Steps:
        key = self._register()
        if observed := (yield from self._get(key)):
            if self._random.random() < 0.5:
                yield [self._put(key, Observation(b"", (), observed.since_ms), condition="absent")]
            else:
                yield [self._put(key, observed, condition="unchanged")]

    def _put_and_delete(self) -> Steps:
        """Put and delete concurrently with the same context. Under last-write-wins, either may hide the other."""
        key = LATEST, self._new_key(b"both")
        yield [self._put(key, None)]
        if observed := self._written.get(key):
            writes = (self._put, self._delete) if self._random.random() < 0.5 else (self._delete, self._put)
            yield [write(key, observed) for write in writes]

    def _touch(self) -> Steps:
        yield [self._touch_call(self._register())]

    def _keep_alive(self) -> Steps:
        """Model a web session: put a key once, then read and touch it until it expires."""
        if self._session_key is None:
            self._session_key = STRICT, self._new_key(b"kept")
            yield [self._put(self._session_key, None, ttl_ms=self._random.choice(TTLS_MS))]
        elif observed := (yield from self._get(self._session_key)):
            if observed.values:
                yield [self._touch_call(self._session_key, observed if self._random.random() < 0.5 else None)]
            else:
                self._session_key = None

    def _keep_ttl(self) -> Steps:
        """Put a value with a short TTL, and overwrite it with one that must expire at the same time."""
        key = self._random.choice((OPEN, STRICT, LATEST, SHORT)), self._new_key(b"edited")
        first = self._put(key, None, ttl_ms=TTLS_MS[0])
        yield [first]
        if written := self._written.get(key):
            observed = None if key[0] == SHORT else written  # Only this bucket has a TTL for a put that finds no value.
            condition: Literal["", "unchanged"] = "unchanged" if observed and self._random.random() < 0.5 else ""
            operation, put = self._put(key, observed, condition=condition, ttl_ms=SHORT_TTL_MS)
            operation.ttl_from = first[0]
            yield [(operation, replace(put, ttl_ms=KEEP_TTL))]

    def _get(self, key: Key) -> Reading:
        """Read a key and return the observation, or None if the read failed."""
        call = operation, _ = self._read_call(key)
        (outcome,) = yield [call]
        if not isinstance(outcome, Found | Absent):
            return None
        return Observation(outcome.context, operation.siblings, operation.begin_ms)

    def _read_call(self, key: Key) -> RecordedCall:
        operation = self._operation("get", key, strict=self._strict)
        pr = self._simulation.limits.r if self._strict and not self._is_strict_bucket(key[0]) else 0
        return operation, make_get(key[1], key[0], pr=pr)

    def _put(
        self,
        key: Key,
        observed: Observation | None,
        elements: set[bytes] | None = None,
        condition: Literal["", "absent", "unchanged"] = "",
        ttl_ms: int | None = None,
    ) -> RecordedCall:
        bucket, name = key
        operation = self._operation("put", key, observed, strict=self._strict)
        own = b"%s.%d" % (self._client.name.encode(), len(self._workload.operations))
        operation.value = own if elements is None else b",".join(sorted({*elements, own}))
        if ttl_ms is None and bucket != SHORT and elements is None and self._random.random() < 0.05:
            ttl_ms = self._random.choice(TTLS_MS)
        operation.ttl_ms = ttl_ms or (SHORT_TTL_MS if bucket == SHORT else 0)
        context = observed.context if observed else None
        put = make_put(
            name, ("", operation.value), bucket,
            context=None if condition else context,
            pw=self._simulation.limits.w if self._strict and not self._is_strict_bucket(bucket) else 0,
            ttl_ms=ttl_ms,
            if_absent=condition == "absent",
            if_context=context if condition == "unchanged" else None,
        )  # fmt: skip
        return operation, put

    def _delete(self, key: Key, observed: Observation | None) -> RecordedCall:
        request = make_delete(key[1], key[0], context=observed.context if observed else None)
        return self._operation("delete", key, observed), request

    def _touch_call(self, key: Key, observed: Observation | None = None) -> RecordedCall:
        operation = self._operation("touch", key)
        operation.ttl_ms = self._random.choice(TTLS_MS)
        return operation, make_touch(
            key[1], key[0], ttl_ms=operation.ttl_ms, context=observed.context if observed else None
        )

    def _operation(
        self, kind: OperationKind, key: Key, observed: Observation | None = None, *, strict: bool = False
    ) -> Operation:
        operation = Operation(
            client=self._client.name,
            kind=kind,
            bucket=key[0],
            key=key[1],
            context_values=observed.values if observed else None,
            context_ms=observed.since_ms if observed else -1,
            strict=self._quorums_intersect and (strict or self._is_strict_bucket(key[0])),
            begin_ms=self._simulation.time_ms,
            deadline_ms=self._random.choice(self._workload.plan.deadlines_ms),
        )
        self._workload.operations.append(operation)
        return operation

    def _is_strict_bucket(self, bucket: str) -> bool:
        return not self._simulation.limits.sloppy or (bucket == STRICT and self._workload.plan.has_strict_bucket)

    def _register(self) -> Key:
        bucket = self._random.choice((OPEN, OPEN, STRICT, STRICT, LATEST, SHORT))
        return bucket, self._key(b"register", self._random.randrange(self._workload.plan.keys))

    def _batch_keys(self) -> list[Key]:
        registers = {self._register() for _ in range(MANY)}
        return sorted(registers | {(OPEN, b"many-%d" % number) for number in range(MANY)})

    def _new_key(self, name: bytes) -> bytes:
        return self._key(name, len(self._workload.operations))

    def _key(self, name: bytes, number: int) -> bytes:
        return (b"%s/%d" if self._workload.plan.grouped else b"%s-%d") % (name, number)


class BatchSession(Session):
    """A user of `put_many`, `get_many` and `delete_many`, whose requests travel in chunks."""

    def __init__(self, workload: Workload, client: BatchClient, random: Random) -> None:
        super().__init__(workload, client, random)
        self._strict = False  # A chunk has the quorums of its bucket.
        self._think_ms = BATCH_THINK_MS
        self._actions = {self._put_batch: 3, self._read_batch: 2, self._delete_batch: 1}

    def _put_batch(self) -> Steps:
        ttl_ms = self._random.choice((LONG_TTL_MS, LONG_TTL_MS, *TTLS_MS))
        contexts = self._written if self._random.random() < 0.3 else {}
        yield self._batch(lambda key: self._put(key, contexts.get(key), ttl_ms=None if key[0] == SHORT else ttl_ms))

    def _read_batch(self) -> Steps:
        yield self._batch(self._read_call)

    def _delete_batch(self) -> Steps:
        contexts = self._written if self._random.random() < 0.3 else {}
        yield self._batch(lambda key: self._delete(key, contexts.get(key)))

    def _batch(self, make: Callable[[Key], RecordedCall]) -> list[RecordedCall]:
        bucket, registers = self._register()[0], self._workload.plan.keys
        names = (self._key(b"register" if number < registers else b"batch", number) for number in range(BATCH_KEYS))
        calls = [make((bucket, name)) for name in names]
        for operation, _ in calls:
            operation.deadline_ms = calls[0][0].deadline_ms
        return calls
