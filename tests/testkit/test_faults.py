"""Lost responses and skipped time in both test clusters, and pauses and partitions in the in-process cluster."""

import asyncio
import itertools
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta

import pytest

from zdynamo import Increment
from zdynamo.errors import BatchFailed, ConditionFailed, DeadlineExceeded, LockLost, OutcomeUnknown, RequestError

DAY_MS = 86_400_000
BUCKETS = {"exact": {"consistency": "linearizable"}, "counters": {"conflict": "counter"}}

pytestmark = [pytest.mark.slow, pytest.mark.zdynamo(buckets=BUCKETS)]


@pytest.fixture(params=["zdynamo_cluster", "zdynamo_simulation"])
def cluster(request):
    return request.getfixturevalue(request.param)


def is_lost(write, *arguments, **options):
    try:
        write(*arguments, **options)
    except OutcomeUnknown as error:
        assert error.may_be_applied and "the test cluster lost the response" in str(error)
        return True
    return False


def test_each_kind_of_write_is_applied_once_although_its_response_is_lost(cluster):
    db = cluster.client()
    exact, counters = db.bucket("exact"), db.bucket("counters")

    for handle, write, expected in [
        (db, lambda: db.put("k", 1), 1),
        (db, lambda: db.update("k", lambda number: number + 1), 2),
        (db, lambda: db.touch("k", ttl_ms=DAY_MS), 2),
        (db, lambda: db.delete("k"), None),
        (exact, lambda: exact.compare_and_set("k", 1, version=0), 1),
        (exact, lambda: exact.increment("k"), 2),
        (exact, lambda: exact.update("k", lambda number: number + 1), 3),
        (exact, lambda: exact.submit_put("k", 4).result(), 4),
        (counters, lambda: counters.counter_add("k", 5), 5),
    ]:
        lost = cluster.lose_response()

        assert is_lost(write) and lost.is_set()
        assert handle.get("k").value == expected


@pytest.mark.parametrize(("fate", "seen"), [("applied", [2, 2]), ("never", [1, 1]), ("late", [1, 2])])
def test_an_unknown_write_has_the_chosen_fate(cluster, fate, seen):
    db, reader = cluster.client(), cluster.client()

    for bucket, write in [
        ("default", lambda key: db.put(key, 2)),
        ("exact", lambda key: db.increment(key, bucket="exact")),
        ("exact", lambda key: db.submit_put(key, 2, bucket="exact").result()),
        ("exact", lambda key: db.transact([Increment(key, 1)], bucket="exact")),
        ("counters", lambda key: db.counter_add(key, 1, bucket="counters")),
    ]:
        key = str(id(write))
        db.counter_add(key, 1, bucket=bucket) if bucket == "counters" else db.put(key, 1, bucket=bucket)
        cluster.lose_response(fate=fate)

        assert is_lost(write, key)
        assert not reader.get("another key", bucket=bucket)
        assert [reader.get(key, bucket=bucket).value for _ in seen] == seen


def test_late_writes_of_a_batch_follow_a_read_of_many_keys(cluster):
    db = cluster.client()
    for nth, fate in [(1, "late"), (2, "never"), (4, "late")]:
        cluster.lose_response(nth, fate=fate)

    with pytest.raises(BatchFailed) as failure:
        db.put_many(dict.fromkeys("wxyz", 1))
    stored = [[key for key, found in db.get_many([*"wxyz"]).items() if found] for _ in range(2)]

    assert (list(failure.value.errors), stored) == ([*"wxz"], [["y"], [*"wyz"]])


@pytest.mark.parametrize("fate", ["never", "late"])
def test_a_lock_is_free_after_its_release_whatever_the_fate_of_a_lost_acquisition(cluster, fate):
    db = cluster.client().bucket("exact")
    cluster.lose_response(fate=fate)

    with db.lock("job", ttl_ms=DAY_MS):
        assert db.get("job")

    assert not db.get("job") and not db.get("job")


def test_only_successful_writes_to_the_bucket_count_towards_the_nth(cluster):
    db = cluster.client().bucket("exact")
    lost = cluster.lose_response(3, bucket="exact")

    db.put("k", 1)
    db.get("k")
    db.put("k", 1, bucket="default")
    with pytest.raises(ConditionFailed):
        db.compare_and_set("k", 2, version=0)
    cluster.client().put("k", 2, bucket="exact")

    assert not lost.is_set()
    assert [is_lost(db.put, "k", 3) for _ in range(3)] == [True, False, False]


