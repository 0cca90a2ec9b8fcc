"""A small shop: sessions, carts, stock, an order history, a job lock and feature flags.

See "A complete example" in docs/guide/modelling.md.

An operator runs `shop.py setup` once, with a token for all buckets. The application then needs a token for only its
own five. Both read ZDYNAMO_NODES and ZDYNAMO_TOKEN.
"""

import secrets
import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta
from urllib.parse import quote

from purchases import Inventory, Order, SoldOut, check_items
from rate_limit import is_allowed

from zdynamo import Client, KeyEvent, StatusEvent, Transaction
from zdynamo.errors import LockTimeout, NotAllowed, ZdynamoError

SESSION_TTL = timedelta(minutes=30)
CART_TTL = timedelta(days=7)
LOGINS_PER_MINUTE = 10
CART_ITEMS_MAX = 100
ITEM_LENGTH_MAX = 200
RETRY_PERIOD = timedelta(days=1)  # How long an idempotency key is kept.


@dataclass
class Cart:
    order_id: str  # The order that this cart will become.
    items: list[str]


@dataclass
class StockReport:
    counts: dict[str, int]
    fence: int


class TooManyLogins(Exception):
    """The user must wait for up to a minute."""


def create_buckets(db: Client) -> None:
    """Create the buckets. If they exist, only check their types, which the application's token also permits."""
    # One group per user, with the cart, the orders and the rate limit.
    db.create_bucket("customers", consistency="linearizable", grouped=True, exist_ok=True)
    db.create_bucket("shop-logins", consistency="linearizable", expiry_ms=SESSION_TTL, exist_ok=True)
    db.create_bucket("stock", consistency="linearizable", exist_ok=True)
    db.create_bucket("jobs", consistency="linearizable", exist_ok=True)
    db.create_bucket("flags", conflict="lww", exist_ok=True)


def key_of(user: str, name: str) -> str:
    """Return a key in a user's group. A slash in the user's name is escaped, because it would end the group."""
    return f"{quote(user, safe='')}/{name}"


def new_id() -> str:
    """Return a unique ID. IDs sort by the time of their creation."""
    return f"{datetime.now(UTC):%Y-%m-%dT%H:%M:%S.%fZ}-{secrets.token_hex(8)}"


class Flags:
    """A local copy of the feature flags. While the cluster is unreachable, it keeps their last values."""

    def __init__(self, db: Client) -> None:
        self._values: dict[str, bool] = {}
        self._watch = db.watch(prefix="", bucket="flags")
        for event in self._watch:
            self._apply(event)
            if event.type in ("synced", "stale"):  # After "stale", start with all flags off.
                break

    def is_on(self, name: str) -> bool:
        return self._values.get(name, False)

    def follow(self, idle_ms: int | None = None) -> None:
        """Apply changes until the client closes, or until none has arrived for `idle_ms`."""
        while event := self._watch.next(idle_ms):
            self._apply(event)

    def _apply(self, event: KeyEvent | StatusEvent) -> None:
        if event.type == "put":  # An lww bucket has no siblings, so `value` cannot raise SiblingsFound.
            self._values[event.key.decode()] = event.value is True
        elif event.type == "delete":
            self._values.pop(event.key.decode(), None)


