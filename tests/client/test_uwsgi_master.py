"""The client in uWSGI's master, with a stand-in for the module `uwsgi`. `test_hosts.py` uses the real server."""

import os
import sys
import threading
from types import SimpleNamespace

import pytest
from support.deadlines import SETUP_MS

from zdynamo.client.api.steps import Pause

pytestmark = pytest.mark.zdynamo(nodes=1, partitions=1, buckets={"locks": {"consistency": "linearizable"}})


@pytest.fixture
def db(zdynamo_cluster):
    return zdynamo_cluster.client(deadline_ms=SETUP_MS).bucket("locks")


@pytest.fixture
def uwsgi(db, monkeypatch):
    module = SimpleNamespace(worker_id=lambda: 0, masterpid=os.getpid)
    monkeypatch.setitem(sys.modules, "uwsgi", module)
    return module


def test_calls_futures_and_a_released_lock_leave_no_thread(db, uwsgi):
    before = set(threading.enumerate())

    with db.lock("job"):
        db.put("count", 1)
        db.update("count", lambda count: count + 1)

    assert db.submit_get("count").result().value == 2
    assert set(threading.enumerate()) <= before


def test_stopping_a_renewal_waits_for_its_thread(db, uwsgi):
    def slow_renewal():
        try:
            yield Pause(SETUP_MS)
        finally:
            db.put("ended", True)

    before = set(threading.enumerate())
    stop = db._run_in_background(slow_renewal())

    stop()

    assert set(threading.enumerate()) <= before
    assert db.get("ended").value


def test_the_process_that_becomes_the_first_worker_continues_on_its_io_thread(db, uwsgi):
    uwsgi.masterpid = lambda: 0
    db.put("count", 1)
    assert db._driver()._thread is None

    uwsgi.worker_id = lambda: 1

    assert db.get("count").value == 1
    assert db._driver()._thread.is_alive()
