"""A key watch and a prefix watch in every type of bucket, and the thread that writes and checks their keys.

The thread alternates between a burst of writes and a comparison of every watch's view with gets. Two rules keep a
resync from concealing a missed change. No fault starts during a comparison, and each watch is replaced, by one that
resumes from its `known` versions, before its first periodic resync.
"""

import random
import threading
import time
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from typing import Any, Literal

from fault_tests.experiment.history import COUNTER, LWW, MAP, MERGE, SET, SLOPPY, Recorder, WatchCheck
from fault_tests.experiment.plan import WatchPlan
from fault_tests.workloads.clients import LoadClient
from fault_tests.workloads.type_workers import CREATE_DEADLINE_MS, create_typed_buckets
from fault_tests.workloads.workers import PacedWorker, running
from zdynamo.client import Client, Value
from zdynamo.errors import RequestError, ZdynamoError
from zdynamo.simulation.checks.history import Key
from zdynamo.simulation.checks.watch_invariants import Delivery, WatchHistory, converged, ordered

LINEARIZABLE = "watched-linearizable"
BUCKETS = (SLOPPY, LWW, MERGE, LINEARIZABLE, COUNTER, SET, MAP)
PREFIX = "watched/"
TTL_MS = 1_500
SKEW_MS = 500  # The default of `limits.clock_skew_ms`.
CONVERGE_SECONDS = 60.0
RESUME_SECONDS = 120.0  # With a burst and a comparison, this stays below the period of the resync, five minutes.
POLL_SECONDS = 0.2
NAMES = 4  # The number of distinct members, fields and merged entries.

Change = Literal["put", "delete", "expiry"]
CHANGES: tuple[Change, ...] = ("put", "delete", "expiry")


class View:
    """The recent events of one watch, which the simulator's checks examine. Thread-safe."""

    def __init__(self, history: WatchHistory) -> None:
        self._lock = threading.Lock()
        self._history = history
        self._expires_ms: dict[bytes, int] = {}  # Of the last value of each key.
        self._events = Counter[str]()
        self._errors: list[str] = []

    def apply(self, event: Delivery) -> None:
        """Add an event, whose `at_ms` is a Unix time."""
        with self._lock:
            self._history.deliveries.append(event)
            is_expiry = event.type == "delete" and 0 < self._expires_ms.get(event.key, 0) <= event.at_ms + SKEW_MS
            self._events["expiry" if is_expiry else event.type] += 1
            self._expires_ms[event.key] = event.found.expires_ms if event.found else 0

    def fail(self, error: str) -> None:
        with self._lock:
            self._errors.append(error)

    def differences(self, values: Mapping[Key, Value]) -> list[str]:
        """Describe how the view differs from the results of gets."""
        with self._lock:
            return [violation.what for violation in converged(self._history, values)]

    def drain(self) -> tuple[dict[str, int], list[str]]:
        """Return and reset the event counts and the problems. Keep only the events that later checks depend on."""
        with self._lock:
            events, problems = dict(self._events), [*self._errors, *(each.what for each in ordered(self._history))]
            self._events, self._errors = Counter(), []
            last = {(event.type, event.key): at for at, event in enumerate(self._history.deliveries)}
            self._history.deliveries = [self._history.deliveries[at] for at in _positions_to_keep(last)]
        return events, problems


def _positions_to_keep(last: dict[tuple[str, bytes], int]) -> list[int]:
    """Return the positions of the last event of each type and key, except for deletes that a put follows."""
    return sorted(at for (kind, key), at in last.items() if kind != "delete" or at > last.get(("put", key), at))


class Watcher:
    """A watch on one key, or on the prefix of several keys, and the thread that applies its events to a view."""

    def __init__(self, db: Client, bucket: str, keys: Sequence[str], *, is_prefix: bool) -> None:
        self.name = f"{bucket} {'prefix' if is_prefix else 'key'}"
        self.bucket = bucket
        self.keys = keys
        key = (PREFIX if is_prefix else keys[0]).encode()
        self.view = View(WatchHistory(name=self.name, bucket=bucket, key=key, is_prefix=is_prefix))
        self._db = db
        self._target: dict[str, Any] = {"prefix": PREFIX} if is_prefix else {"key": keys[0]}
        self._open(None)

    def resume(self) -> None:
        """Replace the watch with a new one that continues from the delivered versions."""
        self.close()
        self._open(self._watch.known)

    def close(self) -> None:
        self._watch.close()
        self._thread.join()

    def _open(self, known: dict[bytes, str] | None) -> None:
        self._watch = self._db.watch(**self._target, bucket=self.bucket, known=known)
        self._thread = threading.Thread(target=self._consume, name=f"watch {self.name}", daemon=True)
        self._thread.start()

    def _consume(self) -> None:
        try:
            for event in self._watch:
                at_ms = int(time.time() * 1000)
                self.view.apply(Delivery(at_ms, event.type, event.key or b"", event.version or "", event.found))
        except ZdynamoError as error:
            self.view.fail(f"the watch ended with {type(error).__name__}: {error}")


