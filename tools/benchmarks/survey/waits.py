"""Scenarios in which clients of zdynamo or etcd wait for a lock or a change."""

import random
import threading
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from queue import SimpleQueue
from statistics import quantiles

from benchmarks.survey.store import TIMEOUT_SECONDS, VALUE, Bucket, Call, Lock, Store, expect, names, unused_name
from benchmarks.systems.system import SystemFailed

TURNS = 20  # Per client of a contended lock.
TURN_SECONDS = 0.005
PAUSE_SECONDS_MAX = 0.1  # Between a client's turns.
WAITER_SECONDS = 2.0  # Then a waiter gives up.
LONG_TURN_SECONDS = 0.45  # Five clients hold the lock while the others wait.
FAN_OUT_PAUSE_SECONDS = 0.03


def lock_uncontended(store: Store[Bucket], _: int) -> Iterator[Call]:
    lock, other = _create_locks(store, 2)

    def call(_: int) -> None:
        lock.acquire()
        lock.release()

    yield call
    other.acquire()  # Fails unless the lock was released.
    other.release()


def lock_handover(store: Store[Bucket], hold_ms: int) -> Iterator[Call]:
    locks = _create_locks(store, 2)

    def call(_: int) -> float:
        holder, waiter = locks
        acquired = pool.submit(waiter.acquire)
        time.sleep(hold_ms / 1000 * random.uniform(0.7, 1.3))  # The release has no fixed phase in the waiter's timers.
        if acquired.done():
            acquired.result()
            raise SystemFailed("two clients held a lock")
        acquired_at = pool.submit(time.perf_counter)  # The pool's only thread runs this next.
        released_at = time.perf_counter()
        holder.release()
        locks.reverse()
        wait_s = acquired_at.result() - released_at
        acquired.result()
        return wait_s

    with ThreadPoolExecutor(1) as pool:
        locks[0].acquire()
        yield call
        locks[0].release()


def lock_contended(store: Store[Bucket], clients: int) -> Iterator[Call]:
    locks = _create_locks(store, clients)
    inside = threading.Lock()

    def work(lock: Lock) -> list[float]:
        waits = []
        for _ in range(TURNS):
            time.sleep(random.uniform(0, PAUSE_SECONDS_MAX))
            waits.append(_take_turn(inside, lock))
        return waits

    with ThreadPoolExecutor(clients) as pool:
        yield lambda _: quantiles([wait for waits in pool.map(work, locks) for wait in waits], n=10)[-1]


def lock_waiters(store: Store[Bucket], waiters: int) -> Iterator[Call]:
    """Let clients wait for a fixed time, during which the lock is handed over a few times."""
    locks = _create_locks(store, waiters, WAITER_SECONDS)
    inside = threading.Lock()

    def try_turn(lock: Lock) -> bool:
        with suppress(TimeoutError), _holding(inside, lock):
            time.sleep(LONG_TURN_SECONDS)
            return True
        return False

    def call(_: int) -> None:
        if sum(pool.map(try_turn, locks)) < min(2, waiters):
            raise SystemFailed("a released lock reached no waiter")

    with ThreadPoolExecutor(waiters) as pool:
        yield call


def _create_locks(store: Store[Bucket], clients: int, wait_s: float = TIMEOUT_SECONDS) -> list[Lock]:
    """Return the same lock for each of several clients."""
    name = unused_name()
    return [store.client(number).lock(name, wait_s) for number in range(clients)]


def _take_turn(inside: threading.Lock, lock: Lock) -> float:
    """Hold a lock briefly, and return the wait for it in seconds."""
    started = time.perf_counter()
    with _holding(inside, lock):
        wait_s = time.perf_counter() - started
        time.sleep(TURN_SECONDS)
    return wait_s


@contextmanager
def _holding(inside: threading.Lock, lock: Lock) -> Iterator[None]:
    """Hold `lock`, and check with `inside` that no other client does. Raises: SystemFailed."""
    lock.acquire()
    if not inside.acquire(blocking=False):
        raise SystemFailed("two clients held a lock")
    yield
    inside.release()
    lock.release()


def watch_latency(store: Store[Bucket], pause_ms: int) -> Iterator[Call]:
    yield from _put_and_wait(store, [store.bucket("lin")], pause_ms / 1000)


def watch_fan_out(store: Store[Bucket], watchers: int) -> Iterator[Call]:
    yield from _put_and_wait(store, list(map(store.client, range(watchers))), FAN_OUT_PAUSE_SECONDS)


def watch_burst(store: Store[Bucket], size: int) -> Iterator[Call]:
    bucket = store.bucket("lin")
    prefix = unused_name()

    def call(_: int) -> None:
        bucket.put_many(names(size, prefix + unused_name()))
        _wait_for(arrivals, VALUE, size)

    with _watching([bucket], prefix) as arrivals:
        yield call


def _put_and_wait(store: Store[Bucket], watchers: Sequence[Bucket], pause_s: float) -> Iterator[Call]:
    """Time each put of a key until all watchers have its event."""
    key = unused_name()

    def call(index: int) -> float:
        time.sleep(pause_s)
        started = time.perf_counter()
        store.bucket("lin").put(key, b"%d" % index)
        return _wait_for(arrivals, b"%d" % index, len(watchers)) - started

    with _watching(watchers, key) as arrivals:
        yield call


@contextmanager
def _watching(watchers: Sequence[Bucket], prefix: bytes) -> Iterator[SimpleQueue[tuple[object, float]]]:
    """Yield a queue that receives each watcher's values, with their times of arrival."""
    arrivals: SimpleQueue[tuple[object, float]] = SimpleQueue()

    def forward(values: Iterator[object]) -> None:
        for value in values:
            arrivals.put((value, time.perf_counter()))

    with ThreadPoolExecutor(len(watchers)) as pool, ExitStack() as watches:
        for watcher in watchers:
            pool.submit(forward, watches.enter_context(watcher.watch(prefix)))
        yield arrivals


def _wait_for(arrivals: SimpleQueue[tuple[object, float]], value: bytes, events: int) -> float:
    """Wait for several events with the same value, and return the time of the last."""
    values, times = zip(*(arrivals.get(timeout=TIMEOUT_SECONDS) for _ in range(events)), strict=True)
    expect(set(values), {value})
    return float(max(times))
