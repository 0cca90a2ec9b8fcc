"""The pickles of an earlier release load, although their classes have moved."""

import pickle
from pathlib import Path

import pytest

from zdynamo import AsyncClient, AsyncLock, Client, Lock, LockHolder
from zdynamo.errors import LockTimeout

PICKLES = Path(__file__).with_name("golden") / "locks-0.11.pickle"


@pytest.fixture
def loaded():
    return pickle.loads(PICKLES.read_bytes())


@pytest.mark.parametrize(("name", "client_type"), [("client", Client), ("async_client", AsyncClient)])
def test_a_client_keeps_its_settings(loaded, name, client_type):
    assert repr(loaded[name]) == repr(client_type("127.0.0.1:1").bucket("locks"))


@pytest.mark.parametrize(("name", "lock_type"), [("lock", Lock), ("async_lock", AsyncLock)])
def test_a_lock_that_was_acquired_keeps_its_token(loaded, name, lock_type):
    assert type(loaded[name]) is lock_type
    assert loaded[name].token == 7


def test_a_holder_keeps_its_fields_also_in_an_error(loaded):
    assert type(loaded["timeout"]) is LockTimeout
    assert loaded["timeout"].holder == loaded["holder"] == LockHolder("worker", token=7, expires_ms=1_000)