def test_several_losses_can_be_planned_and_heal_cancels_them(cluster):
    db = cluster.client()
    planned = [cluster.lose_response(nth) for nth in (1, 3, 4)]

    before = [is_lost(db.put, "k", 1) for _ in range(3)]
    cluster.heal()

    assert before == [True, False, True] and not is_lost(db.put, "k", 1)
    assert [each.is_set() for each in planned] == [True, True, False]


def test_one_key_of_a_batch_loses_its_response(cluster):
    db = cluster.client()
    cluster.lose_response(2)

    with pytest.raises(BatchFailed) as failure:
        db.put_many({"x": 1, "y": 2, "z": 3})

    assert list(failure.value.errors) == ["y"] and db.get("y").value == 2


def test_a_lock_survives_the_lost_response_of_its_acquisition_and_renewals_do_not_count(cluster):
    lock = cluster.client().lock("job", bucket="exact", ttl_ms=DAY_MS)
    acquisition = cluster.lose_response()

    lock.acquire()
    later = cluster.lose_response()
    lock.renew()

    assert acquisition.is_set() and lock.held and not later.is_set()


def test_exactly_one_write_of_many_threads_loses_its_response(zdynamo_cluster):
    clients = itertools.cycle([zdynamo_cluster.client() for _ in range(3)])
    zdynamo_cluster.lose_response(40)

    with ThreadPoolExecutor(8) as pool:
        lost = list(pool.map(lambda db: is_lost(db.increment, "k", bucket="exact"), itertools.islice(clients, 100)))

    assert sum(lost) == 1 and next(clients).get("k", bucket="exact").value == 100


def test_an_asyncio_client_meets_every_fault(zdynamo_cluster):
    db = zdynamo_cluster.async_client().bucket("exact")

    async def main():
        zdynamo_cluster.lose_response()
        with pytest.raises(OutcomeUnknown):
            await db.put("k", 1, ttl_ms=DAY_MS)
        zdynamo_cluster.pause("a")
        assert (await db.get("k")).value == 1
        zdynamo_cluster.resume("a")
        zdynamo_cluster.split("a", "b", "c")
        with pytest.raises(RequestError):
            await db.put("other", 1, deadline_ms=200)
        zdynamo_cluster.heal()
        with pytest.raises(LockLost):
            async with db.lock("job", ttl_ms=DAY_MS) as lock:
                zdynamo_cluster.skip_time(DAY_MS + 1_000)
                assert not lock.held and not await db.get("k")

    asyncio.run(main())


@pytest.mark.parametrize("bucket", ["default", "exact"])
@pytest.mark.parametrize("ttl", [timedelta(minutes=1), timedelta(days=400)], ids=str)
def test_a_value_expires_once_its_ttl_has_been_skipped(cluster, bucket, ttl):
    db = cluster.client().bucket(bucket)
    db.put("short", 1, ttl_ms=ttl)
    db.put("long", 1, ttl_ms=3 * ttl)

    cluster.skip_time(ttl / 2)
    assert db.get("short")
    cluster.skip_time(ttl / 2 + timedelta(seconds=1))

    assert not db.get("short") and db.get("long")


def test_old_and_new_clients_write_and_delete_in_bulk_after_a_skip(cluster):
    old = cluster.client()
    old.put("before", 1)

    cluster.skip_time(DAY_MS)

    new = cluster.client()
    for (writer, deleter), bucket in itertools.product([(new, old), (old, new)], ["default", "exact"]):
        writer.put("k", 1, bucket=bucket, ttl_ms=60_000)
        assert writer.get("k", bucket=bucket)
        deleter.delete_prefix("k", bucket=bucket)
        assert not writer.get("k", bucket=bucket)


def test_a_skipped_lease_is_lost_by_its_holder_and_free_for_another(cluster):
    first, second = (cluster.client().lock("job", bucket="exact", ttl_ms=600_000, wait_ms=0) for _ in range(2))
    first.acquire()

    cluster.skip_time(601_000)

    assert not first.held
    second.acquire()
    assert second.held and second.token > first.token


def test_a_restarted_or_new_node_has_the_skipped_time(zdynamo_cluster):
    db = zdynamo_cluster.client()
    db.put("k", 1, ttl_ms=DAY_MS, w=3)
    zdynamo_cluster.skip_time(2 * DAY_MS)

    for name in "abc":
        zdynamo_cluster.kill(name)
        zdynamo_cluster.start(name)
    zdynamo_cluster.join("d")
    zdynamo_cluster.wait_until_ready()

    assert not db.get("k", r=3)


