"""The shop in docs/examples, through a network partition."""

import runpy
from pathlib import Path
from types import SimpleNamespace

import pytest
from support import secured
from support.deadlines import SETUP_MS

from zdynamo import Client
from zdynamo.errors import Refused, RequestError

example = SimpleNamespace(**runpy.run_path(str(Path(__file__).parents[2] / "docs" / "examples" / "shop.py")))


@pytest.mark.slow
@pytest.mark.zdynamo_seeds(3)
@pytest.mark.zdynamo(partitions=8)
def test_a_partition_loses_no_cart_item_and_oversells_nothing(zdynamo_simulation):
    cluster, db = zdynamo_simulation, zdynamo_simulation.client()
    example.create_buckets(db)
    db.put("gift-wrap", True, bucket="flags", w=3)
    majority, minority = (example.Shop(cluster.client(beside=name, deadline_ms=2_000)) for name in "ac")
    for item in ("bread", "tea"):
        majority.restock(item, 1)
    session = majority.log_in("ada")
    for user, item in (("ada", "milk"), ("ada", "tea"), ("bob", "tea")):
        majority.add_to_cart(user, item)
    cluster.run(100)

    cluster.split("ab", "c")
    db.put("gift-wrap", False, bucket="flags", w=2)
    majority.remove_from_cart("ada", "milk")
    minority.add_to_cart(majority.user_of(session), "bread")
    majority.log_out(session)
    with pytest.raises(RequestError):
        minority.user_of(session)
    assert majority.check_out("bob") == ["tea"] and majority.write_stock_report("a")
    for needs_majority in (lambda: minority.check_out("bob"), lambda: minority.write_stock_report("c")):
        with pytest.raises(RequestError):
            needs_majority()
    cluster.heal()
    cluster.wait_until_ready()
    cluster.run(5_000)
    minority.flags.follow(idle_ms=1_000)

    assert minority.user_of(session) is None
    assert majority.cart("ada") == minority.cart("ada") == ["bread", "tea"]
    with pytest.raises(example.SoldOut, match="tea"):
        minority.check_out("ada")
    assert minority.check_out("bob") == [] and not minority.flags.is_on("gift-wrap")
    assert [[order.items for order in minority.orders(user)[0]] for user in ("ada", "bob")] == [[], [["tea"]]]
    assert minority.write_stock_report("c")
    assert db.get("report", bucket="jobs").value["counts"] == {"bread": 1, "tea": 0}
    with db.lock("report-lock", bucket="jobs"):
        assert not majority.write_stock_report("a")


def buy(shop, user, item):
    shop.restock(item, 1)
    shop.add_to_cart(user, item)
    return shop.check_out(user)


@pytest.mark.slow
@pytest.mark.zdynamo(nodes=1, partitions=4)
def test_a_shop_with_untyped_data_sells_without_a_history_and_can_add_one(zdynamo_simulation, capsys):
    db = zdynamo_simulation.client()
    db.create_bucket("shop-logins", consistency="linearizable", expiry_ms=example.SESSION_TTL)
    db.create_bucket("shop-carts", conflict="set", expiry_ms=example.CART_TTL)
    for name in ("stock", "jobs"):
        db.create_bucket(name, consistency="linearizable")
    db.put("session", "ada", bucket="shop-logins")
    db.put("rice", "5", bucket="stock")
    db.put("report", {"counts": {"rice": "5"}, "fence": 1}, bucket="jobs")
    shop = example.Shop(db)

    assert buy(shop, shop.user_of("session"), "rice") == ["rice"] and shop.write_stock_report("a")
    assert "this order will not be recorded" in capsys.readouterr().err
    with pytest.raises(Refused):
        shop.orders("ada")

    example.create_buckets(db)
    for user, item in (("ada", "tea"), ("ada", "bread"), ("ada/x", "salt"), ("ada", "milk")):
        buy(shop, user, item)
    latest, cursor = shop.orders("ada", limit=2)
    older, end = shop.orders("ada", limit=2, after=cursor)

    assert ([order.items for order in latest + older], end) == ([["milk"], ["bread"], ["tea"]], None)


@pytest.mark.slow
def test_a_token_without_the_orders_bucket_can_still_sell(tmp_path):
    narrow = secured.token(reads=("flags",), writes=("shop-logins", "shop-carts", "stock", "jobs"))
    with secured.secured_node(tmp_path) as address, Client(address, token=narrow, deadline_ms=SETUP_MS) as db:
        with Client(address, token=secured.token(writes=("*",)), deadline_ms=SETUP_MS) as operator:
            example.create_buckets(operator)

        example.create_buckets(db)

        assert buy(example.Shop(db), "ada", "tea") == ["tea"]


@pytest.mark.slow
def test_a_shop_that_starts_before_its_setup_exits_with_the_remedy(tmp_path, monkeypatch):
    with secured.secured_node(tmp_path) as address:
        monkeypatch.setenv("ZDYNAMO_NODES", address)
        monkeypatch.setenv("ZDYNAMO_TOKEN", secured.token(writes=("shop-logins",)))

        with pytest.raises(SystemExit, match=r"run `shop\.py setup`"):
            example.main()
