"""The writers of a convergent run. They update counters, sets and maps, and write plain keys for the watches."""

from collections.abc import Callable, Generator
from functools import partial
from itertools import count
from random import Random
from typing import Any

from zdynamo.client.api.convergent import make_counter_add, make_map_update, make_set_update
from zdynamo.client.api.steps import Pause, Steps
from zdynamo.client.api.validation import make_delete, make_get, make_put, make_touch
from zdynamo.client.engine.calls import Call
from zdynamo.client.engine.outcomes import Outcome, fail
from zdynamo.client.values import Value, encode_value, value_of
from zdynamo.core.buckets.catalog import Section
from zdynamo.core.settings import NodeLimits
from zdynamo.errors import RequestError
from zdynamo.protocol.client import Absent, DataRequest, Done, Found, Modified
from zdynamo.protocol.cluster import Bucket, ClusterBucket
from zdynamo.simulation.checks.history import Key, OperationOutcome
from zdynamo.simulation.checks.type_invariants import BASE, INCREMENTS_MAX, Reading, TypedHistory, Update
from zdynamo.simulation.convergent.recorder import KEYS, KINDS, TypeRecorder
from zdynamo.simulation.eventual.workload import LATEST, OPEN
from zdynamo.simulation.scripts import RETRY_MS, call, until_answered
from zdynamo.simulation.simulator import Simulation
from zdynamo.simulation.virtual_driver import address_of

HOT, BRIEF, KEPT = KEYS  # KEPT is not deleted under faults in the typed buckets.
LINEARIZABLE = "exact"
PLAIN_BUCKETS = (OPEN, LATEST, LINEARIZABLE)
PLAIN_KEYS = (*KEYS, b"a/1", b"a/2", b"a/3")
PLAIN_PLACES = tuple((bucket, key) for bucket in PLAIN_BUCKETS for key in PLAIN_KEYS)
SHARED_NAMES = ("x", "y", "z")  # Contended members and fields. Each other name is written by one update.
TTLS_MS = (50, 300, 700)
TTL_RATIOS = dict.fromkeys(PLAIN_KEYS, 0.25) | {BRIEF: 0.75, KEPT: 0}
DEADLINES_MS = (150, 400, 1_000)
LONG_DEADLINE_MS = 2_500
FIRST_TTL_MS, RENEWED_TTL_MS = 1_200, 3_000


def bucket_sections(limits: NodeLimits, *, is_strict: bool, grouped: bool) -> tuple[Section, ...]:
    """Return the buckets of a run. If `is_strict`, the typed buckets set `pr` and `pw`."""
    pr, pw = (limits.r, limits.w) if is_strict else (0, 0)
    latest = Bucket(LATEST, conflict="lww")
    created = partial(ClusterBucket, state="creating", grouped=grouped)
    return (
        created(latest) if grouped else latest,
        created(Bucket(LINEARIZABLE), consistency="linearizable"),
        *(created(Bucket(name, pr=pr, pw=pw, conflict=kind)) for name, kind in KINDS.items()),
    )


