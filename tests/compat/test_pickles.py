"""Pickles load in both directions between 0.11 and this release, although their classes have moved."""

import inspect
import io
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


def classes_in(data):
    """Return the module and name of each class and function of zdynamo that a pickle refers to."""
    found = set()

    class Recorder(pickle.Unpickler):
        def find_class(self, module, name):
            found.add((module, name))
            return super().find_class(module, name)

    Recorder(io.BytesIO(data)).load()
    return {(module, name) for module, name in found if module.startswith("zdynamo")}


def test_a_new_pickle_names_only_classes_that_the_earlier_release_has(loaded):
    lock = Client("127.0.0.1:1").lock("job", token=7)
    lock._requests._turns.begin(("locks", b"job"), sent_at_ms=1, now_ms=2)

    data = pickle.dumps([loaded, lock, AsyncClient("127.0.0.1:1").lock("job")])

    assert classes_in(data) == classes_in(PICKLES.read_bytes())


def test_the_source_of_a_moved_class_can_be_inspected():
    assert inspect.getsource(LockHolder).startswith("class LockHolder(")
