"""The blocking and asyncio clients.

Start with `api/operations.py` and `engine/core.py`.
May import: common, errors, merge, protocol.
"""

from typing import TYPE_CHECKING

from zdynamo.client.api.buckets.drop import DropStatus
from zdynamo.client.api.buckets.settings import BucketInfo
from zdynamo.client.api.locking.holders import LockHolder
from zdynamo.client.api.ranges import Range
from zdynamo.client.api.transactions.operations import (
    Append,
    Check,
    Delete,
    Expire,
    Increment,
    Operation,
    OperationResult,
    Put,
    TransactionResults,
)
from zdynamo.client.api.update import DELETE
from zdynamo.client.api.watching import KeyEvent, StatusEvent, WatchEvent
from zdynamo.client.blocking import Client
from zdynamo.client.locks import AsyncLock, Lock
from zdynamo.client.transactions import AsyncTransaction, Transaction
from zdynamo.client.values import Value
from zdynamo.client.watch import Watch
from zdynamo.common.system.platforms import import_attribute

if TYPE_CHECKING:
    from zdynamo.client.aio import AsyncClient, AsyncWatch

__all__ = [
    "DELETE",
    "Append",
    "AsyncClient",
    "AsyncLock",
    "AsyncTransaction",
    "AsyncWatch",
    "BucketInfo",
    "Check",
    "Client",
    "Delete",
    "DropStatus",
    "Expire",
    "Increment",
    "KeyEvent",
    "Lock",
    "LockHolder",
    "Operation",
    "OperationResult",
    "Put",
    "Range",
    "StatusEvent",
    "Transaction",
    "TransactionResults",
    "Value",
    "Watch",
    "WatchEvent",
]


def __getattr__(name: str) -> object:
    if name in ("AsyncClient", "AsyncWatch"):  # Imported lazily because asyncio is slow to import.
        return import_attribute("zdynamo.client.aio", name)
    raise AttributeError(f"module 'zdynamo.client' has no attribute {name!r}")
