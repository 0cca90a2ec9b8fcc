"""Flow control against a cluster of limited capacity, in virtual time."""

import pytest
from client.engine.test_core import PUT, STATUS, A, B, C, call
from support.capacity import Cluster

from zdynamo.client.engine.events import Cancelled, Disconnected
from zdynamo.client.engine.flow.control import LONG_QUEUE_BYTES_MAX, RESERVED_PLACES
from zdynamo.client.engine.flow.window import CHUNKS_WINDOW, WINDOW
from zdynamo.client.engine.outcomes import NO_PROGRESS, NOT_STARTED, NoNodeReached
from zdynamo.protocol.client import Found, SiblingValue
from zdynamo.protocol.keyspace import partition_of

KEYS = [b"key-%d" % number for number in range(3_000)]
slow = pytest.mark.slow


def gather(cluster, keys, deadline_ms=5_000, **options):
    return [cluster.put(deadline_ms, key=key, **options) for key in keys]


def put_many(cluster, keys, deadline_ms=5_000, **options):
    return [cluster.put_many(keys, deadline_ms, **options)]


def group_of(keys, value_bytes=0):
    return (Found(b"", b"", (SiblingValue("", bytes(value_bytes), 0),)),) * keys


def key_in(partition):
    return next(key for key in KEYS if partition_of(b"default", key, 4) == partition)


@pytest.mark.parametrize("submit", [gather, pytest.param(put_many, marks=slow)])
def test_a_burst_uses_the_whole_capacity_without_delaying_other_clients(submit):
    cluster = Cluster(10_000)

    assert cluster.successes(submit(cluster, KEYS, deadline_ms=40_000)) == 3_000
    assert cluster.now_ms <= 305
    assert cluster.longest_backlog_ms <= 100


@pytest.mark.parametrize("cold_ms", [0, 30])
def test_chunks_queue_only_briefly_ahead_of_other_clients(cold_ms):
    cluster = Cluster(20_000)
    cluster.busy_until_ms = cold_ms

    assert cluster.successes(put_many(cluster, KEYS)) == 3_000
    assert cluster.now_ms <= cold_ms + 155
    assert cluster.longest_backlog_ms <= 50


@slow
def test_the_window_of_chunks_grows_on_slow_disks_after_a_fast_call():
    cluster = Cluster(200_000)
    cluster.successes([cluster.put()])
    cluster.fsync_ms = 200

    assert cluster.successes(put_many(cluster, KEYS * 4)) == 12_000
    assert cluster.now_ms <= 0.6 * 12_000 / CHUNKS_WINDOW * cluster.fsync_ms


@pytest.mark.parametrize(
    ("distance_ms", "fsync_ms"), [(1, 45), pytest.param(1, 80, marks=slow), pytest.param(20, 25, marks=slow)]
)
def test_the_window_of_chunks_doubles_while_the_nodes_have_spare_capacity(distance_ms, fsync_ms):
    cluster = Cluster(200_000, distance_ms=distance_ms)
    cluster.successes([cluster.put()])
    cluster.fsync_ms = fsync_ms

    assert cluster.successes(put_many(cluster, KEYS * 3)) == 9_000
    assert cluster.now_ms <= 8 * (distance_ms + fsync_ms)  # `CHUNKS_WINDOW` would need 12 round trips.


@slow
def test_the_window_of_chunks_grows_if_the_disks_become_slow_during_a_batch():
    cluster = Cluster(100_000)
    batch = put_many(cluster, KEYS * 10)
    cluster.run(30)
    cluster.fsync_ms = 45

    assert cluster.successes(batch) == 30_000
    assert cluster.now_ms <= 800  # `CHUNKS_WINDOW` would need twice as long.


def test_the_window_of_chunks_shrinks_if_the_disks_become_fast():
    cluster = Cluster(20_000)
    cluster.fsync_ms = 100
    cluster.successes(put_many(cluster, KEYS[:512]))
    cluster.fsync_ms = 0

    assert cluster.successes(put_many(cluster, KEYS * 2)) == 6_000
    assert cluster.longest_backlog_ms <= 2.3 * CHUNKS_WINDOW * 1000 / 20_000


