"""An outbox that delivers each account's events in order. See "An outbox" in docs/guide/recipes.md.

A transaction numbers its event, and stores it together with its other writes. The worker deletes an event after
handling it, so an event is due once its predecessor is absent. A listing cannot show that, because it is no snapshot.
"""

import logging
from collections.abc import Awaitable, Callable
from typing import Any

from zdynamo import AsyncClient, AsyncTransaction, Client, Transaction

OUTBOX = "outbox"
NUMBERS = "outbox-numbers"  # The number of each account's latest event.
BUCKETS = {OUTBOX: {"consistency": "linearizable"}, NUMBERS: {"consistency": "linearizable"}}

logger = logging.getLogger(__name__)


def publish(tx: Transaction[Any, Any], account: str, event: Any) -> None:
    """Add an event to the outbox when the transaction commits."""
    _store(tx, account, (tx.get(account, bucket=NUMBERS).value or 0) + 1, event)


async def publish_async(tx: AsyncTransaction[Any, Any], account: str, event: Any) -> None:
    _store(tx, account, ((await tx.get(account, bucket=NUMBERS)).value or 0) + 1, event)


def deliver(db: Client, handle: Callable[[str, int, Any], None]) -> None:
    """Call `handle` with the account, number and event of each entry. A failure delays only that account."""
    for account, number in sorted(map(_parse_key, db.keys(bucket=OUTBOX))):
        previous, entry = db.get_many([_key(account, number - 1), _key(account, number)], bucket=OUTBOX).values()
        if entry and not previous:
            try:
                handle(account, number, entry.value)
            except Exception:
                logger.exception("event %d of account %r failed", number, account)
            else:
                db.delete(_key(account, number), bucket=OUTBOX)


async def deliver_async(db: AsyncClient, handle: Callable[[str, int, Any], Awaitable[None]]) -> None:
    for account, number in sorted([_parse_key(key) async for key in db.keys(bucket=OUTBOX)]):
        keys = [_key(account, number - 1), _key(account, number)]
        previous, entry = (await db.get_many(keys, bucket=OUTBOX)).values()
        if entry and not previous:
            try:
                await handle(account, number, entry.value)
            except Exception:
                logger.exception("event %d of account %r failed", number, account)
            else:
                await db.delete(_key(account, number), bucket=OUTBOX)


def _store(tx: Transaction[Any, Any] | AsyncTransaction[Any, Any], account: str, number: int, event: Any) -> None:
    tx.put(account, number, bucket=NUMBERS)
    tx.put(_key(account, number), event, bucket=OUTBOX)


def _key(account: str, number: int) -> str:
    return f"{account}/{number}"


def _parse_key(key: bytes) -> tuple[str, int]:
    account, _, number = key.decode().rpartition("/")
    return account, int(number)
