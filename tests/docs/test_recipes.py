"""The recipes in docs/examples. `test_shop.py` interrupts purchases at every call."""

from collections import Counter
from contextlib import suppress
from datetime import timedelta
from itertools import count
from random import Random

import migration
import purchases
import pytest
from idempotency import KEY_TTL, operation_id
from migration import migrate
from purchases import BUCKETS, ITEMS_MAX, QUANTITY_MAX, Inventory, SoldOut
from rate_limit import is_allowed
from support.workers import SteppedClient, Worker

from zdynamo.errors import RequestError, SiblingsFound

EXACT = {"exact": {"consistency": "linearizable"}}
HOUR_MS = 3_600_000
pytestmark = pytest.mark.zdynamo(nodes=1, partitions=4, buckets=BUCKETS | EXACT)


@pytest.fixture
def db(zdynamo_simulation, monkeypatch):
    monkeypatch.setattr(purchases, "PAUSE_S", 0)
    return SteppedClient(zdynamo_simulation.client())


def try_to_buy(inventory, order_id, items):
    try:
        inventory.buy(order_id, items)
    except SoldOut:
        return "sold out"
    return "done"


@pytest.mark.slow
@pytest.mark.zdynamo_seeds(10)
@pytest.mark.zdynamo(partitions=4, buckets=BUCKETS)
def test_stock_and_orders_agree_although_workers_interleave_and_crash_and_nodes_fail(
    db, zdynamo_simulation, zdynamo_seed
):
    cluster, random = zdynamo_simulation, Random(zdynamo_seed)
    inventory, delivered = Inventory(db), {"milk": 4, "rice": 6, "tea": 8}
    inventory.restock("delivery", delivered)
    orders = {
        str(number): {item: random.randint(1, 2) for item in random.sample(sorted(delivered), random.randint(1, 3))}
        for number in range(12)
    }
    waiting, running, results = [*orders, *orders], {}, set()
    random.shuffle(waiting)

    while waiting or running:
        if waiting and len(running) < 5:
            order_id = waiting.pop()
            running[Worker(try_to_buy, inventory, order_id, orders[order_id])] = order_id
        worker, chance = random.choice(list(running)), random.random()
        if chance < 0.005:
            node = random.choice(cluster.names)
            cluster.cut_power(node)
            worker.advance()
            cluster.start(node)
        if 0.005 <= chance < 0.04:
            worker.stop()
            waiting.insert(0, running.pop(worker))
        elif not worker.advance(random.choice([1, 1, 1, 10])):
            if isinstance(worker.outcome.exception(), RequestError):
                waiting.append(running.pop(worker))
            else:
                results.add((running.pop(worker), worker.outcome.result()))

    stored = {(order_id, db.get(order_id, bucket="sales").value["state"]) for order_id in orders}
    sold = sum((Counter(orders[order_id]) for order_id, state in stored if state == "done"), Counter())
    left = {item: db.get(item, bucket="stock").value for item in delivered}
    assert results == stored and {state for _, state in stored} == {"done", "sold out"}
    assert left == {item: delivered[item] - sold[item] for item in delivered} and min(left.values()) >= 0
    for order_id, state in stored:  # The stock only falls, so a refused order cannot fit what is left.
        assert state == "done" or any(left[item] < quantity for item, quantity in orders[order_id].items())


def test_a_late_retry_has_the_first_result_even_after_a_delivery(db):
    inventory = Inventory(db)
    inventory.restock("first", {"milk": 2})
    orders = [("a", {"milk": 1}), ("b", {"milk": 1, "tea": 1})]
    results = [try_to_buy(inventory, *order) for order in orders]

    for _ in range(2):
        inventory.restock("second", {"tea": 5})

    assert [try_to_buy(inventory, *order) for order in orders] == results == ["done", "sold out"]
    assert [db.get(item, bucket="stock").value for item in ("milk", "tea")] == [1, 5]


def test_an_order_id_is_refused_for_other_items(db):
    inventory = Inventory(db)
    db.put("tea", "5", bucket="stock")  # As `zdynamo put` stores it.
    inventory.buy("a", {"tea": 1})

    with pytest.raises(ValueError, match="has other items"):
        inventory.buy("a", {"tea": 2})

    assert inventory.count("tea") == 4


@pytest.mark.parametrize(
    "items",
    [
        {},
        {"": 1},
        {"x" * 5_000: 1},
        {"tea": 0},
        {"tea": -1},
        {"tea": QUANTITY_MAX + 1},
        {str(number): 1 for number in range(ITEMS_MAX + 1)},
    ],
)
def test_an_invalid_order_is_not_stored(db, items):
    with pytest.raises(ValueError, match="use 1 to"):
        Inventory(db).buy("a", items)

    assert not db.get("a", bucket="sales")


@pytest.mark.parametrize("bucket", ["stock", "orders"])
def test_a_purchase_refuses_a_bucket_that_was_never_created(db, bucket):
    with pytest.raises(ValueError, match="--consistency linearizable"):
        Inventory(db, **{bucket: "forgotten"}).restock("delivery", {"tea": 1})

    assert not db.get("tea", bucket="stock") and not db.get("tea", bucket="forgotten")