@pytest.mark.parametrize("per_s", [10_000, 20_000])
def test_the_window_of_chunks_stays_short_on_busy_nodes_after_a_fast_call(per_s):
    cluster = Cluster(per_s)
    cluster.successes([cluster.put()])

    assert cluster.successes(put_many(cluster, KEYS * 3)) == 9_000
    assert cluster.longest_backlog_ms <= 1.15 * CHUNKS_WINDOW * 1000 / per_s


@slow
@pytest.mark.parametrize("submit", [gather, put_many])
def test_a_burst_that_needs_most_of_its_deadline_succeeds(submit):
    cluster = Cluster(10_000)

    assert cluster.successes(submit(cluster, KEYS * 5, deadline_ms=1_650)) == 15_000


@slow
def test_a_burst_outlasts_a_pause_of_half_its_deadline():
    cluster = Cluster(10_000)
    puts = gather(cluster, KEYS)

    cluster.run(50)
    cluster.busy_until_ms += 2_500

    assert cluster.successes(puts) == 3_000


@pytest.mark.parametrize("submit", [pytest.param(gather, marks=slow), put_many])
def test_the_part_of_a_burst_that_cannot_finish_is_refused(submit):
    cluster = Cluster(5_000)

    burst = submit(cluster, KEYS, deadline_ms=450)

    assert cluster.successes(burst) >= 0.9 * 5 * 450
    assert cluster.outcomes(burst).count(NOT_STARTED) == 3_000 - cluster.successes(burst)


@pytest.mark.parametrize("submit", [gather, put_many])
def test_a_burst_that_follows_progress_outlasts_its_deadline_and_blocks_no_other_call(submit):
    cluster = Cluster(4_000)
    burst = submit(cluster, KEYS[:1_500], deadline_ms=250, follows_progress=True)
    cluster.run(100)

    assert cluster.successes(submit(cluster, KEYS[-5:], deadline_ms=250)) == 5
    assert cluster.successes(burst) == 1_500


def test_writes_that_follow_progress_have_few_large_values_in_flight():
    cluster = Cluster(1)
    key = key_in(0)

    puts = [cluster.put(key=key, value=bytes(2**20), follows_progress=True) for _ in range(40)]
    cluster.run(900)

    assert 0 < sum(put.sent > 0 for put in puts) <= LONG_QUEUE_BYTES_MAX // 2**20


def test_batches_that_follow_progress_take_turns():
    cluster = Cluster(4_000)

    batches = [cluster.put_many(KEYS[at : at + 1_200], 250, follows_progress=True) for at in (0, 1_200)]

    assert cluster.successes(batches) == 2_400


@pytest.mark.parametrize("submit", [gather, put_many])
def test_a_burst_that_follows_progress_ends_one_deadline_after_its_last_success(submit):
    cluster = Cluster(4_000)
    burst = submit(cluster, KEYS, deadline_ms=250, follows_progress=True)
    cluster.run(280)

    cluster.stalled_keys.update(KEYS)
    stalled_at_ms = cluster.busy_until_ms

    assert cluster.outcomes(burst).count(NO_PROGRESS) >= 500
    assert cluster.now_ms <= stalled_at_ms + 255


@pytest.mark.slow
@pytest.mark.parametrize("submit", [pytest.param(gather, marks=slow), put_many])
def test_a_distant_client_uses_the_whole_capacity(submit):
    cluster = Cluster(10_000, distance_ms=80)
    cluster.successes([cluster.put()])

    assert max(map(cluster.latency_ms, submit(cluster, KEYS))) <= 1.05 * (300 + 80)


@slow
def test_the_window_grows_when_a_busy_clients_links_become_slow():
    cluster = Cluster(5_000)
    cluster.offer(4_000, 500, 5_000)

    cluster.distance_ms = 150
    cluster.offer(4_000, 4_000, 5_000)

    assert max(map(cluster.latency_ms, cluster.offer(4_000, 200, 5_000))) <= 200


