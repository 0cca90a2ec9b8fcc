"""Transactions with threads and with asyncio, on a cluster in this process."""

import asyncio
from concurrent.futures import ThreadPoolExecutor

import pytest
from support.deadlines import SETUP_MS

from zdynamo import AsyncClient, Increment, errors

pytestmark = pytest.mark.zdynamo(nodes=1, partitions=4, buckets={"bank": {"consistency": "linearizable"}})


async def pay(tx):
    alice, bob = await asyncio.gather(tx.get("alice"), tx.get("bob"))
    tx.put("alice", (alice.value or 0) - 1)
    tx.put("bob", (bob.value or 0) + 1)
    return bob.value


def test_concurrent_tasks_each_commit_once(zdynamo_cluster):
    async def main():
        async with AsyncClient(zdynamo_cluster.addresses, deadline_ms=SETUP_MS) as client:
            db = client.bucket("bank")
            await db.transact([Increment("alice", 4), Increment("bob", 0)])
            seen = await asyncio.gather(*(db.run_transaction(pay) for _ in range(4)))
            zdynamo_cluster.lose_response()
            with pytest.raises(errors.OutcomeUnknown):
                await db.run_transaction(pay, idempotency_key="9")
            with pytest.raises(TypeError, match="async def"):
                await db.run_transaction(lambda tx: tx.put("bob", 0))

            assert (sorted(seen), await db.run_transaction(pay, idempotency_key="9")) == ([0, 1, 2, 3], 4)
            assert [each.value for each in (await db.get_many(["alice", "bob"], atomic=True)).values()] == [-1, 5]

    asyncio.run(main())


def test_the_blocking_client_refuses_a_coroutine_function(zdynamo_cluster):
    with pytest.raises(TypeError, match="define it with def"):
        zdynamo_cluster.client().run_transaction(pay)


@pytest.mark.slow
def test_sixteen_threads_that_pay_one_account_need_few_runs(zdynamo_cluster):
    db = zdynamo_cluster.client(deadline_ms=SETUP_MS).bucket("bank")

    def pay_once(number):
        runs = []

        def deposit(tx):
            runs.append(tx.put("shop", (tx.get("shop").value or 0) + 1))
            tx.put(f"receipt:{number}", True)

        db.run_transaction(deposit)
        return len(runs)

    with ThreadPoolExecutor(16) as pool:
        runs = list(pool.map(pay_once, range(64)))

    assert db.get("shop").value == 64
    assert sum(runs) < 64 * 8  # Without priorities, each payment would lose to half of the others.
