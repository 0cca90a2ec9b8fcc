"""A client does not make a slow cluster slower, by its retries or by its window."""

from random import Random

import pytest
from client.engine.test_core import PUT, call
from msgspec.structs import replace
from support.busy_nodes import BusyNodes, FaultyOwner, PausedNodes

from zdynamo.client.engine.flow.control import RESERVED_PLACES
from zdynamo.client.engine.flow.window import WINDOW

slow = pytest.mark.slow


def offer_at_random(cluster, per_s, for_ms):
    random, puts = Random(1), []
    for _ in range(for_ms):
        if random.random() < per_s / 1000:
            puts.append(cluster.put(client=random.randrange(len(cluster.cores))))
        cluster.run(1)
    return puts


def assert_load_is_not_multiplied(cluster, per_s):
    puts = offer_at_random(cluster, per_s, for_ms=12_000)

    assert cluster.successes(puts) >= 0.9 * min(len(puts), 12 * cluster.per_s)
    assert cluster.retries <= 0.15 * cluster.first_attempts


def call_in_turn(cluster, count):
    for _ in range(count):
        cluster.outcomes([cluster.put()])


def burst(cluster, count):
    return [cluster.put() for _ in range(count)]


@slow
@pytest.mark.parametrize(
    ("clients", "per_s", "silent_ms", "every_ms"),
    [(1, 500, 600, 1_000), (4, 500, 100, 150), (40, 200, 100, 150), (40, 175, 600, 1_000), (40, 275, 0, 1_000)],
)
def test_retries_do_not_multiply_the_load_of_busy_nodes(clients, per_s, silent_ms, every_ms):
    cluster = BusyNodes(250, clients=clients, silent_ms=silent_ms, every_ms=every_ms)

    assert_load_is_not_multiplied(cluster, per_s)


@slow
@pytest.mark.parametrize("ping_ms_max", [300, 5_000])
@pytest.mark.parametrize(("per_s", "silent_ms"), [(175, 600), (275, 0)])
def test_retries_do_not_multiply_an_overload_that_also_delays_probes(per_s, silent_ms, ping_ms_max):
    cluster = BusyNodes(250, clients=40, silent_ms=silent_ms, ping_ms_max=ping_ms_max)

    assert_load_is_not_multiplied(cluster, per_s)


@slow
@pytest.mark.parametrize(("state", "ping_ms_max"), [("down", 0), ("down", 300), ("unreachable", 0)])
def test_retries_do_not_multiply_an_overload_beside_a_faulty_owner(state, ping_ms_max):
    cluster = FaultyOwner(250, state=state, clients=40, ping_ms_max=ping_ms_max)

    assert_load_is_not_multiplied(cluster, per_s=275)


def test_clients_below_their_windows_do_not_multiply_a_brief_overload():
    cluster = BusyNodes(50, clients=4, silent_ms=100, every_ms=150)

    puts = offer_at_random(cluster, per_s=100, for_ms=2_000)

    assert cluster.successes(puts) == len(puts)
    assert cluster.retries <= 0.15 * cluster.first_attempts


def test_calls_wait_unsent_while_no_node_responds_and_then_succeed():
    cluster = PausedNodes(1_000)
    cluster.resumed_at_ms = cluster.now_ms + 3_000
    early = offer_at_random(cluster, per_s=20, for_ms=1_500)
    attempts = cluster.first_attempts

    late = offer_at_random(cluster, per_s=20, for_ms=1_400)

    assert late
    assert cluster.first_attempts == attempts
    assert cluster.successes(early + late) == len(early + late)
    assert cluster.now_ms < cluster.resumed_at_ms + 200


def test_a_client_with_a_backlog_waits_for_a_paused_node_although_the_others_keep_up():
    cluster = BusyNodes(2_000, silent_ms=600, every_ms=700)
    burst(cluster, 2_000)

    cluster.run(800)

    assert cluster.first_attempts > WINDOW
    assert cluster.retries == 0


@slow
def test_a_client_with_a_backlog_waits_for_nodes_that_pause_in_turn():
    cluster = BusyNodes(500, silent_ms=600)
    burst(cluster, 2_000)

    cluster.run(2_100)

    assert cluster.retries <= 0.02 * cluster.first_attempts


def test_a_long_turn_of_one_busy_node_does_not_move_its_calls_to_the_others():
    cluster = BusyNodes(400)
    cluster.silent_ms = cluster.every_ms = 1_900
    puts = burst(cluster, 900)

    cluster.run(cluster.every_ms - cluster.now_ms - 1)
    cluster.silent_ms = 0

    assert cluster.successes(puts) == len(puts)
    assert cluster.retries <= 0.05 * cluster.first_attempts


def test_a_client_with_a_backlog_leaves_a_node_that_stays_silent():
    cluster = BusyNodes(500)
    cluster.silent_ms = cluster.every_ms = 60_000

    puts = burst(cluster, 2_000)

    assert max(map(cluster.latency_ms, puts[:WINDOW])) <= 3_500
    assert cluster.successes(puts[:WINDOW]) == WINDOW


def test_a_lock_renewal_leaves_a_silent_node_despite_a_backlog():
    cluster = BusyNodes(2_000)
    cluster.silent_ms = cluster.every_ms = 60_000
    renewals = [call(replace(PUT, key=b"%d" % number), 5_000) for number in range(8)]
    for renewal in renewals:
        renewal.skips_queue = True
        cluster.step(cluster.cores[0], renewal)

    cluster.put_many([b"key-%d" % number for number in range(3_000)])

    assert max(map(cluster.latency_ms, renewals)) <= 1_000


@pytest.mark.parametrize("slow_calls", [1, 30])
def test_slow_calls_to_near_nodes_do_not_enlarge_the_window(slow_calls):
    cluster = BusyNodes(10_000)
    call_in_turn(cluster, 3)
    cluster.per_s = 10
    call_in_turn(cluster, slow_calls)

    burst(cluster, 2 * WINDOW)

    assert cluster.cores[0].in_flight <= WINDOW + 3 * RESERVED_PLACES


def test_a_stalled_round_does_not_enlarge_the_window():
    cluster = BusyNodes(10_000)
    call_in_turn(cluster, 3)
    cluster.busy_until_ms = cluster.now_ms + 90
    cluster.outcomes(burst(cluster, WINDOW))

    burst(cluster, 2 * WINDOW)

    assert cluster.cores[0].in_flight <= WINDOW + 3 * RESERVED_PLACES


def test_links_that_have_become_slow_enlarge_the_window():
    cluster = BusyNodes(10_000)
    call_in_turn(cluster, 3)
    cluster.distance_ms = 80
    call_in_turn(cluster, 20)

    burst(cluster, 3 * WINDOW)

    assert cluster.cores[0].in_flight == 3 * WINDOW
