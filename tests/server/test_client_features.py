"""The public API of both clients against in-process clusters."""

import asyncio
import threading
from collections.abc import Callable, Iterator

import pytest
from support.clusters import eventually
from support.deadlines import SETUP_MS

from zdynamo import DELETE, Client, errors
from zdynamo.protocol.client import Explained
from zdynamo.testkit.cluster import InProcessCluster

BUCKETS = {
    "tags": {"conflict": "merge:zdynamo.merge:union"},
    "latest": {"conflict": "lww"},
    "brief": {"expiry_ms": 1},
}
LIMITS = {"key_bytes_max": 5_000, "value_bytes_max": 100_000}


@pytest.fixture(scope="module")
def cluster(zdynamo_cluster_factory: Callable[..., InProcessCluster]) -> Iterator[InProcessCluster]:
    with zdynamo_cluster_factory(buckets=BUCKETS, limits=LIMITS) as cluster:
        yield cluster


@pytest.fixture
def db(cluster: InProcessCluster) -> Iterator[Client]:
    with cluster.client("a") as client:
        yield client


def union(siblings: list[list[str]]) -> list[str]:
    return sorted({item for sibling in siblings for item in sibling})


def test_the_context_of_a_deleted_key_lets_it_be_written_again(db: Client) -> None:
    db.put("again", "old")
    db.delete("again")

    gone = db.get("again")
    db.put("again", "new", context=gone.context)

    assert not gone
    assert db.get("again").siblings == ["new"]


def test_concurrent_writes_stay_as_siblings_until_one_is_put_with_their_context(db: Client) -> None:
    seen = db.get("cart")
    db.put("cart", ["milk"], context=seen.context)
    db.put("cart", ["bread"], context=seen.context)

    found = db.get("cart", resolver=union)
    db.put("cart", found.value, context=found.context)

    assert len(found.siblings) == 2
    assert db.get("cart").value == ["bread", "milk"]


def test_the_bucket_merges_siblings(db: Client) -> None:
    seen = db.get("k", bucket="tags")
    db.put("k", ["b"], bucket="tags", context=seen.context)
    db.put("k", ["a"], bucket="tags", context=seen.context)

    assert db.get("k", bucket="tags").value == ["a", "b"]
    assert db.update("k", lambda tags: [*tags, "c"], bucket="tags") == ["a", "b", "c"]
    assert db.get("k", bucket="tags").siblings == [["a", "b", "c"]]


def test_in_an_lww_bucket_readers_see_one_value(db: Client) -> None:
    seen = db.get("k", bucket="latest")
    db.put("k", "first", bucket="latest", context=seen.context)
    db.put("k", "second", bucket="latest", context=seen.context)

    assert db.get("k", bucket="latest").siblings == ["second"]


def test_conditions_are_checked_against_the_replicas(db: Client) -> None:
    written = db.put("lock", "mine", if_absent=True)
    with pytest.raises(errors.ConditionFailed) as failed:
        db.put("lock", "yours", if_absent=True)

    db.put("lock", "renewed", if_context=failed.value.context)
    with pytest.raises(errors.ConditionFailed):
        db.put("lock", "late", if_context=written)

    assert db.get("lock").value == "renewed"


def test_values_expire_by_the_ttl_of_the_put_or_the_bucket(db: Client) -> None:
    db.put("brief", 1, ttl_ms=1)
    db.put("k", 1, bucket="brief")
    db.put("kept", 1, bucket="brief", ttl_ms=0)

    eventually(lambda: not db.get("brief") and not db.get("k", bucket="brief"))
    assert db.get("kept", bucket="brief").value == 1


