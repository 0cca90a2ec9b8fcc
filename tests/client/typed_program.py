"""Input for mypy, which must infer these types. In strict mode, it also reports each `ignore` that hides no error."""

from dataclasses import dataclass
from typing import Any, assert_type

from zdynamo import (
    DELETE,
    AsyncClient,
    AsyncTransaction,
    Check,
    Client,
    Increment,
    KeyEvent,
    Put,
    Range,
    StatusEvent,
    Transaction,
    Value,
)
from zdynamo.errors import ZdynamoError
from zdynamo.testkit import simulate


@dataclass
class Order:
    count: int


def typed(db: Client) -> None:
    orders = db.bucket("orders", type=Order)
    assert_type(orders.get("7").value, Order | None)
    assert_type(orders.get("7", resolver=lambda siblings: assert_type(siblings[0], Order)).siblings, list[Order])
    assert_type(orders.submit_get("7").result().value, Order | None)
    assert_type(orders.update("7", lambda old: assert_type(old, Order | None) or DELETE), Order | None)
    assert_type(orders.range("a/", limit=1)[b"a/7"].value, Order)
    assert_type(next(orders.items())[1].value, Order)
    assert_type(next(orders.keys()), bytes)
    assert_type(next(orders.watch("7")).value, Order | None)
    assert_type(orders.get_many(["7"])["7"].value, Order | None)
    assert_type(orders.get_many(["7"], return_exceptions=True)["7"], Value[Order, None] | ZdynamoError)
    assert_type(orders.put_many({"7": Order(1)}), dict[str, bytes])
    assert_type(orders.delete_many([b"7"], return_exceptions=True), dict[bytes, bool | ZdynamoError])
    assert_type(db.bucket("tags", type=list[str]).get("7").value, list[str] | None)
    assert_type(simulate().client().bucket("orders", type=Order).get("7").value, Order | None)
    orders.put("7", Order(1))
    orders.put("7", {"count": 1})  # type: ignore[arg-type]
    orders.put_many({"7": 1})  # type: ignore[dict-item]
    orders.compare_and_set("7", 1, version=0)  # type: ignore[arg-type]
    annotated(orders)


def annotated(orders: Client[Order, None]) -> None:
    assert_type(orders.get("7").value, Order | None)
    assert_type(orders.bucket("other").get("7").value, Any)


def increase(old: Order | None) -> Order:
    return Order(old.count + 1 if old else 1)


def updated(orders: Client[Order, None]) -> None:
    assert_type(orders.update("7", increase), Order)
    assert_type(orders.update("7", lambda _: DELETE), Order | None)
    assert_type(orders.update("7", lambda old: Order(1) if old else DELETE), Order | None)
    result = orders.update("7", increase)
    assert_type(result.count, int)
    orders.update("7", lambda old: old)  # type: ignore[arg-type, return-value]


def widened(orders: Client[Order, None]) -> tuple[Range[Order, None], KeyEvent[Order, None] | StatusEvent[Order, None]]:
    return orders.range("a/", limit=1), next(orders.watch("7"))


async def awaited(db: AsyncClient) -> None:
    orders = db.bucket("orders", type=Order)
    assert_type((await orders.get("7")).value, Order | None)
    assert_type(await orders.update("7", lambda old: old or Order(1)), Order)
    assert_type((await orders.range("a/", limit=1))[b"a/7"].value, Order)
    assert_type((await orders.get_many(["7"]))["7"].value, Order | None)
    assert_type(await orders.put_many({"7": Order(1)}, return_exceptions=True), dict[str, bytes | ZdynamoError])
    async for event in orders.watch("7"):
        assert_type(event.value, Order | None)
        if event.type == "put":
            assert_type(event.value, Order)
    await orders.put("7", 1)  # type: ignore[arg-type]


def transactions(db: Client) -> None:
    orders = db.bucket("orders", type=Order)

    def reorder(tx: Transaction) -> int:
        order = assert_type(tx.get("7", bucket=orders).value, Order | None)
        tx.put("8", order or Order(1), bucket=orders)
        tx.put("count", tx.get("count").value + 1)
        return len(tx.get_many(["7", ("carts", b"7")]))

    def mistaken(tx: Transaction[Order, None]) -> None:
        tx.put("7", 1)  # type: ignore[call-overload]

    assert_type(db.run_transaction(reorder, bucket="shop", idempotency_key="order-8"), int)
    assert_type(orders.run_transaction(lambda tx: tx.get("7").value), Order | None)
    assert_type(orders.get_many(["7"], atomic=True)["7"].value, Order | None)
    assert_type(db.get_many([("orders", "7"), ("carts", "7")], atomic=True)["orders", "7"].value, Any)
    check = Check("7", version=orders.get("7").version, bucket=orders)
    results = db.transact([Increment("stock", -1, minimum=0), Put("8", Order(1), version=0, bucket=orders), check])
    assert_type((results[0].value, results[1].version, results.is_replay), tuple[int, int, bool])


async def awaited_transactions(db: AsyncClient) -> None:
    orders = db.bucket("orders", type=Order)

    async def reorder(tx: AsyncTransaction[Order, None]) -> bool:
        tx.put("8", assert_type((await tx.get("7")).value, Order | None) or Order(1))
        return True

    assert_type(await orders.run_transaction(reorder), bool)
    assert_type((await orders.transact([Put("7", Order(1))]))[0].version, int)
    await orders.run_transaction(lambda tx: tx.delete("7"))  # type: ignore[arg-type, return-value]


def untyped() -> None:
    with Client() as db:
        assert_type(db.get("7").value, Any)
        assert_type(db.bucket("counts").update("7", lambda count: count + 1), Any)
        assert_type(next(db.watch("7")).value, Any)
        assert_type(db.update("7", lambda count: count - 1 if count else DELETE), Any)
        assert_type(db.update("7", lambda count: 1 if count else DELETE), Any)
        assert_type(db.range("a/", limit=1)["a/7"].value, Any)
        db.put_many({"a": 1, "b": "text"})


class Subclass(Client):
    pass


class AsyncSubclass(AsyncClient):
    pass


def subclassed(db: Subclass, async_db: AsyncSubclass) -> None:
    assert_type(db.bucket("carts"), Subclass)
    assert_type(async_db.bucket("carts"), AsyncSubclass)
