"""The blocking and asyncio clients."""

from typing import TYPE_CHECKING

from zdynamo.client.api.buckets import BucketInfo
from zdynamo.client.api.update import DELETE
from zdynamo.client.blocking import Client
from zdynamo.client.locks import AsyncLock, Lock
from zdynamo.client.values import Value

if TYPE_CHECKING:
    from zdynamo.client.aio import AsyncClient

__all__ = ["DELETE", "AsyncClient", "AsyncLock", "BucketInfo", "Client", "Lock", "Value"]


def __getattr__(name: str) -> object:
    if name == "AsyncClient":  # Imported lazily because asyncio is slow to import.
        from zdynamo.client.aio import AsyncClient

        return AsyncClient
    raise AttributeError(f"module 'zdynamo.client' has no attribute {name!r}")
