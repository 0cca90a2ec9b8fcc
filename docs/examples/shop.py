"""A small shop: sessions, carts, stock, a job lock and feature flags. See docs/guide/shop.md.

An operator runs `shop.py setup` once, with a token for all buckets. The application then needs a token for only its
own five. Both read ZDYNAMO_NODES and ZDYNAMO_TOKEN.
"""

import secrets
import sys
import threading
from contextlib import suppress
from datetime import timedelta
from typing import Any

from zdynamo import Client, KeyEvent, StatusEvent
from zdynamo.errors import ConditionFailed, LockTimeout, RequestError

SESSION_TTL = timedelta(minutes=30)
CART_TTL = timedelta(days=7)


class SoldOut(Exception):
    """An item of the cart is out of stock. Nothing was sold."""


def create_buckets(db: Client) -> None:
    """Create the buckets. If they exist, only check their types, which the application's token also permits."""
    # With quorums of one, customers can browse and fill their carts on either side of a network partition.
    db.create_bucket("sessions", conflict="lww", expiry_ms=SESSION_TTL, r=1, w=1, exist_ok=True)
    db.create_bucket("carts", conflict="set", expiry_ms=CART_TTL, r=1, w=1, exist_ok=True)
    db.create_bucket("flags", conflict="lww", exist_ok=True)
    # Stock and locks must be exact, so they need a majority.
    db.create_bucket("stock", consistency="linearizable", exist_ok=True)
    db.create_bucket("jobs", consistency="linearizable", exist_ok=True)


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
        self._sessions = db.bucket("sessions")
        self._carts = db.bucket("carts")
        self._stock = db.bucket("stock")
        self._jobs = db.bucket("jobs")

    def log_in(self, user: str) -> str:
        session = secrets.token_urlsafe()
        self._sessions.put(session, user, w=2)  # A second copy, because the next request may read any replica.
        return session

    def user_of(self, session: str) -> str | None:
        """Return the user of a session, and extend the session. Return None if it has expired."""
        user: str | None = self._sessions.get(session).value
        if user is not None:
            self._sessions.touch(session)
        return user

    def add_to_cart(self, user: str, item: str) -> None:
        self._carts.set_update(user, add=[item])
        self._carts.touch(user)  # Otherwise each item would expire a week after it was added.

    def remove_from_cart(self, user: str, item: str) -> None:
        self._carts.set_update(user, remove=[item])

    def cart(self, user: str) -> list[str]:
        return list(self._carts.get(user).value or [])

    def restock(self, item: str, count: int) -> int:
        return self._stock.increment(item, count)

    def check_out(self, user: str) -> list[str]:
        """Sell the items in a cart, and return them. Raises: SoldOut.

        No operation spans several keys. A failure can therefore leave the stock count too low, but never oversells.
        """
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
        self._carts.set_update(user, remove=taken)  # Unlike a delete, this keeps items that were added meanwhile.
        return taken

    def write_stock_report(self, worker: str) -> bool:
        """Run the job unless another worker is running it. Return True if this worker did."""
        with suppress(LockTimeout), self._jobs.lock("report-lock", owner=worker, wait_ms=0) as lock:
            counts = {key.decode(): self._stock.get(key).value for key in self._stock.keys(prefix="")}
            report = {"counts": counts, "fence": lock.token}

            def newer(old: Any) -> Any:  # A worker that was paused beyond its lease must not replace a later report.
                return old if old and old["fence"] > lock.token else report

            self._jobs.update("report", newer)
            return True
        return False

    def _put_back(self, items: list[str]) -> None:
        for item in items:
            with suppress(RequestError):  # Do not repeat it: it may have been applied.
                self._stock.increment(item)


def main() -> None:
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
        print("report written:", shop.write_stock_report("worker-1"))


if __name__ == "__main__":
    main()
