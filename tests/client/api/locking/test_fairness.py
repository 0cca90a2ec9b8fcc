"""Clients take turns at a lock. They run in virtual time against a table of keys, with a fixed round trip."""

import heapq
from contextlib import suppress
from functools import partial
from itertools import count
from random import Random

import pytest

from zdynamo import errors
from zdynamo.client.api.locking.fairness import Waiter
from zdynamo.client.api.locking.leases import LockRequests
from zdynamo.client.api.locking.queue import STALL_MS
from zdynamo.client.api.locking.turns import LOCKS_MAX, Turns
from zdynamo.client.api.steps import Pause
from zdynamo.protocol.client import Absent, ConditionFailed, Found, Get, Mutated, SiblingValue
from zdynamo.protocol.linearizable import version_context


class Clients:
    def __init__(self, round_trip_ms=2):
        self.now_ms = 0
        self.requests = 0
        self._running = None
        self.keys = {}  # The version, the value and the expiry time.
        self._round_trip_ms = round_trip_ms
        self._random, self._numbers, self._events = Random(0), count(1), []

    def turn(self, hold_ms, turns=None, wait_ms=None):
        """Acquire the lock, hold it and release it. Return the time spent waiting."""
        clock, started_ms = lambda: self.now_ms, self.now_ms
        lock = LockRequests("job", "locks", 60_000, wait_ms, "", 5_000, clock, self._random.random, turns)
        acquisition = lock.begin(wake=partial(self._wake, self._running))
        try:
            lease = yield from lock.acquire(acquisition)
        except errors.LockTimeout:
            yield from lock.end(acquisition)
            raise
        waited_ms = self.now_ms - started_ms
        yield Pause(hold_ms)
        yield from lock.release(lease)
        return waited_ms

    def loop(self, hold_ms, wait_ms=None, turns=None):
        turns = turns or Turns()
        while True:
            try:
                yield from self.turn(hold_ms, turns, wait_ms)
            except errors.LockTimeout:
                yield Pause(20)

    def start(self, steps, after_ms=0, outcome=None):
        heapq.heappush(self._events, (self.now_ms + after_ms, next(self._numbers), steps, outcome))

    def run(self, main, after_ms=0):
        """Run all clients until `main` ends, and return its result."""
        self.start(main, after_ms)
        while True:
            self.now_ms, _, steps, outcome = heapq.heappop(self._events)
            self._running = steps
            try:
                step = steps.send(outcome)
            except StopIteration as ended:
                if steps is main:
                    return ended.value
            else:
                if isinstance(step, Pause):
                    self.start(steps, step.ms)
                else:
                    self.start(steps, self._round_trip_ms, self._execute(step.request))

    def advance(self, for_ms):
        self.run(Pause(each) for each in [for_ms])

    def _wake(self, steps):
        for index, (_, number, paused, outcome) in enumerate(self._events):
            if paused is steps and outcome is None:
                self._events[index] = self.now_ms, number, steps, None
        heapq.heapify(self._events)

    def _execute(self, request):
        self.requests += 1
        self.keys = {key: entry for key, entry in self.keys.items() if entry[2] > self.now_ms}
        version, value, _ = self.keys.get(request.key, (0, b"", 0))
        context = version_context(version, request.key)
        if isinstance(request, Get):
            return Found(b"", context, (SiblingValue("", value, 0, 0),)) if version else Absent(b"", context)
        if request.version != version:
            return ConditionFailed(b"", context)
        if request.operation == "delete":
            del self.keys[request.key]
            return Mutated(b"", 0, 1)
        self.keys[request.key] = (version := next(self._numbers)), request.value, self.now_ms + request.ttl_ms
        return Mutated(b"", version, 1)


