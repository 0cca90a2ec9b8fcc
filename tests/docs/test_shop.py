"""The shop in docs/examples, with checkouts that stop, lose responses and race, and through a network partition."""

import runpy
from collections import Counter
from contextlib import suppress
from itertools import count
from pathlib import Path
from types import SimpleNamespace

import pytest
from purchases import SoldOut
from support import secured
from support.workers import SteppedClient, Worker

from zdynamo.errors import OutcomeUnknown, RequestError

example = SimpleNamespace(**runpy.run_path(str(Path(__file__).parents[2] / "docs" / "examples" / "shop.py")))
pytestmark = [pytest.mark.slow, pytest.mark.zdynamo(nodes=1, partitions=4)]
# The stock of a cart's two items.
stocks = pytest.mark.parametrize("stock", [(2, 2), (2, 0)], ids=["in stock", "sold out"])


@pytest.fixture
def db(zdynamo_simulation):
    client = zdynamo_simulation.client()
    example.create_buckets(client)
    return client


@pytest.fixture
def shop(db):
    return example.Shop(SteppedClient(db))


class Sale:
    """Two new items, and two new users who each have both in their cart."""

    def __init__(self, shop, name, stock):
        self.shop, self.users = shop, [f"ada-{name}", f"bob-{name}"]
        self.stock = dict(zip([f"milk-{name}", f"tea-{name}"], stock, strict=True))
        self.expected = list(self.stock) if all(stock) else "sold out"
        for item, quantity in self.stock.items():
            if quantity:
                shop.restock(item, quantity)
            for user in self.users:
                shop.add_to_cart(user, item)
        self.pages = [shop.cart(user).order_id for user in self.users]

    def check_out(self, user=0):
        try:
            return self.shop.check_out(self.users[user], self.pages[user])
        except SoldOut:
            return "sold out"

    def verify(self, db, results):
        """Check the stock, the orders and the carts against the result that each user has received."""
        sold = Counter()
        for user, result in zip(self.users, results, strict=False):
            [order], is_sold = self.shop.orders(user)[0], result != "sold out"
            assert (list(order.items), order.state) == (list(self.stock), "done" if is_sold else "sold out")
            assert self.shop.cart(user).items == ([] if is_sold else list(self.stock))
            sold.update(result if is_sold else [])
        left = {item: db.get(item, bucket="stock").value or 0 for item in self.stock}
        assert left == {item: quantity - sold[item] for item, quantity in self.stock.items()}


def interrupted_checkouts(shop, stock):
    """Yield a new sale for each call of a checkout, with a worker that is suspended after that call."""
    for calls in count():
        sale = Sale(shop, calls, stock)
        worker = Worker(sale.check_out)
        if not worker.advance(calls):
            break
        yield sale, worker
        worker.stop()
    assert calls > 5


@stocks
def test_a_retry_completes_a_checkout_that_stopped_after_any_call(shop, db, stock):
    for sale, worker in interrupted_checkouts(shop, stock):
        worker.stop()

        assert sale.check_out() == sale.expected
        sale.verify(db, [sale.expected])


@stocks
def test_a_retry_completes_a_checkout_that_lost_any_response(shop, db, stock, zdynamo_simulation):
    for nth in count(1):
        sale = Sale(shop, nth, stock)
        lost = zdynamo_simulation.lose_response(nth)
        with suppress(OutcomeUnknown):
            sale.check_out()
        zdynamo_simulation.heal()

        assert sale.check_out() == sale.expected
        sale.verify(db, [sale.expected])
        if not lost.is_set():
            break
    assert nth > 1


@stocks
def test_a_second_click_after_any_call_of_the_first_makes_no_second_order(shop, db, stock):
    for sale, worker in interrupted_checkouts(shop, stock):
        results = [sale.check_out(), worker.finish()]

        assert results == [sale.expected] * 2
        sale.verify(db, [sale.expected])


def test_two_users_who_race_for_the_last_items_make_one_sale(shop, db):
    winners = set()
    for sale, worker in interrupted_checkouts(shop, (1, 1)):
        second = sale.check_out(user=1)
        results = [worker.finish(), second]

        assert results.count("sold out") == 1
        sale.verify(db, results)
        winners.add(results.index(sale.expected))
    assert winners == {0, 1}


