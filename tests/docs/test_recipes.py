"""The recipes in docs/examples. `test_shop.py` interrupts purchases at every call."""

import asyncio
from collections import Counter
from contextlib import suppress
from datetime import timedelta
from itertools import count
from random import Random

import migration
import outbox
import pytest
import unique_key
from migration import migrate
from purchases import BUCKETS, Inventory, SoldOut
from rate_limit import is_allowed
from support.deadlines import SETUP_MS
from support.workers import SteppedClient, Worker
from transfers import transfer
from unique_key import delete_user, save_user

from zdynamo.errors import ConditionFailed, OutcomeUnknown, Refused, RequestError, SiblingsFound

EXACT = {"exact": {"consistency": "linearizable"}}
HOUR_MS = 3_600_000
pytestmark = pytest.mark.zdynamo(nodes=1, partitions=4, buckets=BUCKETS | EXACT | outbox.BUCKETS | unique_key.BUCKETS)


@pytest.fixture
def db(zdynamo_simulation):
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


@pytest.mark.parametrize("fate", ["applied", "never", "late"])
def test_a_purchase_that_is_repeated_after_a_lost_response_takes_its_items_once(db, zdynamo_simulation, fate):
    inventory = Inventory(db)
    inventory.restock("delivery", {"tea": 5})
    zdynamo_simulation.lose_response(fate=fate)

    with pytest.raises(OutcomeUnknown):
        inventory.buy("a", {"tea": 1})
    inventory.buy("a", {"tea": 1})

    assert inventory.count("tea") == 4


def test_an_order_id_is_refused_for_other_items(db):
    inventory = Inventory(db)
    db.put("tea", "5", bucket="stock")  # As `zdynamo put` stores it.
    inventory.buy("a", {"tea": 1})

    with pytest.raises(ValueError, match="has other items"):
        inventory.buy("a", {"tea": 2})

    assert inventory.count("tea") == 4


@pytest.mark.parametrize("items", [{}, {"": 1}, {"tea": 0}, {"tea": -1}])
def test_an_invalid_order_is_not_stored(db, items):
    with pytest.raises(ValueError, match="name at least one item"):
        Inventory(db).buy("a", items)

    assert not db.get("a", bucket="sales")


@pytest.mark.parametrize("bucket", ["stock", "orders"])
def test_a_purchase_refuses_a_bucket_that_was_never_created(db, bucket):
    with pytest.raises(Refused, match="linearizable"):
        Inventory(db, **{bucket: "forgotten"}).restock("delivery", {"tea": 1})

    assert not db.get("tea", bucket="stock") and not db.get("tea", bucket="forgotten")


def test_a_transfer_whose_response_is_lost_pays_once_and_never_overdraws(db, zdynamo_simulation):
    db.put("ada", 100, bucket="exact")
    zdynamo_simulation.lose_response()

    with pytest.raises(OutcomeUnknown):
        db.transact(transfer("ada", "bob", 60), bucket="exact", idempotency_key="first")
    db.transact(transfer("ada", "bob", 60), bucket="exact", idempotency_key="first")
    with pytest.raises(ConditionFailed):
        db.transact(transfer("ada", "bob", 60), bucket="exact", idempotency_key="second")
    with pytest.raises(ValueError, match="use 1 or more"):
        transfer("ada", "bob", -60)

    assert [db.get(name, bucket="exact").value for name in ("ada", "bob")] == [40, 60]


def test_an_address_belongs_to_one_user_until_that_user_changes_it_or_is_deleted(db):
    def save(user_id, email, stored=None):
        try:
            db.transact(save_user(user_id, stored or db.get(user_id, bucket="users"), {"email": email}))
        except ConditionFailed as error:
            return error.bucket

    assert [save("1", "a@example.com"), save("2", "A@example.com")] == [None, "emails"]
    assert save("1", "A@example.com") is None
    stale = db.get("1", bucket="users")
    assert [save("1", "b@example.com"), save("2", "a@example.com")] == [None, None]
    assert save("1", "c@example.com", stale) == "users"
    db.transact(delete_user("1", db.get("1", bucket="users")))

    assert {key: found.value for key, found in db.items(bucket="emails")} == {b"a@example.com": "2"}


def publish_events(db, accounts, count):
    for number in range(1, count + 1):
        for account in accounts:
            db.run_transaction(lambda tx, at=account, number=number: outbox.publish(tx, at, f"event {number}"))


@pytest.mark.slow
def test_an_outbox_delivers_in_order_although_its_worker_stops_after_any_call(db):
    for calls in count():
        accounts, handled = [f"a/{calls}", f"b{calls}"], []
        publish_events(db, accounts, 2)
        worker = Worker(outbox.deliver, db, lambda *event, handled=handled: handled.append(event))
        is_running = worker.advance(calls)
        worker.stop()
        outbox.deliver(db, lambda *event, handled=handled: handled.append(event))

        assert list(dict.fromkeys(handled)) == [(at, number, f"event {number}") for at in accounts for number in (1, 2)]
        assert not list(db.keys(bucket=outbox.OUTBOX))
        if not is_running:
            break
    assert calls > 4


def test_a_failing_event_delays_only_the_later_events_of_its_account(db):
    publish_events(db, "ab", 2)
    handled, failures = [], [OSError("the receiver is down")]

    def handle(account, number, event):
        if failures:
            raise failures.pop()
        handled.append(f"{account}{number}")

    for _ in range(2):
        outbox.deliver(db, handle)

    assert handled == ["b1", "b2", "a1", "a2"]


@pytest.mark.slow
def test_the_first_three_recipes_work_with_asyncio(zdynamo_cluster):
    handled, failures = [], [OSError("the receiver is down")]

    async def handle(account, number, event):
        if number == 2 and failures:
            raise failures.pop()
        handled.append(number)

    async def run():
        async with zdynamo_cluster.async_client(deadline_ms=SETUP_MS) as db:
            await db.put("ada", 100, bucket="exact")
            paid = await db.transact(transfer("ada", "bob", 30), bucket="exact")
            await db.transact(save_user("7", await db.get("7", bucket="users"), {"email": "a@example.com"}))
            await asyncio.gather(*(db.run_transaction(lambda tx: outbox.publish_async(tx, "a", 1)) for _ in range(11)))
            for _ in range(2):
                await outbox.deliver_async(db, handle)
            return [each.value for each in paid], (await db.get("a@example.com", bucket="emails")).value

    assert asyncio.run(run()) == ([70, 30], "7")
    assert handled == list(range(1, 12))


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