@pytest.mark.parametrize(
    ("per_s", "distance_ms", "clients", "deadline_ms"),
    [
        (200, 1, 1, 750),
        pytest.param(1_000, 1, 1, 750, marks=slow),
        pytest.param(1_000, 1, 1, 100, marks=slow),
        pytest.param(1_000, 1, 8, 750, marks=slow),
        pytest.param(1_000, 160, 1, 300, marks=slow),
    ],
)
def test_at_three_times_the_capacity_the_excess_is_refused_at_once_and_unsent(per_s, distance_ms, clients, deadline_ms):
    cluster = Cluster(per_s, distance_ms=distance_ms, clients=clients)

    cluster.offer(3 * per_s, 4_000, deadline_ms)
    puts = cluster.offer(3 * per_s, 2_000, deadline_ms)

    refused = [put for put in puts if cluster.outcomes([put]) == [NOT_STARTED]]
    assert cluster.successes(puts) >= 0.8 * 2 * per_s
    assert sum(cluster.latency_ms(put) == 0 for put in refused) >= 0.9 * (len(puts) - cluster.successes(puts))
    assert not cluster.received & {put.id for put in refused}


@pytest.mark.parametrize("clients", [1, pytest.param(4, marks=slow)])
def test_mixed_deadlines_keep_the_goodput_at_three_times_the_capacity(clients):
    cluster = Cluster(200 * clients, clients=clients)
    puts = []

    for _ in range(600):
        puts += [cluster.put(25 << power, client=client) for power in range(6) for client in range(clients)]
        cluster.run(10)

    assert cluster.successes(puts[-1_200 * clients :]) >= 0.7 * 400 * clients


@pytest.mark.parametrize("submit", [gather, put_many])
def test_a_burst_with_a_long_deadline_does_not_block_calls_with_a_short_one(submit):
    cluster = Cluster(5_000)
    submit(cluster, KEYS, deadline_ms=60_000)
    cluster.run(60)

    assert cluster.successes(submit(cluster, KEYS[:20], deadline_ms=300)) == 20


def test_a_burst_of_large_ranges_delays_neither_other_clients_nor_other_calls():
    cluster = Cluster(20_000)
    cluster.group = group_of(500)

    ranges = [cluster.range(limit=500) for _ in range(100)]

    assert cluster.latency_ms(cluster.put()) <= 100
    assert max(map(cluster.latency_ms, ranges)) <= 1.05 * 645
    assert cluster.longest_backlog_ms <= 200


@pytest.mark.parametrize(
    ("group", "limit", "in_flight"),
    [(group_of(5), 1_000, [200]), (group_of(1_000), 1_000, range(10)), (group_of(2, 2**20), 2, range(30))],
)
def test_a_range_weighs_as_much_as_the_recent_pages_of_similar_ranges(group, limit, in_flight):
    cluster = Cluster(20_000)
    cluster.group = group
    for _ in range(20):
        cluster.outcomes([cluster.range(limit)])
    cluster.outcomes([cluster.put()])

    for _ in range(200):
        cluster.range(limit)

    assert cluster.cores[0].in_flight in in_flight


def test_the_first_burst_of_small_ranges_takes_only_one_more_round_trip():
    cluster = Cluster(200_000, distance_ms=80)
    cluster.group = group_of(10)

    ranges = [cluster.range(limit=1_000) for _ in range(100)]

    assert max(map(cluster.latency_ms, ranges)) <= 2.1 * 80


def test_one_small_page_does_not_admit_a_whole_burst_of_ranges():
    cluster = Cluster(20_000)
    cluster.outcomes([cluster.range(limit=500)])

    for _ in range(200):
        cluster.range(limit=500)

    assert cluster.cores[0].in_flight <= 20


def test_pages_that_are_smaller_than_expected_do_not_enlarge_the_window():
    cluster = Cluster(20_000)
    cluster.outcomes([cluster.range(limit=1_000)])

    gather(cluster, KEYS[: 2 * WINDOW])

    assert cluster.cores[0].in_flight <= WINDOW + 3 * RESERVED_PLACES


