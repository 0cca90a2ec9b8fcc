"""A purchase that takes all of its items from the stock exactly once, or takes none.

See "A purchase that happens exactly once" in docs/guide/recipes.md.

No write spans several keys, so an order takes four steps, each of which is safe to repeat:

1. Store the order as pending.
2. Put a hold on each item. An item has at most one hold, which keeps its count from changing.
3. Change the order to done, or to sold out. This one write decides the purchase.
4. Replace each hold with the new count.

A buyer that waits for another order's hold soon finishes that order itself, so a worker that stops blocks no item.
"""

import random
import time
from contextlib import suppress
from dataclasses import dataclass
from typing import Literal, TypeVar

from zdynamo import Client, Value
from zdynamo.errors import ConditionFailed, DeadlineExceeded

BUCKETS = {"stock": {"consistency": "linearizable"}, "sales": {"consistency": "linearizable"}}

# A larger order raises ValueError.
ITEMS_MAX = 100
NAME_LENGTH_MAX = 200
QUANTITY_MAX = 1_000_000
ATTEMPTS_MAX = 1_000  # If other orders get an item first this often, the purchase raises DeadlineExceeded.
PAUSE_S = 0.05  # Without a pause, all buyers of a popular item would repeat each other's work.

T = TypeVar("T")


@dataclass
class Order:
    items: dict[str, int]  # The quantity of each item. Those of a delivery are negative.
    state: Literal["pending", "done", "sold out"] = "pending"

    def taken(self, item: str) -> int:
        return self.items[item] if self.state == "done" else 0


@dataclass
class Hold:
    order_id: str
    count: int  # The stock before that order.


class SoldOut(Exception):
    """An item of the order is out of stock. Nothing was taken."""


class Inventory:
    """Stock counts and orders, in two linearizable buckets whose keys do not expire.

    After any `RequestError`, repeat the call with the same ID, even if `may_be_applied` is false. The order may already
    be stored, and another buyer may finish it.
    """

    def __init__(self, db: Client, *, stock: str = "stock", orders: str = "sales") -> None:
        # `zdynamo put` stores a count as text.
        self._stock: Client[int | str | Hold, None] = db.bucket(stock, type=int | str | Hold)
        self._orders = db.bucket(orders, type=Order)

    def buy(self, order_id: str, items: dict[str, int]) -> None:
        """Take the items from the stock. Every call with this ID has the same result, however late it is.

        Raises: SoldOut; ValueError if the items are invalid, or the ID belongs to an order of other items.
        """
        check_items(items)
        if self._place(order_id, items).state == "sold out":
            raise SoldOut(f"order {order_id!r} needs more than is in stock")

    def restock(self, delivery_id: str, items: dict[str, int]) -> None:
        """Add the items to the stock, once for each ID. Raises: ValueError, as `buy` does."""
        check_items(items)
        self._place(delivery_id, {item: -quantity for item, quantity in items.items()})

    def count(self, item: str) -> int:
        """Return the stock of an item."""
        stock = self._stock.get(item).value
        if isinstance(stock, Hold):
            return stock.count - self._finish(stock.order_id).taken(item)
        return int(stock or 0)

    def _place(self, order_id: str, items: dict[str, int]) -> Order:
        try:
            self._orders.put(order_id, Order(items), if_absent=True)
        except ConditionFailed:
            order, _ = self._read(order_id)
            if order.items != items:
                raise ValueError(f"order {order_id!r} has other items: use a new ID for a new order") from None
        return self._finish(order_id)

    def _finish(self, order_id: str) -> Order:
        """Take the remaining steps of a stored order. Any number of workers can do so concurrently."""
        order, context = self._read(order_id)
        if order.state == "pending":
            # Items are held in the order of their names, so that no two orders wait for each other.
            has_all = all(self._hold(order_id, item, order.items[item]) for item in sorted(order.items))
            order.state = "done" if has_all else "sold out"
            try:
                self._orders.put(order_id, order, if_context=context)
            except ConditionFailed:  # Another worker has decided.
                order, _ = self._read(order_id)
        for item in order.items:
            self._release(order_id, item, order.taken(item))
        return order

    def _hold(self, order_id: str, item: str, quantity: int) -> bool:
        """Put a hold on an item. Return False if too few are left, or if another worker has decided the order."""
        awaited = None
        for _attempt in range(ATTEMPTS_MAX):
            found = get_linearizable(self._stock, item)
            stock = found.value or 0
            # This read must follow that of the stock. If another worker completes the order after it, that worker has
            # changed the stock, so the put below fails instead of taking the item again.
            order, _ = self._read(order_id)
            if order.state != "pending":
                return False
            if isinstance(stock, Hold):
                if stock.order_id == order_id:
                    return True
                if stock == awaited:
                    self._finish(stock.order_id)
                else:
                    awaited = stock
                    time.sleep(PAUSE_S * random.uniform(1, 2))
            elif int(stock) < quantity:
                return False
            else:
                with suppress(ConditionFailed):
                    self._stock.put(item, Hold(order_id, int(stock)), if_context=found.context)
                    return True
        raise DeadlineExceeded(f"too many orders compete for {item!r}: repeat the call", may_be_applied=True)

    def _release(self, order_id: str, item: str, taken: int) -> None:
        found = self._stock.get(item)
        if isinstance(found.value, Hold) and found.value.order_id == order_id:
            with suppress(ConditionFailed):  # Another worker has released it.
                self._stock.put(item, found.value.count - taken, if_context=found.context)

    def _read(self, order_id: str) -> tuple[Order, bytes]:
        """Return an order and its context."""
        found = get_linearizable(self._orders, order_id)
        if found.value is None:
            raise LookupError(f"order {order_id!r} was deleted too early: put the counts of its items again")
        return found.value, found.context


def get_linearizable(bucket: Client[T, None], key: str) -> Value[T, None]:
    """Get a key. Raise ValueError in any other kind of bucket, which would work only until the first fault."""
    found = bucket.get(key)
    if found.version is None:
        raise ValueError(f"the bucket of {key!r} is not linearizable: create it with --consistency linearizable")
    return found


def check_items(items: dict[str, int]) -> None:
    """Raise ValueError for an order that could not be finished, and would therefore block its other items."""
    if not 0 < len(items) <= ITEMS_MAX:
        raise ValueError(f"the order has {len(items)} items: use 1 to {ITEMS_MAX}")
    for item, quantity in items.items():
        if not 0 < len(item) <= NAME_LENGTH_MAX:
            raise ValueError(f"the name of an item has {len(item)} characters: use 1 to {NAME_LENGTH_MAX}")
        if not 0 < quantity <= QUANTITY_MAX:
            raise ValueError(f"the quantity of {item!r} is {quantity}: use 1 to {QUANTITY_MAX:,}")
