"""A small shop: sessions, carts, stock, an order history, a job lock and feature flags.

See "A complete example" in docs/guide/modelling.md.

An operator runs `shop.py setup` once, with a token for all buckets. The application then needs a token for only its
own six. Both read ZDYNAMO_NODES and ZDYNAMO_TOKEN.
"""

import secrets
import sys
import threading
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from urllib.parse import quote
from uuid import UUID, uuid4

from zdynamo import Client, KeyEvent, StatusEvent
from zdynamo.errors import ConditionFailed, LockTimeout, NotAllowed, Refused, RequestError, ZdynamoError

SESSION_TTL = timedelta(minutes=30)
CART_TTL = timedelta(days=7)


@dataclass
class Order:
    id: UUID
    placed_at: datetime
    items: list[str]


@dataclass
class StockReport:
    counts: dict[str, int | str | None]  # `zdynamo put` stores a count as text, and a listed key can be deleted.
    fence: int


class SoldOut(Exception):
    """An item of the cart is out of stock. Nothing was sold."""


def create_buckets(db: Client) -> None:
    """Create the buckets. If they exist, only check their types, which the application's token also permits."""
    # With sloppy quorums of one, carts accept changes on either side of a network partition.
    db.create_bucket("shop-carts", conflict="set", expiry_ms=CART_TTL, r=1, w=1, sloppy=True, exist_ok=True)
    db.create_bucket("flags", conflict="lww", exist_ok=True)
    # Sessions, stock and locks must be exact, so they need a majority.
    db.create_bucket("shop-logins", consistency="linearizable", expiry_ms=SESSION_TTL, exist_ok=True)
    db.create_bucket("stock", consistency="linearizable", exist_ok=True)
    db.create_bucket("jobs", consistency="linearizable", exist_ok=True)
    try:
        db.create_bucket("orders", conflict="lww", grouped=True, exist_ok=True)
    except Refused as error:  # The shop can sell without a history.
        print(f"the order history is off until `shop.py setup` creates its bucket: {error}", file=sys.stderr)


def group_of(user: str) -> str:
    """Return the prefix of a user's orders. A slash in the name is escaped, because it would end the group."""
    return f"{quote(user, safe='')}/"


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
        self._sessions = db.bucket("shop-logins", type=str)
        self._carts = db.bucket("shop-carts", type=list[str])
        self._stock = db.bucket("stock")
        self._jobs = db.bucket("jobs", type=StockReport)
        self._orders = db.bucket("orders", type=Order)

    def log_in(self, user: str) -> str:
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

    def add_to_cart(self, user: str, item: str) -> None:
        self._carts.set_update(user, add=[item])
        self._carts.touch(user)  # Otherwise each item would expire a week after it was added.

    def remove_from_cart(self, user: str, item: str) -> None:
        self._carts.set_update(user, remove=[item])

    def cart(self, user: str) -> list[str]:
        return self._carts.get(user).value or []

    def restock(self, item: str, count: int) -> int:
        return self._stock.increment(item, count)

    def check_out(self, user: str) -> list[str]:
        """Sell the items in a cart, record the order, and return the items. Raises: SoldOut.

        No operation spans several keys. A failure can therefore leave the stock count too low, but never oversells.
        """
        has_history = self._has_history(user)
        taken: list[str] = []
        for item in self.cart(user):
            try:
                self._stock.increment(item, -1, minimum=0)
            except RequestError as error:
                self._put_back(taken)
                if isinstance(error, ConditionFailed):
                    raise SoldOut(item) from None
                raise
            taken.append(item)
        if taken and has_history:
            self._record_order(user, taken)
        self._carts.set_update(user, remove=taken)  # Unlike a delete, this keeps items that were added meanwhile.
        return taken

    def orders(self, user: str, *, limit: int = 20, after: bytes | None = None) -> tuple[list[Order], bytes | None]:
        """Return a user's orders, latest first, and the `after` of the next page. Raises: Refused without a history."""
        page = self._orders.range(group_of(user), reverse=True, limit=limit, after=after)
        return [found.value for found in page.values()], page.cursor

    def write_stock_report(self, worker: str) -> bool:
        """Run the job unless another worker is running it. Return True if this worker did."""
        with suppress(LockTimeout), self._jobs.lock("report-lock", owner=worker, wait_ms=0) as lock:
            counts = {key.decode(): self._stock.get(key).value for key in self._stock.keys(prefix="")}
            report = StockReport(counts, fence=lock.token)

            def newer(old: StockReport | None) -> StockReport:
                # A worker that was paused beyond its lease must not replace a later report.
                return old if old and old.fence > lock.token else report

            self._jobs.update("report", newer)
            return True
        return False

    def _has_history(self, user: str) -> bool:
        """Return False if the bucket is missing or not permitted. A put now would prevent its creation as grouped."""
        try:
            self.orders(user, limit=1)
        except Refused as error:
            if error.retry:
                raise
            remedy = "run `shop.py setup`, and use a token that includes orders"
            print(f"this order will not be recorded ({error}): {remedy}", file=sys.stderr)
            return False
        return True

    def _record_order(self, user: str, items: list[str]) -> None:
        order = Order(uuid4(), datetime.now(UTC), items)
        try:
            self._orders.put(f"{group_of(user)}{order.placed_at:%Y-%m-%dT%H:%M:%S.%fZ}/{order.id}", order)
        except RequestError as error:
            if not error.may_be_applied:
                self._put_back(items)
            raise

    def _put_back(self, items: list[str]) -> None:
        for item in items:
            with suppress(RequestError):  # Do not repeat it: it may have been applied.
                self._stock.increment(item)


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
        with suppress(Refused):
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