class Session:
    """A simulated user that performs one action at a time."""

    def __init__(
        self, name: str, simulation: Simulation, recorder: TypeRecorder, random: Random, *, is_careful: bool = False
    ) -> None:
        """A careful session uses strict quorums, and deadlines that leave time for retries."""
        self._name = name
        self._simulation = simulation
        self._recorder = recorder
        self._random = random
        self._numbers = count(1)
        self._deadlines_ms = (LONG_DEADLINE_MS,) if is_careful else DEADLINES_MS
        limits = simulation.limits
        buckets = (each.settings for each in simulation.buckets if isinstance(each, ClusterBucket))
        self._has_strict_buckets = not limits.sloppy or any(bucket.pw for bucket in buckets)
        self._is_strict = is_careful or random.random() < 0.5  # A delete has no such option.
        self._pr = limits.r if self._is_strict and not self._has_strict_buckets else None
        self._pw = limits.w if self._pr else None
        self._actions: dict[Callable[[], Steps], int] = {
            self._increment: 12,
            self._increment_with_id: 6,
            self._change_elements: 25,
            self._delete_typed: 5,
            self._read_typed: 13,
            self._put_plain: 26,
            self._delete_plain: 8,
        }

    def work(self, until_ms: int, think_ms: int) -> Steps:
        """Perform random actions until a given time, with pauses of up to `think_ms`."""
        while True:
            yield Pause(1 + self._random.random() * think_ms)
            if self._simulation.time_ms >= until_ms:
                return
            (action,) = self._random.choices(list(self._actions), list(self._actions.values()))
            yield from action()

    def read_finally(self, place: Key, values: dict[Key, Value]) -> Steps:
        """Read a key of a converged cluster, and store the result in `values`."""
        begin_ms = self._simulation.time_ms
        found = values[place] = value_of((yield from until_answered(make_get(place[1], place[0]))))
        if history := self._recorder.histories.get(place):
            self._record_reading(history, found.value, begin_ms, is_final=True)

    def empty(self, place: Key, found: Value) -> Steps:
        """Delete a key, or remove all its elements."""
        history = self._recorder.histories.get(place)
        if history is None:
            yield from until_answered(make_delete(place[1], place[0]))
            return
        removed = tuple(found.value) if history.kind != "counter" and self._random.random() < 0.7 else ()
        while (yield from self._update(history, removed=removed, is_delete=not removed)) != "ok":
            yield Pause(RETRY_MS)

    def add_member(self, place: Key, added: list[str]) -> Steps:
        """Add a new member to a set, and append it to `added` once that is acknowledged."""
        name = self._unique()
        if (yield from self._update(self._recorder.histories[place], {name: None}, ttl_ms=0)) == "ok":
            added.append(name)

    def remove_members(self, place: Key, added: list[str]) -> Steps:
        """Wait for the adds that are in flight, and remove the acknowledged members."""
        history = self._recorder.histories[place]
        while any(not update.outcome for update in history.updates):
            yield Pause(RETRY_MS / 4)
        if added:
            yield from self._update(history, removed=tuple(added))

    def increment_via(self, name: str, place: Key, ttl_ms: int, *, w: int | None) -> Steps:
        """Increment a counter through one node."""
        history, has_id = self._recorder.histories[place], self._random.random() < 0.3
        yield from self._update(history, self._next_increment(history), has_id=has_id, ttl_ms=ttl_ms, w=w, via=name)

    def add_expiring(self, place: Key) -> Steps:
        """Add a new increment, member or field with a short TTL."""
        history, name = self._recorder.histories[place], self._unique()
        element = {name: name if history.kind == "map" else None}
        written = self._next_increment(history) if history.kind == "counter" else element
        yield from self._update(history, written, ttl_ms=FIRST_TTL_MS)

    def outlive_ttl(self, place: Key) -> Steps:
        """Touch a key. After its first TTL, update it, which may drop expired elements, and read it."""
        history, simulation = self._recorder.histories[place], self._simulation
        touch = Update(
            client=self._name, ttl_ms=RENEWED_TTL_MS, strict=self._has_strict_buckets, begin_ms=simulation.time_ms
        )
        history.touches.append(touch)
        submitted = self._call(make_touch(place[1], place[0], ttl_ms=touch.ttl_ms))
        outcome = yield submitted
        touch.request = submitted.id
        touch.end_ms, touch.outcome = simulation.time_ms, _classify(outcome)
        touch.found_nothing = isinstance(outcome, Done) and not outcome.changed
        yield Pause(max(0, touch.begin_ms + FIRST_TTL_MS + simulation.limits.clock_skew_ms - simulation.time_ms))
        yield from self.add_expiring(place)
        yield from self._read(history)

    def _increment(self) -> Steps:
        history = self._typed_key("counters")
        if written := self._next_increment(history):
            yield from self._update(history, written)

    def _increment_with_id(self) -> Steps:
        """Repeat an increment until it is acknowledged, and sometimes once more, like a restarted application."""
        history = self._typed_key("counters")
        if written := self._next_increment(history):
            for _ in range(self._random.choice((1, 1, 2))):
                while (yield from self._update(history, written, has_id=True)) != "ok":
                    yield Pause(RETRY_MS)

    def _next_increment(self, history: TypedHistory) -> dict[str, int]:
        number = len({name for update in history.updates for name in update.written})
        return {f"i{number}": self._random.choice((1, 1, -1)) * BASE**number} if number < INCREMENTS_MAX else {}

    def _change_elements(self) -> Steps:
        """Write and remove up to three members or fields in one update."""
        random, history = self._random, self._typed_key("sets", "maps")
        earlier = [name for update in history.updates[-5:] for name in update.written]
        written = {random.choice((*SHARED_NAMES, *[self._unique()] * 3)) for _ in range(random.choice((0, 1, 1, 2)))}
        removed = {random.choice((*SHARED_NAMES, *earlier))} - written if not written or random.random() < 0.3 else ()
        values = {name: self._unique() if history.kind == "map" else None for name in sorted(written)}
        yield from self._update(history, values, tuple(removed))
        if written and random.random() < 0.25:  # The next coordinator may not have received the write yet.
            yield from self._update(history, removed=(min(written),))

    def _delete_typed(self) -> Steps:
        """Delete a key. Increment a counter before and afterwards, because its slots outlive a concurrent delete."""
        bucket, key = self._random.choice(("counters", *KINDS)), self._random.choice((HOT, HOT, BRIEF))
        history = self._recorder.histories[bucket, key]
        for is_delete in (False, True, False):
            if is_delete:
                yield from self._update(history, is_delete=True)
            elif bucket == "counters" and (written := self._next_increment(history)):
                yield from self._update(history, written)

    def _read_typed(self) -> Steps:
        yield from self._read(self._typed_key(*KINDS))

    def _read(self, history: TypedHistory) -> Steps:
        begin_ms = self._simulation.time_ms
        get = self._call(make_get(history.place[1], history.place[0], pr=self._pr))
        outcome = yield get
        if isinstance(outcome, Found | Absent):
            is_strict = self._has_strict_buckets or self._is_strict
            self._record_reading(
                history, value_of(outcome).value, begin_ms, strict=is_strict, is_get=True, request=get.id
            )

    def _put_plain(self) -> Steps:
        bucket, key = self._random.choice(PLAIN_PLACES)
        yield self._call(make_put(key, encode_value(self._unique()), bucket, ttl_ms=self._ttl_ms(key) or None))

    def _delete_plain(self) -> Steps:
        bucket, key = self._random.choice(PLAIN_PLACES)
        yield self._call(make_delete(key, bucket))

    def _update(
        self,
        history: TypedHistory,
        written: dict[str, Any] | None = None,
        removed: tuple[str, ...] = (),
        *,
        is_delete: bool = False,
        has_id: bool = False,
        ttl_ms: int | None = None,
        w: int | None = None,
        via: str = "",
    ) -> Generator[Call[Any], Outcome, OperationOutcome]:
        """Perform and record one call, and return its outcome. By default, the TTL is random."""
        if ttl_ms is None:
            ttl_ms = self._ttl_ms(history.place[1], is_counter=history.kind == "counter") if written else 0
        update = Update(
            client=self._name,
            written=written or {},
            removed=removed,
            is_delete=is_delete,
            ttl_ms=ttl_ms,
            w=w,
            strict=not w and (self._has_strict_buckets or (self._is_strict and not is_delete)),
            begin_ms=self._simulation.time_ms,
        )
        history.updates.append(update)
        submitted = self._call(self._request(history, update, has_id))
        submitted.only_at = via and address_of(via)
        outcome = yield submitted
        update.request, update.attempts = submitted.id, self._recorder.attempts[submitted.id]
        update.end_ms, update.outcome = self._simulation.time_ms, _classify(outcome)
        update.found_nothing = isinstance(outcome, Done) and not outcome.changed
        if isinstance(outcome, Modified) and history.kind == "counter":
            self._record_reading(history, outcome.total, update.begin_ms)
        return update.outcome

    def _request(self, history: TypedHistory, update: Update, has_id: bool) -> DataRequest:
        bucket, key = history.place
        if update.is_delete:
            return make_delete(key, bucket)
        options: dict[str, Any] = {"ttl_ms": update.ttl_ms or None, "w": update.w, "pw": None if update.w else self._pw}
        if history.kind == "set":
            return make_set_update(key, bucket, add=list(update.written), remove=update.removed, **options)
        if history.kind == "map":
            return make_map_update(key, bucket, fields=update.written, remove=update.removed, **options)
        ((name, amount),) = update.written.items()
        return make_counter_add(key, bucket, amount=amount, id=name if has_id else None, **options)

    def _record_reading(self, history: TypedHistory, value: Any, begin_ms: int, **fields: Any) -> None:
        end_ms = self._simulation.time_ms
        history.readings.append(Reading(client=self._name, value=value, begin_ms=begin_ms, end_ms=end_ms, **fields))

    def _typed_key(self, *buckets: str) -> TypedHistory:
        key = self._random.choice((HOT, HOT, KEPT, KEPT, BRIEF))
        return self._recorder.histories[self._random.choice(buckets), key]

    def _ttl_ms(self, key: bytes, *, is_counter: bool = False) -> int:
        """Choose a TTL or zero. In a counter, one TTL could excuse the loss of any increment, so only BRIEF has any."""
        expires = self._random.random() < (0 if is_counter and key != BRIEF else TTL_RATIOS[key])
        return self._random.choice(TTLS_MS) if expires else 0

    def _call(self, request: DataRequest) -> Call[Any]:
        return call(request, self._random.choice(self._deadlines_ms))

    def _unique(self) -> str:
        return f"{self._name}-{next(self._numbers)}"


def _classify(outcome: Outcome) -> OperationOutcome:
    """Classify the outcome of an update as an application would."""
    if isinstance(outcome, Done | Modified):
        return "ok"
    try:
        fail(outcome)
    except RequestError as error:
        return "unknown" if error.may_be_applied else "nothing"