def test_old_and_new_clients_write_after_a_skip_while_a_node_is_paused(zdynamo_cluster):
    old = zdynamo_cluster.client()
    old.get("k")
    zdynamo_cluster.pause("a")

    zdynamo_cluster.skip_time(DAY_MS)

    for db, key in itertools.product([old, zdynamo_cluster.client()], "uvwxyz"):
        db.increment(key, bucket="exact")
    assert [old.get(key, bucket="exact").value for key in "uvwxyz"] == [2] * 6


def test_the_time_by_which_sessions_are_extended_includes_a_skip(zdynamo_cluster):
    db = zdynamo_cluster.client()
    db.put("k", 1)
    before_ms = db._cluster_time_ms()

    zdynamo_cluster.skip_time(DAY_MS)

    assert DAY_MS / 2 < db._cluster_time_ms() - before_ms < 2 * DAY_MS


def test_a_skip_affects_no_other_cluster(zdynamo_cluster, zdynamo_cluster_factory):
    with zdynamo_cluster_factory(nodes=1, buckets=BUCKETS) as other:
        db = other.client().bucket("exact")
        with db.lock("job", ttl_ms=DAY_MS) as lock:
            zdynamo_cluster.skip_time(2 * DAY_MS)

            assert lock.held and db.get("job")
            assert abs(db.topology().wall_ms - time.time() * 1000) < DAY_MS


def test_a_paused_node_is_marked_down_and_answers_only_after_it_resumes(zdynamo_cluster):
    db = zdynamo_cluster.client()
    db.put("k", 1)

    zdynamo_cluster.pause("b")
    zdynamo_cluster.wait_until_down("b")
    db.put("k", 2, bucket="exact")
    with pytest.raises(DeadlineExceeded):
        db.node_status(zdynamo_cluster.address("b"), deadline_ms=100)
    zdynamo_cluster.resume("b")
    zdynamo_cluster.wait_until_ready()

    assert db.node_status(zdynamo_cluster.address("b")).name == "b"


def test_a_write_waits_for_a_paused_quorum(zdynamo_cluster):
    db = zdynamo_cluster.client(deadline_ms=60_000)
    db.put("k", 1, bucket="exact")
    zdynamo_cluster.pause("a")
    zdynamo_cluster.pause("b")

    write = db.submit_put("k", 2, bucket="exact")
    with pytest.raises(TimeoutError):
        write.result(0.2)
    zdynamo_cluster.resume("a")

    write.result()
    assert db.get("k", bucket="exact").value == 2


def test_a_paused_node_can_be_killed_or_stopped_and_then_starts_running(zdynamo_cluster):
    for end in zdynamo_cluster.kill, zdynamo_cluster.stop:
        zdynamo_cluster.pause("c")
        end("c")
        zdynamo_cluster.start("c")
        zdynamo_cluster.wait_until_ready()

    assert zdynamo_cluster.client().put("k", 1, w=3)


def test_an_isolated_node_misses_writes_until_the_cluster_heals(zdynamo_cluster):
    db = zdynamo_cluster.client()

    zdynamo_cluster.isolate("c")
    db.put("k", 1)
    zdynamo_cluster.wait_until_down("c")
    with pytest.raises(RequestError):
        db.get("k", r=3, deadline_ms=300)
    assert db.node_status(zdynamo_cluster.address("c")).name == "c"
    zdynamo_cluster.heal()
    zdynamo_cluster.wait_until_ready()

    assert db.get("k", r=3).value == 1


def test_an_invalid_fault_is_an_error_that_names_the_remedy(cluster):
    cluster.pause("b")

    for call, problem in [
        (lambda: cluster.pause("b"), "the node b is already paused: resume it first"),
        (lambda: cluster.resume("a"), "the node a is not paused"),
        (lambda: cluster.pause("x"), "no node x"),
        (lambda: cluster.isolate("x"), "no node x"),
        (lambda: cluster.split("ab", "b"), "the sides contain a, b, b: name each of a, b, c once"),
        (lambda: cluster.lose_response(0), "nth is 0: pass 1 for the next write"),
        (lambda: cluster.lose_response(fate="lost"), "fate is 'lost': pass 'applied', 'never' or 'late'"),
        (lambda: cluster.lose_response("exact"), "nth is 'exact'"),
        (lambda: cluster.skip_time(-1), "ms is -1: pass a duration from 0"),
        (lambda: cluster.skip_time(timedelta.max), "to a hundred years"),
    ]:
        with pytest.raises(ValueError, match=problem):
            call()