class Shop:
    """The operations of the shop. Each raises `RequestError` if the nodes that it needs are unavailable."""

    def __init__(self, db: Client) -> None:
        self.flags = Flags(db)
        self._db = db
        self._sessions = db.bucket("shop-logins", type=str)
        self._customers = db.bucket("customers")
        self._carts = db.bucket("customers", type=Cart)
        self._orders = db.bucket("customers", type=Order)
        self._stock = db.bucket("stock")
        self._inventory = Inventory(db, stock="stock", orders="customers")
        self._jobs = db.bucket("jobs", type=StockReport)

    def log_in(self, user: str) -> str:
        """Return a new session. Raises: TooManyLogins."""
        logins = key_of(user, "logins")
        if not is_allowed(self._customers, logins, limit=LOGINS_PER_MINUTE, window=timedelta(minutes=1)):
            raise TooManyLogins(user)
        session = secrets.token_urlsafe()
        self._sessions.put(session, user, if_absent=True)
        return session

    def log_out(self, session: str) -> None:
        self._sessions.delete(session)

    def user_of(self, session: str) -> str | None:
        """Return the user of a session, and extend the session. Return None if it has ended."""
        user = self._sessions.get(session).value
        if user is not None:
            self._sessions.touch(session)
        return user

    def cart(self, user: str) -> Cart | None:
        return self._carts.get(key_of(user, "cart")).value

    def add_to_cart(self, user: str, item: str) -> None:
        """Add an item, unless the cart has it. Raises: ValueError if the cart is full or the name is invalid."""

        def add(cart: Cart) -> Cart:
            items = sorted({*cart.items, item})
            if len(items) > CART_ITEMS_MAX or not 0 < len(item) <= ITEM_LENGTH_MAX:
                raise ValueError(f"use up to {CART_ITEMS_MAX} items, with names of 1 to {ITEM_LENGTH_MAX} characters")
            return replace(cart, items=items)

        self._change_cart(user, add)

    def remove_from_cart(self, user: str, item: str) -> None:
        self._change_cart(user, lambda cart: replace(cart, items=[each for each in cart.items if each != item]))

    def check_out(self, user: str, order_id: str | None = None) -> list[str]:
        """Sell the items in the cart, and return them. After a `RequestError`, repeat the call. Raises: SoldOut.

        Pass the `order_id` of the cart that the checkout page showed. A late retry then has the result of the first
        attempt, instead of buying what the user has added since.
        """
        if order_id is None:
            order_id = shown.order_id if (shown := self.cart(user)) else ""

        order_key = key_of(user, f"orders/{order_id}")

        def sell_cart(tx: Transaction) -> Order | None:
            cart = tx.get(key_of(user, "cart"), bucket=self._carts).value
            if not (cart and cart.items and cart.order_id == order_id):
                return tx.get(order_key, bucket=self._orders).value
            order = self._inventory.place(tx, order_key, dict.fromkeys(cart.items, 1))
            following = Cart(new_id(), cart.items if order.state == "sold out" else [])
            tx.put(key_of(user, "cart"), following, bucket=self._carts, ttl_ms=CART_TTL)
            return order

        order = self._db.run_transaction(sell_cart)
        if order and order.state == "sold out":
            raise SoldOut(f"order {order_id!r} needs more than is in stock")
        return list(order.items) if order else []

    def buy_now(self, user: str, items: dict[str, int], idempotency_key: str) -> str:
        """Sell items without a cart, as an API would, and return the order's ID. Raises: SoldOut, ValueError."""
        check_items(items)

        def sell(tx: Transaction) -> str:
            order_id = new_id()
            self._inventory.place(tx, key_of(user, f"orders/{order_id}"), items)
            return order_id

        order_id = self._db.run_transaction(
            sell, bucket="customers", idempotency_key=key_of(user, idempotency_key), retention_ms=RETRY_PERIOD
        )
        self._inventory.buy(key_of(user, f"orders/{order_id}"), items)  # The order exists, so this only checks it.
        return order_id

    def restock(self, item: str, count: int, delivery_id: str | None = None) -> None:
        """Add to the stock. With a `delivery_id`, the call is safe to repeat."""
        self._inventory.restock(f"delivery:{quote(delivery_id or new_id(), safe='')}", {item: count})

    def orders(self, user: str, *, limit: int = 20, after: bytes | None = None) -> tuple[list[Order], bytes | None]:
        """Return a user's orders in all states, latest first, and the `after` of the next page."""
        page = self._orders.range(key_of(user, "orders/"), reverse=True, limit=limit, after=after)
        return [found.value for found in page.values()], page.cursor

    def write_stock_report(self, worker: str) -> bool:
        """Run the job unless another worker is running it. Return True if this worker did."""
        with suppress(LockTimeout), self._jobs.lock("report-lock", owner=worker, wait_ms=0) as lock:
            counts = {key.decode(): self._inventory.count(key.decode()) for key in self._stock.keys(prefix="")}
            report = StockReport(counts, fence=lock.token)

            def newer(old: StockReport | None) -> StockReport:
                # A worker that was paused beyond its lease must not replace a later report.
                return old if old and old.fence > lock.token else report

            self._jobs.update("report", newer)
            return True
        return False

    def _change_cart(self, user: str, change: Callable[[Cart], Cart]) -> None:
        def change_or_open(cart: Cart | None) -> Cart:
            return change(cart if cart and cart.items else Cart(new_id(), []))

        self._carts.update(key_of(user, "cart"), change_or_open, ttl_ms=CART_TTL)


def run() -> None:
    with Client() as db:
        create_buckets(db)
        if sys.argv[1:] == ["setup"]:
            return
        shop = Shop(db)
        threading.Thread(target=shop.flags.follow, daemon=True).start()
        shop.restock("tea", 1)
        user = shop.user_of(shop.log_in("ada")) or "guest"
        shop.add_to_cart(user, "tea")
        print(f"{user} bought {shop.check_out(user)}, gift wrap:", shop.flags.is_on("gift-wrap"))
        latest, _ = shop.orders(user, limit=3)
        print("latest orders:", [order.items for order in latest])
        print("report written:", shop.write_stock_report("worker-1"))


def main() -> None:
    try:
        run()
    except NotAllowed as error:
        sys.exit(f"{error}; run `shop.py setup` with a token for all buckets, then use a token for the shop's buckets")
    except ZdynamoError as error:
        sys.exit(str(error))


if __name__ == "__main__":
    main()
