"""A user's tests can mock a lock like any other context manager."""

import asyncio
from unittest import mock

import pytest

from zdynamo import AsyncClient, Client


def use(lock):
    with lock:
        pass


def use_async(lock):
    async def main():
        async with lock:
            pass

    asyncio.run(main())


pytestmark = pytest.mark.parametrize(
    ("client_type", "use", "enter_name", "exit_name"),
    [(Client, use, "__enter__", "__exit__"), (AsyncClient, use_async, "__aenter__", "__aexit__")],
    ids=["blocking", "asyncio"],
)


@pytest.fixture
def lock(client_type):
    return client_type("127.0.0.1:1").lock("job")


@pytest.mark.parametrize(
    "new_mock",
    [
        lambda lock: mock.create_autospec(type(lock), instance=True),
        mock.create_autospec,
        lambda lock: mock.MagicMock(spec=type(lock)),
    ],
    ids=["class", "instance", "spec"],
)
def test_a_mock_of_a_lock_is_a_context_manager(lock, use, enter_name, exit_name, new_mock):
    mocked = new_mock(lock)

    use(mocked)

    getattr(mocked, enter_name).assert_called_once()
    getattr(mocked, exit_name).assert_called_once()


@pytest.mark.parametrize("autospec", [None, True])
def test_the_methods_of_a_with_statement_can_be_patched(lock, use, enter_name, exit_name, autospec):
    with (
        mock.patch.object(type(lock), enter_name),
        mock.patch.object(type(lock), exit_name, autospec=autospec) as exit_method,
    ):
        use(lock)

    assert exit_method.call_args.args[-3:] == (None, None, None)