@pytest.mark.parametrize(("hold_ms", "within_ms"), [(50, 1_500), (2_000, 4_500)])
@pytest.mark.parametrize("wait_ms", [None, 0])
def test_a_waiter_gets_a_turn_although_a_worker_takes_the_lock_in_a_loop(hold_ms, within_ms, wait_ms):
    clients = Clients(round_trip_ms=0.1)
    clients.start(clients.loop(hold_ms, wait_ms))

    for _ in range(3):
        clients.run(clients.turn(0, wait_ms=within_ms), after_ms=300)

    assert not [key for key in clients.keys if key != b"job"]


@pytest.mark.parametrize(("hold_ms", "within_ms"), [(0, 1_500), (50, 1_500), (300, 1_500), (2_000, 4_500)])
@pytest.mark.parametrize("round_trip_ms", [0.1, 2, 20])
def test_a_waiter_gets_a_turn_although_a_worker_of_its_client_keeps_trying_once(hold_ms, within_ms, round_trip_ms):
    clients, turns = Clients(round_trip_ms), Turns()
    clients.start(clients.loop(hold_ms, wait_ms=0, turns=turns))

    waits_ms = [clients.run(clients.turn(0, turns, wait_ms=30_000), after_ms=310) for _ in range(3)]

    assert max(waits_ms) < within_ms


def test_a_waiter_among_many_workers_waits_for_about_one_turn_of_each():
    clients = Clients()
    for _ in range(6):
        clients.start(clients.loop(300))

    waits_ms = [clients.run(clients.turn(0, wait_ms=10_000), after_ms=100) for _ in range(4)]

    assert max(waits_ms) < 8 * 400  # One turn for each worker, and two more until the reservation is made.


def test_a_longer_wait_replaces_the_reservation_of_a_shorter_one():
    clients = Clients()
    earlier, later = (Waiter("locks", b"job", 5_000, lambda: clients.now_ms, lambda: 0) for _ in range(2))
    clients.run(earlier.on_held(token=1))
    clients.run(later.on_held(token=2))

    for waiter in (later, earlier, later):
        clients.run(waiter.on_held(token=3), after_ms=1_000)

    assert [clients.run(waiter.defer()) for waiter in (earlier, later)] == [False, True]


@pytest.mark.parametrize(("round_trip_ms", "hold_ms"), [(1, 0), (1, 300), (100, 0), (100, 300), (100, 1_000)])
def test_an_uncontended_lock_takes_less_than_a_tenth_longer_than_its_two_writes(round_trip_ms, hold_ms):
    clients, turns = Clients(round_trip_ms), Turns()

    for _ in range(41):
        clients.run(clients.turn(hold_ms, turns))

    assert clients.now_ms < 1.1 * 41 * (2 * round_trip_ms + hold_ms)


def test_waiting_for_a_single_holder_makes_no_reservation():
    clients = Clients()
    clients.start(clients.turn(10_000))
    clients.start(clients.turn(0), after_ms=10)

    clients.advance(5_000)

    assert list(clients.keys) == [b"job"]


def test_the_reservation_of_a_dead_waiter_delays_a_single_attempt_but_does_not_fail_it():
    clients, turns = Clients(), Turns()
    clients.start(waiter := clients.turn(0), after_ms=10)
    clients.run(clients.turn(1_000, turns))
    clients.start(clients.turn(1_000, turns))
    clients.advance(900)
    waiter.close()
    clients.advance(150)

    assert 1_000 <= clients.run(clients.turn(0, turns, wait_ms=0)) < 1_300


def test_the_waiters_of_one_client_take_their_turns_in_order_without_idle_time_or_many_polls():
    clients, turns = Clients(), Turns()
    for _ in range(300):
        clients.start(clients.turn(5, turns))

    waited_ms = clients.run(clients.turn(0, turns))

    assert 300 * 11 <= waited_ms < 300 * 12  # A turn takes 5 ms, a read of the reservation and two writes.
    assert clients.requests <= 301 * 4 and not turns.queues


def test_the_waiters_of_one_client_make_no_reservations_against_each_other():
    clients, turns = Clients(round_trip_ms=60), Turns()
    for _ in range(4):
        clients.start(clients.loop(50, turns=turns))
    clients.advance(5_000)

    assert clients.run(clients.turn(0, turns)) < 5 * 250  # A turn takes 50 ms, a read and two writes.


