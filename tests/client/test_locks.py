"""Locks in the simulated, blocking and asyncio clients."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from support.deadlines import SETUP_MS

from zdynamo import errors
from zdynamo.testkit.simulated import SimulatedCluster

EXACT = "exact"
RENEWED_TTL_MS = 7_500  # The first renewal starts after a third of this, which leaves it the default deadline of 5 s.
pytestmark = pytest.mark.zdynamo(buckets={EXACT: {"consistency": "linearizable"}})


def test_a_lock_is_renewed_and_excludes_others_until_it_is_released(zdynamo_simulation: SimulatedCluster) -> None:
    db, other = zdynamo_simulation.client(), zdynamo_simulation.client()

    with db.lock("job", ttl_ms=300, owner="ann", bucket=EXACT) as lock:
        with pytest.raises(errors.LockTimeout):
            other.lock("job", wait_ms=2_000, bucket=EXACT).acquire()
        with pytest.raises(RuntimeError, match="not reentrant"):
            lock.acquire()
        assert (lock.held, other.get("job", bucket=EXACT).value, other.get("job", bucket=EXACT).version) == (
            True,
            "ann",
            lock.token,
        )

    assert not (lock.held or lock.wait_lost())
    with other.lock("job", wait_ms=0, bucket=EXACT) as next_lock:
        assert next_lock.token > lock.token


def test_an_isolated_holder_loses_its_lease_before_another_client_acquires_it(zdynamo_simulation) -> None:
    lock = zdynamo_simulation.client(beside="a", deadline_ms=500).lock("job", ttl_ms=600, bucket=EXACT)
    lock.acquire()
    zdynamo_simulation.isolate("a")

    with zdynamo_simulation.client(beside="b").lock("job", bucket=EXACT) as next_lock:
        assert (lock.held, lock.wait_lost(), next_lock.token > lock.token) == (False, True, True)
        zdynamo_simulation.heal()
        with pytest.raises(errors.LockLost):
            lock.release()
        next_lock.renew()


@pytest.mark.parametrize("raised", [errors.LockLost, KeyError])
def test_leaving_the_block_reports_a_loss_unless_another_error_propagates(zdynamo_simulation, raised) -> None:
    db = zdynamo_simulation.client()

    with pytest.raises(raised), db.lock("job", ttl_ms=200, auto_renew=False, bucket=EXACT):
        zdynamo_simulation.run(200)
        if raised is KeyError:
            raise KeyError

    assert not db.get("job", bucket=EXACT)


def test_another_client_can_renew_and_release_a_lock_with_its_token(zdynamo_simulation: SimulatedCluster) -> None:
    db, other = zdynamo_simulation.client(), zdynamo_simulation.client()
    lock = db.lock("job", ttl_ms=1_000, auto_renew=False, bucket=EXACT)
    lock.acquire()
    handle = other.lock("job", ttl_ms=60_000, token=lock.token, bucket=EXACT)
    was_held = handle.held

    handle.renew()

    assert not was_held and 59_000 < handle.remaining_ms < 60_000
    with pytest.raises(errors.LockLost):
        other.lock("job", token=lock.token + 1, bucket=EXACT).release()
    other.lock("job", token=lock.token, bucket=EXACT).release()
    with pytest.raises(errors.LockLost):
        handle.renew()
    assert not (handle.held or db.get("job", bucket=EXACT))


def test_a_lock_can_be_acquired_again_after_a_loss(zdynamo_simulation: SimulatedCluster) -> None:
    db = zdynamo_simulation.client()
    lock = db.lock("job", ttl_ms=300, bucket=EXACT)
    lock.acquire()
    first_token = lock.token
    db.delete("job", bucket=EXACT)
    assert lock.wait_lost(timeout_ms=200)

    lock.acquire()

    assert not lock.wait_lost(timeout_ms=1_000)
    assert lock.token > first_token


@pytest.mark.parametrize("retry", ["release", "acquire"])
def test_a_failed_release_is_completed_by_the_next_call(zdynamo_simulation: SimulatedCluster, retry: str) -> None:
    db = zdynamo_simulation.client(beside="a", deadline_ms=100)
    lock = db.lock("job", ttl_ms=600_000, wait_ms=0, bucket=EXACT)
    lock.acquire()
    first_token = lock.token
    zdynamo_simulation.isolate("a")
    with pytest.raises(errors.RequestError):
        lock.release()
    assert not lock.held
    zdynamo_simulation.heal()
    zdynamo_simulation.run(1_000)

    getattr(lock, retry)()

    assert db.get("job", bucket=EXACT).version != first_token


def test_a_holder_learns_of_an_impending_loss_and_its_cause(zdynamo_simulation: SimulatedCluster) -> None:
    lock = zdynamo_simulation.client(beside="a", deadline_ms=100).lock("job", ttl_ms=900, bucket=EXACT)
    lock.acquire()
    assert not lock.wait_lost(1_000, margin_ms=300)

    zdynamo_simulation.isolate("a")

    assert lock.wait_lost(margin_ms=300)
    assert lock.remaining_ms == 300 and isinstance(lock.renewal_error, errors.RequestError)


def test_only_a_lock_that_is_collected_while_it_is_renewed_causes_a_warning(zdynamo_simulation, caplog) -> None:
    db = zdynamo_simulation.client()

    db.lock("dropped", ttl_ms=100, bucket=EXACT).acquire()
    db.lock("manual", auto_renew=False, bucket=EXACT).acquire()
    with db.lock("released", bucket=EXACT):
        zdynamo_simulation.run(1_000)

    [warning] = [message for message in caplog.messages if "garbage-collected" in message]
    assert warning.startswith("the lock 'dropped'")
    assert db.get("dropped", bucket=EXACT)


@pytest.mark.slow
def test_threads_hold_a_lock_in_turn_with_increasing_tokens(zdynamo_cluster) -> None:
    db, tokens = zdynamo_cluster.client(), []

    def work(_: int) -> None:
        with db.lock("turns", bucket=EXACT) as lock:
            count = db.get("unprotected", bucket="plain").value or 0
            tokens.append(lock.token)
            db.put("unprotected", count + 1, bucket="plain")

    with ThreadPoolExecutor(4) as pool:
        list(pool.map(work, range(12)))

    assert (db.get("unprotected", bucket="plain").value, tokens) == (12, sorted(set(tokens)))


@pytest.mark.slow
def test_the_renewal_thread_notices_a_deleted_key(zdynamo_cluster) -> None:
    db = zdynamo_cluster.client()

    with (
        pytest.raises(errors.LockLost, match="changed or deleted"),
        db.lock("deleted", ttl_ms=RENEWED_TTL_MS, bucket=EXACT) as lock,
    ):
        db.delete("deleted", bucket=EXACT)
        assert lock.wait_lost()


@pytest.mark.parametrize("end", ["release", "close"])
def test_the_renewal_thread_exits_without_waiting_for_the_next_renewal(zdynamo_cluster, end: str) -> None:
    db, before = zdynamo_cluster.client(), set(threading.enumerate())
    lock = db.lock(end, ttl_ms=3_600_000, bucket=EXACT)
    lock.acquire()
    [renewer] = [thread for thread in set(threading.enumerate()) - before if thread.name == "zdynamo-lease"]

    lock.release() if end == "release" else db.close()

    renewer.join(10)
    assert not renewer.is_alive()
    assert lock.held == zdynamo_cluster.client().get(end, bucket=EXACT).exists == (end == "close")


@pytest.mark.slow
def test_the_asyncio_client_locks_renews_and_leaves_no_task(zdynamo_cluster) -> None:
    db = zdynamo_cluster.async_client()

    async def main() -> None:
        async with db.lock("async", ttl_ms=3_600_000, bucket=EXACT) as lock:
            with pytest.raises(errors.LockTimeout):
                await db.lock("async", wait_ms=0, bucket=EXACT).acquire()
            await lock.renew()
        with pytest.raises(errors.LockLost, match="changed or deleted"):
            async with db.lock("async", ttl_ms=RENEWED_TTL_MS, bucket=EXACT) as lock:
                await db.compare_and_delete("async", version=lock.token, bucket=EXACT)
                assert await lock.wait_lost()
        await db.lock("async", ttl_ms=3_600_000, bucket=EXACT).acquire()
        await db.close()
        others = asyncio.all_tasks() - {asyncio.current_task()}
        assert not others or not (await asyncio.wait(others, timeout=10))[1]

    asyncio.run(main())


@pytest.mark.slow
def test_the_asyncio_client_has_the_bucket_and_atomic_methods(zdynamo_cluster) -> None:
    db = zdynamo_cluster.async_client(deadline_ms=SETUP_MS)

    async def main() -> list:
        await db.create_bucket("sums", consistency="linearizable")
        await db.set_bucket("sums", expiry_ms=60_000)
        await db.compare_and_set("n", "1", version=0, bucket="sums")
        await asyncio.gather(*(db.submit_increment("n", bucket="sums") for _ in range(600)))
        await db.append("n", "0", bucket="sums")
        return [(await db.get("n", bucket="sums")).value, (await db.buckets())[-1].expiry_ms]

    assert asyncio.run(main()) == ["6010", 60_000]


@pytest.mark.zdynamo(nodes=1, partitions=1)
def test_a_lock_warns_if_no_thread_can_renew_it(zdynamo_cluster, monkeypatch, caplog) -> None:
    def start(_):
        raise RuntimeError("can't start new thread")

    db = zdynamo_cluster.client(deadline_ms=SETUP_MS)
    db.members()

    with monkeypatch.context() as patch:
        patch.setattr(threading.Thread, "start", start)
        with db.lock("job", bucket=EXACT, ttl_ms=SETUP_MS) as lock:
            assert lock.held

    assert "a lock will not be renewed" in caplog.text
