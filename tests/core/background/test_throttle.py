"""Background work runs at the highest rate that does not slow clients, and never below the minimum."""

from itertools import takewhile
from random import Random

import pytest

from zdynamo.core.background.throttle import (
    DEBT_MS_MAX,
    INTERVAL_MS,
    INTERVAL_MS_MAX,
    PAUSE_MS_MAX,
    RATE_RANGE,
    TRANSFER_FLOOR,
    Account,
    Throttle,
)

MIB = 2**20
MOST = 32 * MIB


class Loop:
    """Closed-loop clients and unlimited background work on one node."""

    def __init__(self, *, clients: int = 10, usual_ms: int = 4, slowed_from: float = MOST / 4, works: bool = True):
        self.throttle = Throttle(MOST)
        self.budget = Account(self.throttle)
        self.clients = clients
        self.usual_ms = usual_ms
        self.slowed_from = slowed_from  # Bytes per second above which latency grows in proportion to the rate.
        self.works = works
        self.now_ms = 0
        self.moved = 0
        self.answers = 0
        self._random = Random(1)
        self._rest_until_ms = 0
        self._moved_at: list[tuple[int, int]] = []

    def run(self, for_ms: int) -> None:
        for _ in range(for_ms):
            self.now_ms += 1
            self._answer()
            if self.works and self.now_ms >= self._rest_until_ms:
                self._work()

    def rate(self, over_ms: int) -> float:
        """Return the average bytes per second over the most recent period."""
        lately = takewhile(lambda moved: moved[0] > self.now_ms - over_ms, reversed(self._moved_at))
        return sum(size for _, size in lately) * 1000 / over_ms

    def _answer(self) -> None:
        slowed = max(1.0, self.rate(100) / self.slowed_from) if self.slowed_from else 1.0
        took_ms = self.usual_ms * slowed
        for _ in range(self.clients):
            if self._random.random() < 1 / took_ms:
                self.answers += 1
                self.throttle.answered(round(took_ms), self.now_ms)

    def _work(self) -> None:
        pause_ms = self.budget.pause_ms(self.now_ms)
        if pause_ms:
            self._rest_until_ms = self.now_ms + pause_ms
            return
        self.budget.spend(64 * 1024)
        self.moved += 64 * 1024
        self._moved_at = [*self._moved_at[-600:], (self.now_ms, 64 * 1024)]


def test_without_clients_the_rate_is_the_maximum() -> None:
    loop = Loop(clients=0)

    loop.run(3_000)

    assert loop.rate(1_000) == pytest.approx(MOST, rel=0.05)


def test_unaffected_clients_do_not_reduce_the_rate() -> None:
    loop = Loop(slowed_from=0)
    loop.works = False
    loop.run(2_000)

    loop.works = True
    loop.run(3_000)

    assert loop.rate(1_000) == pytest.approx(MOST, rel=0.05)


@pytest.mark.parametrize("slowed_from", [MOST / 4, MOST / 16, MOST / 32])
def test_the_rate_settles_where_client_latency_starts_to_rise(slowed_from: float) -> None:
    loop = Loop(usual_ms=10, slowed_from=slowed_from)
    loop.works = False
    loop.run(2_000)
    loop.answers = 0
    loop.run(2_000)
    before = loop.answers

    loop.works = True
    loop.run(4_000)
    loop.answers = 0
    loop.run(4_000)

    assert loop.answers / 2 > 0.7 * before
    assert slowed_from / 2 < loop.rate(2_000) < 2 * slowed_from


@pytest.mark.parametrize("clients", [1, 2, 4])
def test_starved_clients_are_not_mistaken_for_an_idle_node(clients: int) -> None:
    loop = Loop(clients=clients, usual_ms=10, slowed_from=MOST / 32)
    loop.works = False
    loop.run(3_000)
    loop.answers = 0
    loop.run(2_000)
    before = loop.answers / 2

    loop.works = True
    loop.run(10_000)
    loop.answers = 0
    loop.run(4_000)

    assert loop.answers / 4 > 0.6 * before


def test_a_few_fast_requests_do_not_reduce_the_rate() -> None:
    throttle = Throttle(MOST)

    for now_ms in range(0, 5_000, 100):
        throttle.transfers.spend(1)
        throttle.answered(5, now_ms)

    assert throttle.bytes_per_s == MOST


def test_the_rate_starts_at_the_floor_without_a_latency_baseline() -> None:
    """A wiped node has background work from its start."""
    loop = Loop(usual_ms=10, slowed_from=MOST / 8)

    loop.run(6_000)

    assert loop.throttle._baseline_ms == pytest.approx(10, abs=1)
    assert loop.rate(2_000) > MOST / 16


