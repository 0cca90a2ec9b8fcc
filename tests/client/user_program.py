"""Input for mypy and pyright, which must both accept these uses of the clients."""

from contextlib import AbstractAsyncContextManager, AbstractContextManager, AsyncExitStack, ExitStack
from typing import assert_type

from zdynamo import AsyncClient, AsyncLock, Client, Lock


def transfer(db: Client, accounts: list[str]) -> None:
    with ExitStack() as stack:
        for account in sorted(accounts):
            assert_type(stack.enter_context(db.lock(account)), Lock)


async def transfer_async(db: AsyncClient, accounts: list[str]) -> None:
    async with AsyncExitStack() as stack:
        for account in sorted(accounts):
            assert_type(await stack.enter_async_context(db.lock(account)), AsyncLock)


def report_lock(db: Client) -> AbstractContextManager[Lock]:
    return db.lock("report")


def async_report_lock(db: AsyncClient) -> AbstractAsyncContextManager[AsyncLock]:
    return db.lock("report")


def report() -> None:
    with Client() as db, db.lock("report") as lock, db.watch("pages") as watch:
        db.put("fence", assert_type(lock.token, int))
        assert_type(db.bucket("pages", type=int).get("home").value, int | None)
        for event in watch:
            if event.type == "put":
                assert_type(event.key, bytes)
