"""A purchase that takes all of its items from the stock exactly once, or takes none.

See "A purchase that happens exactly once" in docs/guide/recipes.md.
"""

from dataclasses import dataclass
from typing import Literal

from zdynamo import Client, Transaction

BUCKETS = {"stock": {"consistency": "linearizable"}, "sales": {"consistency": "linearizable"}}


@dataclass
class Order:
    items: dict[str, int]  # The quantity of each item. Those of a delivery are negative.
    state: Literal["done", "sold out"]


class SoldOut(Exception):
    """An item of the order is out of stock. Nothing was taken."""


class Inventory:
    """Stock counts and orders, in two linearizable buckets. After a `RequestError`, repeat a call with the same ID."""

    def __init__(self, db: Client, *, stock: str = "stock", orders: str = "sales") -> None:
        self._db = db
        self._stock: Client[int | str, None] = db.bucket(stock, type=int | str)  # `zdynamo put` stores text.
        self._orders = db.bucket(orders, type=Order)

    def buy(self, order_id: str, items: dict[str, int]) -> None:
        """Take the items from the stock. Every call with this ID has the same result, however late it is.

        Raises: SoldOut; ValueError if the items are invalid, or the ID belongs to an order of other items.
        """
        check_items(items)
        if self._db.run_transaction(lambda tx: self.place(tx, order_id, items)).state == "sold out":
            raise SoldOut(f"order {order_id!r} needs more than is in stock")

    def restock(self, delivery_id: str, items: dict[str, int]) -> None:
        """Add the items to the stock, once for each ID. Raises: ValueError, as `buy` does."""
        check_items(items)
        delivery = {item: -quantity for item, quantity in items.items()}
        self._db.run_transaction(lambda tx: self.place(tx, delivery_id, delivery))

    def count(self, item: str) -> int:
        """Return the stock of an item."""
        return int(self._stock.get(item).value or 0)

    def place(self, tx: Transaction, order_id: str, items: dict[str, int]) -> Order:
        """Store an order and change the stock in a transaction, unless the order exists. Return the order."""
        if order := tx.get(order_id, bucket=self._orders).value:
            if order.items != items:
                raise ValueError(f"order {order_id!r} has other items: use a new ID for a new order")
            return order
        stock = tx.get_many(items, bucket=self._stock)
        left = {item: int(stock[item].value or 0) - quantity for item, quantity in items.items()}
        order = Order(items, "done" if min(left.values()) >= 0 else "sold out")
        tx.put(order_id, order, bucket=self._orders)
        if order.state == "done":
            for item, count in left.items():
                tx.put(item, count, bucket=self._stock)
        return order


def check_items(items: dict[str, int]) -> None:
    """Raise ValueError unless there are items, and each has a name and a positive quantity."""
    if not items or "" in items or min(items.values()) < 1:
        raise ValueError(f"the order is {items!r:.200}: name at least one item, each with a quantity of 1 or more")