def test_high_latency_at_the_floor_becomes_the_new_baseline() -> None:
    loop = Loop(slowed_from=0)
    loop.run(2_000)

    loop.usual_ms *= 10
    loop.run(1_000)
    at_once = loop.throttle.bytes_per_s
    loop.run(20_000)

    assert at_once < MOST / 8
    assert loop.rate(1_000) == pytest.approx(MOST, rel=0.05)


@pytest.mark.slow
def test_the_rate_never_falls_below_the_floor() -> None:
    loop = Loop(slowed_from=1)  # Any background work slows the clients.

    loop.run(20_000)

    assert loop.moved >= 0.9 * MOST / RATE_RANGE * 20


@pytest.mark.parametrize(("clients", "share"), [(0, 1), (10, TRANSFER_FLOOR)])
def test_transfers_keep_their_floor_and_stay_within_the_maximum(clients: int, share: float) -> None:
    loop = Loop(clients=clients, slowed_from=MOST / 32)
    transfers = loop.budget = loop.throttle.transfers

    loop.run(1_500)

    assert loop.rate(1_000) == pytest.approx(MOST * share, rel=0.05)
    assert transfers.page_bytes(3_000, loop.now_ms) == pytest.approx(3_000 * share, abs=1)


def shares_used(throttle, step_bytes):
    """Run unlimited work on each account, and return the share of the maximum rate that each has used."""
    moved = dict.fromkeys(step_bytes, 0)
    for now_ms in range(INTERVAL_MS_MAX):
        for account, size in step_bytes.items():
            while not account.pause_ms(now_ms):
                account.spend(size)
                moved[account] += size
    return [size / MOST for size in moved.values()]


def test_every_account_keeps_its_floor_at_the_minimum_rate() -> None:
    throttle = Throttle(MOST)
    throttle.bytes_per_s = MOST / RATE_RANGE

    shares = shares_used(throttle, {throttle.transfers: 2**16, Account(throttle): 2**13, Account(throttle): 2**10})

    assert shares == pytest.approx([1 / 4, 1 / 64, 1 / 64], rel=0.02)


def test_accounts_share_the_maximum_rate_whatever_their_order_and_the_size_of_their_steps() -> None:
    throttle = Throttle(MOST)

    shares = shares_used(throttle, {Account(throttle): 2**17, Account(throttle): 2**14, throttle.transfers: 2**16})

    spare = (1 - 1 / 4 - 2 / 64) / 3
    assert shares == pytest.approx([1 / 64 + spare, 1 / 64 + spare, 1 / 4 + spare], rel=0.02)


def test_the_rate_recovers_soon_after_clients_leave() -> None:
    loop = Loop(slowed_from=MOST / 32)
    loop.run(3_000)

    loop.clients = 0
    loop.run(2 * INTERVAL_MS_MAX)

    assert loop.throttle.bytes_per_s == MOST


def test_one_extra_millisecond_is_not_a_slowdown() -> None:
    throttle = Throttle(MOST)
    for now_ms in range(0, 10 * INTERVAL_MS):
        throttle.answered(1, now_ms)

    for now_ms in range(10 * INTERVAL_MS, 20 * INTERVAL_MS):
        throttle.transfers.spend(1_000)
        throttle.answered(3, now_ms)

    assert throttle.bytes_per_s == MOST


def test_a_small_debt_delays_other_work_only_by_its_size() -> None:
    throttle = Throttle(1_000_000)
    large = Account(throttle)

    large.spend(500_000)
    Account(throttle).spend(50_000)

    assert large.pause_ms(500) == 50


def test_serving_peers_does_not_starve_local_background_work() -> None:
    account = Account(Throttle(MIB))

    account.spend(300 * MIB)
    rested_ms = 0
    while pause_ms := account.pause_ms(rested_ms):
        rested_ms += pause_ms

    assert rested_ms == DEBT_MS_MAX


def test_the_delay_is_bounded() -> None:
    account = Account(Throttle(1_000))

    account.spend(MIB)

    assert account.pause_ms(0) == PAUSE_MS_MAX


def test_a_very_high_latency_counts_as_slow() -> None:
    throttle = Throttle(MOST)

    for now_ms in range(INTERVAL_MS + 1):
        throttle.transfers.spend(1)
        throttle.answered(10**9, now_ms)

    assert throttle.bytes_per_s == MOST / RATE_RANGE