def test_an_idempotency_key_keeps_its_id_until_a_day_after_its_last_use(db, zdynamo_simulation):
    keys, day_ms = db.bucket("exact"), KEY_TTL // timedelta(milliseconds=1)
    ids = [operation_id(keys, "ada/k", {"a": 1, "b": 2}, "0")]

    for number, later_ms in enumerate([day_ms - HOUR_MS, day_ms - HOUR_MS, day_ms + HOUR_MS], 1):
        zdynamo_simulation.skip_time(later_ms)
        ids.append(operation_id(keys, "ada/k", {"b": 2, "a": 1}, str(number)))

    assert ids == ["0", "0", "0", "3"]


def test_an_idempotency_key_is_refused_for_another_request(db):
    keys = db.bucket("exact")
    operation_id(keys, "ada/k", {"tea": 1}, "first")

    with pytest.raises(ValueError, match="another request"):
        operation_id(keys, "ada/k", {"tea": 2}, "second")

    assert operation_id(keys, "ada/k", {"tea": 1}, "third") == "first"


def test_refused_requests_do_not_extend_the_window_of_a_rate_limit(db, zdynamo_simulation):
    def allowed(key, requests):
        return sum(is_allowed(db.bucket("exact"), key, limit=3, window=timedelta(hours=2)) for _ in range(requests))

    first = allowed("ada", 2)
    zdynamo_simulation.skip_time(HOUR_MS)
    second, other = allowed("ada", 5), allowed("bob", 5)
    zdynamo_simulation.skip_time(HOUR_MS + 1_000)

    assert (first, second, other, allowed("ada", 5)) == (2, 1, 3, 3)


def add_currency(value):
    return None if isinstance(value, dict) else {"amount": value, "currency": "EUR"}


def run_migration(db, bucket, convert=add_currency):
    options = {"progress": db.bucket("progress"), "name": "currency", "prefix": "price/"}
    return migrate(db.bucket(bucket), convert, is_offline=bucket != "exact", **options)


@pytest.mark.slow
@pytest.mark.parametrize("bucket", ["exact", "default"])
def test_a_migration_that_stops_after_any_call_resumes_and_keeps_ttls(db, bucket, monkeypatch):
    monkeypatch.setattr(migration, "SAVE_EVERY_KEYS", 2)
    db.put("other", 1, bucket=bucket)
    read_again = []
    for calls in count():
        for number in range(5):
            db.put(f"price/{number}", number, bucket=bucket, ttl_ms=number * HOUR_MS)
        before = {
            key: (add_currency(found.value), found.expires_ms) for key, found in db.items("price/", bucket=bucket)
        }
        worker, seen = Worker(run_migration, db, bucket), []
        if not worker.advance(calls):
            break
        worker.stop()

        run_migration(db, bucket, lambda value, seen=seen: seen.append(value) or add_currency(value))

        assert {key: (found.value, found.expires_ms) for key, found in db.items("price/", bucket=bucket)} == before
        assert not db.get("currency", bucket="progress")
        read_again.append(len(seen))
    assert worker.finish() == 5 and set(read_again) == {1, 3, 5}
    assert db.get("other", bucket=bucket).value == 1


@pytest.mark.parametrize("bucket", ["exact", "default"])
@pytest.mark.parametrize("event", ["put", "delete", "expiry"])
def test_a_migration_undoes_no_concurrent_change(db, zdynamo_simulation, bucket, event):
    db.put("price/tea", 1, bucket=bucket, ttl_ms=HOUR_MS)
    changes = [
        {
            "put": lambda: db.put("price/tea", 2, bucket=bucket),
            "delete": lambda: db.delete("price/tea", bucket=bucket),
            "expiry": lambda: zdynamo_simulation.skip_time(2 * HOUR_MS),
        }[event]
    ]

    def convert(value):
        with suppress(IndexError):
            changes.pop()()
        return add_currency(value)

    run_migration(db, bucket, convert)

    found = db.get("price/tea", bucket=bucket)
    assert (found.siblings, found.expires_ms) == ([add_currency(2)] if event == "put" else [], 0)


@pytest.mark.parametrize("bucket", ["default", "latest"])
@pytest.mark.zdynamo(buckets={"latest": {"conflict": "lww"}})
def test_a_migration_refuses_a_bucket_in_which_it_could_undo_a_concurrent_put(db, bucket):
    db.put("tea", 1, bucket=bucket)

    with pytest.raises(ValueError, match=r"not linearizable.*is_offline=True"):
        migrate(db.bucket(bucket), add_currency, progress=db.bucket("progress"), name="currency")

    assert db.get("tea", bucket=bucket).value == 1


def test_a_migration_stops_at_siblings_and_keeps_them(db):
    context = db.put("price/tea", 0)
    for price in (1, 2):
        db.put("price/tea", price, context=context)

    with pytest.raises(SiblingsFound):
        run_migration(db, "default")

    assert db.get("price/tea").siblings == [1, 2]