def test_a_checkout_that_is_never_retried_blocks_no_item(shop, db):
    for sale, worker in interrupted_checkouts(shop, (2, 2)):
        worker.stop()

        assert sale.check_out(user=1) == sale.expected
        orders = [order for user in sale.users for order in shop.orders(user)[0] if order.state == "done"]
        assert [db.get(item, bucket="stock").value for item in sale.stock] == [2 - len(orders)] * 2


def test_an_item_that_is_added_during_a_checkout_is_either_ordered_or_kept(shop):
    shop.restock("rice", 100)
    for sale, worker in interrupted_checkouts(shop, (1, 1)):
        shop.add_to_cart(sale.users[0], "rice")

        bought = worker.finish()

        assert sale.check_out() == bought  # A late retry.
        assert sorted(bought + shop.cart(sale.users[0]).items) == sorted([*sale.stock, "rice"])


def test_an_idempotency_key_buys_once_for_each_user_and_only_its_own_items(shop, db):
    shop.restock("tea", 10)

    ids = [shop.buy_now(user, {"tea": 2}, "key") for user in ("ada", "ada", "bob")]
    with pytest.raises(ValueError, match="has other items"):
        shop.buy_now("ada", {"tea": 3}, "key")

    assert ids[0] == ids[1] != ids[2] and db.get("tea", bucket="stock").value == 6


def test_logins_are_limited_for_each_user(shop):
    for _ in range(example.LOGINS_PER_MINUTE):
        shop.log_in("ada")

    with pytest.raises(example.TooManyLogins):
        shop.log_in("ada")
    assert shop.user_of(shop.log_in("bob")) == "bob"


def test_the_history_has_the_latest_order_first_and_no_order_of_another_user(shop):
    for user, item in (("ada", "tea"), ("ada", "bread"), ("ada/orders", "salt"), ("ada", "milk")):
        shop.restock(item, 1)
        shop.add_to_cart(user, item)
        assert [shop.check_out(user), shop.check_out(user)] == [[item], []]

    latest, cursor = shop.orders("ada", limit=2)
    older, end = shop.orders("ada", limit=2, after=cursor)

    assert ([list(order.items) for order in latest + older], end) == ([["milk"], ["bread"], ["tea"]], None)


@pytest.mark.zdynamo_seeds(3)
@pytest.mark.zdynamo(nodes=3, partitions=8)
def test_a_partition_undoes_no_logout_and_oversells_nothing(zdynamo_simulation, db):
    cluster = zdynamo_simulation
    db.put("gift-wrap", True, bucket="flags", w=3)
    majority, minority = (example.Shop(cluster.client(beside=name, deadline_ms=2_000)) for name in "ac")
    for item in ("bread", "tea"):
        majority.restock(item, 1)
    session = majority.log_in("ada")
    for user, item in (("ada", "bread"), ("ada", "milk"), ("ada", "tea"), ("bob", "tea")):
        majority.add_to_cart(user, item)

    cluster.split("ab", "c")
    db.put("gift-wrap", False, bucket="flags", w=2)
    majority.remove_from_cart("ada", "milk")
    majority.log_out(session)
    assert majority.check_out("bob") == ["tea"] and majority.write_stock_report("a")
    for needs_majority in (minority.user_of, minority.check_out, minority.write_stock_report):
        with pytest.raises(RequestError):
            needs_majority(session)
    cluster.heal()
    cluster.wait_until_ready()
    cluster.run(5_000)
    minority.flags.follow(idle_ms=1_000)

    assert minority.user_of(session) is None
    with pytest.raises(SoldOut):
        minority.check_out("ada")
    assert minority.cart("ada").items == ["bread", "tea"]
    assert minority.check_out("bob") == [] and not minority.flags.is_on("gift-wrap")
    assert minority.write_stock_report("c")
    assert db.get("report", bucket="jobs").value["counts"] == {"bread": 1, "tea": 0}
    with db.lock("report-lock", bucket="jobs"):
        assert not majority.write_stock_report("a")


def test_a_shop_that_starts_before_its_setup_exits_with_the_remedy(tmp_path, monkeypatch):
    with secured.secured_node(tmp_path) as address:
        monkeypatch.setenv("ZDYNAMO_NODES", address)
        monkeypatch.setenv("ZDYNAMO_TOKEN", secured.token(writes=("shop-logins",)))

        with pytest.raises(SystemExit, match=r"run `shop\.py setup`"):
            example.main()