@pytest.mark.slow
def test_threads_that_update_one_set_lose_nothing_and_leave_one_value(cluster: InProcessCluster) -> None:
    def add(number: int) -> None:
        with cluster.client("abc"[number % 3]) as client:
            for element in range(10):
                client.update("set", lambda items, new=f"{number}.{element}": [*(items or []), new], resolver=union)

    threads = [threading.Thread(target=add, args=[number]) for number in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()

    with cluster.client("a") as client:
        found = client.get("set", r=3, resolver=union)
    assert sorted(found.value) == sorted(f"{number}.{element}" for number in range(4) for element in range(10))


def test_an_update_can_increment_and_delete(db: Client) -> None:
    for _ in range(3):
        db.update("hits", lambda hits: (hits or 0) + 1)

    assert db.get("hits").siblings == [3]
    assert db.update("hits", lambda _: DELETE) is None
    assert not db.get("hits")
    assert db.update("hits", lambda hits: hits or 1) == 1


def test_every_successful_concurrent_put_if_absent_is_stored(cluster: InProcessCluster, db: Client) -> None:
    with cluster.client("b") as other:
        for client in (db, other):
            client.topology()
        for number in range(10):
            puts = [client.submit_put(f"lock-{number}", 1, if_absent=True) for client in (db, other, db, other)]
            won = [put for put in puts if put.exception() is None]

            # Usually one, because the owner serializes the puts.
            assert 1 <= len(won) == len(db.get(f"lock-{number}", r=3).siblings)


@pytest.mark.slow
def test_concurrent_increments_without_a_resolver_are_all_counted(cluster: InProcessCluster, db: Client) -> None:
    errors_met: list[Exception] = []

    def count(client: Client) -> None:
        for _ in range(15):
            try:
                client.update("counter", lambda count: (count or 0) + 1, deadline_ms=20_000)
            except errors.ZdynamoError as error:
                errors_met.append(error)

    with cluster.client("b") as other:
        for client in (db, other):
            client.members()  # With the topology known, all updates go to one coordinator, which picks one winner.
        threads = [threading.Thread(target=count, args=[client]) for client in (db, db, other, other)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()

    assert db.get("counter", r=3).siblings == [60 - len(errors_met)], errors_met
    assert len(errors_met) < 15, errors_met


def test_an_update_sets_the_expiry_from_its_ttl_or_that_of_the_bucket(db: Client) -> None:
    db.put("fading", 1)
    db.put("kept-on", 1, bucket="brief", ttl_ms=0)

    db.update("fading", lambda count: count + 1, ttl_ms=1, r=3, w=3)
    db.update("kept-on", lambda count: count + 1, bucket="brief")

    eventually(lambda: not db.get("fading") and not db.get("kept-on", bucket="brief"))


@pytest.mark.slow
def test_a_batch_returns_one_result_per_key(db: Client) -> None:
    names = [f"many-{number}" for number in range(1_000)]

    written = db.put_many({name: name for name in names}, deadline_ms=SETUP_MS)
    found = db.get_many([*names, "absent", "k" * 5_001], deadline_ms=SETUP_MS, return_exceptions=True)
    deleted = db.delete_many([*names[:10], "absent"])

    assert [context for context in written.values() if not isinstance(context, bytes)] == []
    assert [value.value for value in list(found.values())[:1_000]] == names
    assert not found["absent"]
    assert isinstance(found["k" * 5_001], errors.Refused)
    assert list(deleted.values()) == [True] * 10 + [False]


def test_a_listing_resumes_from_a_cursor(db: Client) -> None:
    names = {b"listed-%d" % number for number in range(200)}
    db.put_many(dict.fromkeys(names, 1), deadline_ms=SETUP_MS)
    db.put("listed-gone", 1)
    db.delete("listed-gone")

    keys = db.keys(prefix="listed-")
    first = [next(keys) for _ in range(50)]
    rest = list(db.keys(prefix="listed-", after=keys.cursor))

    assert sorted(first + rest) == sorted(names)


def test_the_client_enforces_the_limits_of_the_cluster(cluster: InProcessCluster) -> None:
    with cluster.client("b") as client:
        client.put("k" * 5_000, b"v")
        with pytest.raises(errors.Refused, match="the key has 5001 bytes: use 1 to 5000"):
            client.get("k" * 5_001)
        with pytest.raises(errors.Refused, match="the value has 100001 bytes: use at most 100000"):
            client.put("large", bytes(100_001))
        assert client.get("k" * 5_000).value == b"v"


def test_explain_reports_the_record_of_each_owner(db: Client) -> None:
    db.put("explained", b"12345", w=3)

    explained = db.explain("explained")

    assert isinstance(explained, Explained)
    assert [replica.node for replica in explained.replicas] == list(explained.owners)
    assert [[sibling.size for sibling in replica.siblings] for replica in explained.replicas] == [[5]] * 3
    assert len({replica.digest for replica in explained.replicas}) == 1


@pytest.mark.slow
def test_the_asyncio_client_has_the_same_features(cluster: InProcessCluster) -> None:
    async def main() -> None:
        async with cluster.async_client("a") as client:
            names = [f"async-{number}" for number in range(300)]
            await asyncio.gather(*(client.put(name, name) for name in names))
            found = await client.get_many(names)
            assert [value.value for value in found.values()] == names
            await asyncio.gather(
                *(
                    client.update("async-set", lambda items, new=name: [*(items or []), new], resolver=union)
                    for name in names[:20]
                )
            )
            assert sorted((await client.get("async-set", resolver=union)).value) == sorted(names[:20])
            assert len([key async for key in client.keys(prefix="async-")]) == 301
            await client.update("async-kept", lambda _: 1, bucket="brief", ttl_ms=0, r=3, w=3)
            assert (await client.get("async-kept", bucket="brief")).value == 1
            with pytest.raises(errors.ConditionFailed):
                await client.put(names[0], 1, if_absent=True)

    asyncio.run(main())