class WatchWorker(PacedWorker):
    """Makes one write in each step, and compares the views at the end of each burst."""

    def __init__(
        self, db: Client, watchers: Sequence[Watcher], recorder: Recorder, plan: WatchPlan, gate: threading.Lock,
        seed: int,
    ) -> None:  # fmt: skip
        super().__init__("watches", random.Random(f"{seed}/watches"), 1 / plan.rate, int(2_000 * CONVERGE_SECONDS))
        self._db = db
        self._watchers = watchers
        self._recorder = recorder
        self._gate = gate
        self._keys = [(bucket, key) for bucket in BUCKETS for key in watched_keys(plan)]
        self._bursts = self._sequence = 0
        self._burst: list[tuple[str, str, Change]] = []  # The remaining writes, in reverse order.
        self._expired_at_s = 0.0
        self._resume_at_s = time.monotonic() + RESUME_SECONDS

    def step(self) -> None:
        if not self._burst:
            self._plan_burst()
        with suppress(RequestError):  # The comparison does not depend on the outcome.
            self._write(*self._burst.pop())
        if not self._burst:
            self.compare()

    def compare(self) -> None:
        """Wait until the last TTL has passed and every view matches, and record the results."""
        time.sleep(max(0.0, self._expired_at_s - time.monotonic()))
        with self._gate:
            begin_ms, waiting = self._recorder.now_ms(), list(self._watchers)
            while waiting:
                is_last = self._recorder.now_ms() > begin_ms + CONVERGE_SECONDS * 1000
                waiting = [watcher for watcher in waiting if not self._record_if_done(watcher, begin_ms, is_last)]
                time.sleep(POLL_SECONDS if waiting else 0)
        if time.monotonic() > self._resume_at_s:
            self._resume_at_s = time.monotonic() + RESUME_SECONDS
            for watcher in self._watchers:
                watcher.resume()

    def _record_if_done(self, watcher: Watcher, begin_ms: float, is_last: bool) -> bool:
        try:
            values = {(watcher.bucket, key.encode()): self._db.get(key, bucket=watcher.bucket) for key in watcher.keys}
            differences = watcher.view.differences(values)
        except RequestError as error:
            differences = [f"get failed: {error}"]
        if differences and not is_last:
            return False
        events, problems = watcher.view.drain()
        problems += differences
        end_ms = self._recorder.now_ms()
        self._recorder.add(
            WatchCheck(watch=watcher.name, begin_ms=begin_ms, end_ms=end_ms, events=events, problems=problems)
        )
        return True

    def _plan_burst(self) -> None:
        """Plan random puts and then one last change of each key. The last change rotates from burst to burst."""
        self._bursts += 1
        last = [(*key, CHANGES[(self._bursts + at) % len(CHANGES)]) for at, key in enumerate(self._keys)]
        self._random.shuffle(last)
        puts = self._random.choices(self._keys, k=self._random.randrange(2 * len(self._keys)))
        self._burst = [*last, *((bucket, key, CHANGES[0]) for bucket, key in puts)]

    def _write(self, bucket: str, key: str, change: Change) -> None:
        if change != "put":  # A counter, set or map expires as a whole only if it was empty before.
            self._db.delete(key, bucket=bucket)
        if change == "put":
            self._put(bucket, key, None)
        elif change == "expiry":
            try:
                self._put(bucket, key, TTL_MS)
            finally:
                self._expired_at_s = time.monotonic() + TTL_MS / 1000

    def _put(self, bucket: str, key: str, ttl_ms: int | None) -> None:
        self._sequence += 1
        name, other = (f"name-{number}" for number in self._random.sample(range(NAMES), 2))
        if bucket == COUNTER:
            self._db.counter_add(key, bucket=bucket, ttl_ms=ttl_ms)
        elif bucket == SET:
            self._db.set_update(key, bucket=bucket, add=[name], remove=[other], ttl_ms=ttl_ms)
        elif bucket == MAP:
            self._db.map_update(key, {name: self._sequence}, bucket=bucket, remove=[other], ttl_ms=ttl_ms)
        else:
            self._db.put(key, {name: self._sequence}, bucket=bucket, ttl_ms=ttl_ms)


def watched_keys(plan: WatchPlan) -> list[str]:
    return [f"{PREFIX}{number}" for number in range(plan.keys)]


@contextmanager
def watch_load(
    plan: WatchPlan, clients: Sequence[LoadClient], recorder: Recorder, gate: threading.Lock, seed: int
) -> Iterator[None]:
    """Create the buckets, run the watches and the writer within the context, and then compare the views once more.

    The writer holds `gate` during each comparison. Raises: RequestError, and the exceptions of `running`.
    """
    writer, reader, keys = clients[0].client, clients[-1].client, watched_keys(plan)
    create_typed_buckets(writer)
    writer.create_bucket(LINEARIZABLE, consistency="linearizable", deadline_ms=CREATE_DEADLINE_MS)
    with ExitStack() as stack:
        watchers = [
            stack.enter_context(closing(Watcher(reader, bucket, keys if is_prefix else keys[:1], is_prefix=is_prefix)))
            for bucket in BUCKETS
            for is_prefix in (False, True)
        ]
        worker = WatchWorker(writer, watchers, recorder, plan, gate, seed)
        with running([worker]):
            yield
        worker.compare()
