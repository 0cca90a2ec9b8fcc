"""Reaping and stripping wait for the throttle, but keep up with the records that enter the tombstone index."""

import pytest
from msgspec.structs import replace
from support.nodes import WALL_MS, LoneNode, view
from support.tombstones import advance_clocks, run, sole_owner, store_records

from zdynamo.core.events import Tick
from zdynamo.core.settings import NodeLimits
from zdynamo.core.tombstone_gc.pace import CREDIT_MAX, KEY_BYTES, KEYS_PER_STEP_MAX
from zdynamo.core.tombstone_gc.stripping import BACKLOG_MS, OVERDUE_MS

KEYS_PER_S = 100
THROTTLED = NodeLimits(reap_interval_ms=500, background_bytes_per_s=KEYS_PER_S * KEY_BYTES)
WAVE = CREDIT_MAX + 600


def run_confirmed(node, for_ms):
    for _ in range(for_ms // 500):
        node.confirm_clock()
        run(node, 500)


def test_a_wave_is_reaped_at_the_rate_of_the_throttle_and_is_not_stripped_meanwhile():
    node = sole_owner(limits=THROTTLED)
    store_records(node, b"wave", WAVE, expires_ms=WALL_MS - OVERDUE_MS + 2_000)

    run(node, 2_000)
    early = node.counter("tombstones.reaped")
    run(node, 10_000)

    assert CREDIT_MAX <= early <= CREDIT_MAX + 2 * KEYS_PER_S + KEYS_PER_STEP_MAX
    assert (node.counter("tombstones.reaped"), node.counter("expired.stripped")) == (WAVE, 0)


def test_reaping_keeps_up_with_steady_deletes_above_the_rate_of_the_throttle():
    node = sole_owner(limits=replace(THROTTLED, background_bytes_per_s=1024))

    for second in range(6):
        store_records(node, b"second-%d" % second, 3 * KEYS_PER_S, tombstone=True)
        run(node, 1_000)
    run(node, 2_000)

    assert node.counter("tombstones.reaped") == 18 * KEYS_PER_S


@pytest.mark.parametrize("counter", ["tombstones.reaped", "expired.stripped"])
def test_a_saturated_node_keeps_up_with_one_step_per_iteration(counter):
    node = sole_owner(limits=THROTTLED) if counter == "tombstones.reaped" else LoneNode(view(down="c"))
    writes = 3 * KEYS_PER_STEP_MAX

    for iteration in range(10):
        store_records(node, b"iteration-%d" % iteration, writes, expires_ms=node.wall_ms)
        advance_clocks(node, 2_000)
        node.confirm_clock()
        node.step(Tick())

    assert node.counter(counter) >= 7 * writes


def test_stripping_ignores_the_throttle_only_when_the_disk_is_nearly_full():
    node = LoneNode(view(down="c"), limits=replace(THROTTLED, background_bytes_per_s=1024))
    store_records(node, b"wave", WAVE, expires_ms=WALL_MS)

    run_confirmed(node, 5_000)
    throttled = node.counter("expired.stripped")
    node.store.disk_space = "little"
    run_confirmed(node, 1_000)

    assert CREDIT_MAX <= throttled < WAVE
    assert node.counter("expired.stripped") == WAVE


def test_an_old_backlog_is_stripped_although_reaping_makes_progress():
    node = sole_owner(limits=THROTTLED)
    store_records(node, b"deleted", 1, tombstone=True)
    run(node, 2_000)
    assert node.counter("tombstones.reaped") == 1

    store_records(node, b"backlog", WAVE, expires_ms=WALL_MS - BACKLOG_MS - 10_000)
    run(node, 2_500)

    assert node.counter("expired.stripped") > 0