@pytest.mark.slow
def test_the_expiry_of_a_short_deadline_does_not_affect_longer_ones():
    cluster = Cluster(1_000)
    puts = [cluster.put(deadline_ms=5_000, key=b"k") for _ in range(1_500)]

    for _ in range(40):
        if cluster.now_ms == 3_000:
            hurried = cluster.put(deadline_ms=100, key=b"k")
        puts += [cluster.put(deadline_ms=5_000, key=b"k") for _ in range(100)]
        cluster.run(100)

    assert cluster.outcomes([hurried]) == [NOT_STARTED]
    assert cluster.successes(puts) == len(puts)


def test_an_overload_ends_although_its_backlog_slows_the_client():
    cluster = Cluster(2_200)
    puts = cluster.offer(2_000, for_ms=1_100, deadline_ms=2_000)
    cluster.per_s = 1_000
    puts += cluster.offer(2_000, for_ms=1_500, deadline_ms=2_000)

    for _ in range(160):
        backlog = len(puts) - len(cluster.results)
        cluster.per_s = 1_400 if backlog > 1_000 else 2_200
        puts += cluster.offer(2_000, for_ms=100, deadline_ms=2_000)

    assert NOT_STARTED in cluster.outcomes(puts)
    assert cluster.successes(puts[-4_000:]) == 4_000


@slow
def test_an_overloaded_client_recovers_from_a_long_stall():
    cluster = Cluster(1_000)
    cluster.busy_until_ms = 12_000

    cluster.offer(2_000, 12_000 + 4_000, 750)

    assert cluster.successes(cluster.offer(2_000, 3_000, 750)) >= 0.8 * 3_000


def test_calls_to_a_stalled_node_do_not_delay_the_keys_of_other_nodes():
    cluster = Cluster(10_000)
    cluster.stalled_keys = {key_in(0)}

    gather(cluster, [key_in(0)] * 2 * WINDOW)

    assert cluster.latency_ms(cluster.put(key=key_in(1))) <= 2


def test_stalled_keys_do_not_block_the_rest_of_their_batch():
    cluster = Cluster(10_000)
    cluster.stalled_keys = set(KEYS[:WINDOW])

    assert cluster.successes(put_many(cluster, KEYS[: WINDOW + 50], deadline_ms=500)) == 50


def test_probes_and_calls_that_skip_the_queue_are_sent_although_the_window_is_full():
    cluster = Cluster(10_000)
    *_, waiting = gather(cluster, [PUT.key] * 2 * WINDOW)
    probe = call(STATUS, 1_000, only_at=A)
    renewal = call(PUT, 1_000)
    renewal.skips_queue = True

    cluster.step(cluster.cores[0], probe)
    cluster.step(cluster.cores[0], renewal)

    assert cluster.received & {waiting.id, probe.id, renewal.id} == {probe.id, renewal.id}


def test_waiting_calls_start_in_order_unless_they_are_cancelled():
    cluster = Cluster(1_000)
    *_, first, cancelled, last = gather(cluster, [PUT.key] * (WINDOW + RESERVED_PLACES + 3))

    cluster.step(cluster.cores[0], Cancelled(cancelled))

    assert cluster.latency_ms(first) < cluster.latency_ms(last)
    assert cancelled.id not in cluster.received
    assert cluster.cores[0].timers.next_due_ms is None


def test_large_values_fill_the_window_sooner():
    cluster = Cluster(1_000)
    value = bytes(2**20)

    for _ in range(100):
        cluster.put(value=value)

    assert cluster.cores[0].in_flight <= 32


def test_waiting_calls_report_an_unreachable_cluster_instead_of_overload():
    cluster = Cluster(1_000)
    for address in (A, B, C):
        cluster.step(cluster.cores[0], Disconnected(address))

    outcomes = cluster.outcomes(gather(cluster, KEYS[: 2 * WINDOW], deadline_ms=100))

    assert set(map(type, outcomes)) == {NoNodeReached}