def test_queued_waiters_keep_their_priority_over_a_worker_that_takes_the_lock_in_a_loop():
    clients, turns = Clients(round_trip_ms=20), Turns()
    for shared in [turns] * 3 + [None]:
        clients.start(clients.loop(50, turns=shared))

    waits_ms = [clients.run(clients.turn(50, turns)) for _ in range(40)]

    assert max(waits_ms) < 2_000


def test_a_burst_of_waiters_is_ranked_by_its_arrival_beside_the_queue_of_another_client():
    clients, busy, burst = Clients(), Turns(), Turns()
    for _ in range(20):
        clients.start(clients.loop(300, turns=busy))
    clients.advance(10_000)
    for _ in range(9):
        clients.start(clients.turn(300, burst))

    assert clients.run(clients.turn(0, burst)) < 30 * 400  # One turn for each earlier waiter.


def test_a_client_gets_a_turn_although_300_tasks_of_another_keep_taking_the_lock():
    clients, turns = Clients(), Turns()
    for _ in range(300):
        clients.start(clients.loop(20, turns=turns))
    clients.advance(10_000)  # Every task has had a turn, and has a ticket for its next one.

    assert max(clients.run(clients.turn(0, wait_ms=5_000), after_ms=300) for _ in range(3)) < 1_500


def test_a_client_gets_turns_although_its_waiters_reach_the_front_just_before_their_time_limit():
    clients, turns, turns_at_ms = Clients(), Turns(), []
    clients.start(clients.loop(300))

    def request():
        with suppress(errors.LockTimeout):
            yield from clients.turn(300, turns, wait_ms=2_000)
            turns_at_ms.append(clients.now_ms)

    for at_ms in range(50, 20_000, 100):
        clients.start(request(), at_ms)
    clients.advance(20_000)

    assert sum(at_ms > 10_000 for at_ms in turns_at_ms) >= 10  # Of about 30 turns.


def test_waiters_that_share_a_client_wait_about_as_long_as_separate_clients():
    clients, turns = Clients(), Turns()
    for shared in [turns] * 7 + [None] * 4:
        clients.start(clients.loop(300, turns=shared))
    clients.advance(20_000)

    assert clients.run(clients.turn(0, turns)) < 14 * 400  # One turn for each of the others, and a few more.


def test_a_queued_waiter_outlasts_an_outage_that_begins_during_its_wait():
    clients, turns = Clients(), Turns()
    clients.start(clients.turn(10_000))
    clients.start(clients.turn(0, turns))
    clients.advance(100)
    queued = clients.turn(0, turns)
    next(queued)

    clients.now_ms += STALL_MS
    next(queued)

    assert isinstance(queued.throw(errors.Unreachable("no node responds")), Pause)


def test_each_queued_waiter_keeps_its_own_time_limit():
    clients, turns = Clients(), Turns()
    clients.start(clients.turn(1_000))
    clients.start(clients.loop(0, wait_ms=500, turns=turns))

    with pytest.raises(errors.LockTimeout):
        clients.run(clients.turn(0, turns, wait_ms=100))

    assert clients.now_ms == 102
    assert clients.run(clients.turn(0, turns)) < 1_200


def test_a_stalled_waiter_delays_its_queue_only_once():
    clients, turns = Clients(), Turns()
    next(clients.turn(0, turns))

    assert [clients.run(clients.turn(0, turns, wait_ms=10_000)) for _ in range(2)] == [STALL_MS + 2, 4]


def test_a_client_forgets_the_least_recently_acquired_lock():
    turns = Turns()
    for number in (1, *range(LOCKS_MAX + 1)):
        turns.begin(("locks", b"%d" % number), 0, 0)
        turns.end(("locks", b"%d" % number), 1_000)

    assert [turns.is_check_due(("locks", key), 1_000) for key in (b"0", b"1")] == [False, True]
