"""The requests that all session stores share, without a framework, on a simulated cluster."""

import json
import time
from functools import partial

import pytest

from zdynamo import Client
from zdynamo.errors import Refused, RequestError
from zdynamo.web import sessions as module
from zdynamo.web.model import Format, Page
from zdynamo.web.sessions import Sessions

pytestmark = pytest.mark.zdynamo(partitions=2, buckets={"web-sessions": {"consistency": "linearizable"}})


class Store:
    """Runs the steps of `Sessions`."""

    def __init__(self, db):
        self.run = db._run
        self.sessions = Sessions(
            Client,
            {"client": db, "bucket": "web-sessions"},
            place="the test",
            framework="x",
            format=Format(lambda data: json.dumps(data).encode(), json.loads, "lifetime"),
            new_id=lambda: "generated",
        )

    def load(self, session_id="id", **changes):
        page = self.run(self.sessions.load(session_id))
        page.update(changes)
        return page

    def save(self, page, session_id="id", ttl_s=600):
        return self.run(self.sessions.save(page, session_id, ttl_s))

    def write(self, **changes):
        assert self.save(self.load(**changes))

    def move(self, session_id, new_id):
        assert self.save(self.load(session_id), new_id)

    def log_out(self):
        self.run(self.sessions.end(self.load()._baseline))


@pytest.fixture
def store(zdynamo_simulation):
    store = Store(zdynamo_simulation.client(deadline_ms=500))
    store.save(Page({"user": "ann", "page": 0}))
    return store


def wait():
    """Let a request pass without an intervening save."""


def interleaved(steps, *actions):
    """Run one action before each request of the steps, which must send exactly that many requests."""
    request = next(steps)
    for action in actions[:-1]:
        action()
        request = steps.send((yield request))
    actions[-1]()
    with pytest.raises(StopIteration) as ended:
        steps.send((yield request))
    return ended.value.value


def test_a_page_without_a_conflict_needs_one_write_or_three_for_a_new_id(store):
    assert store.run(interleaved(store.sessions.finish(store.load(page=1), "id", 600), wait)) == "id"
    assert store.run(interleaved(store.sessions.finish(store.load(), "new", 600), wait, wait, wait)) == "new"
    store.run(interleaved(store.sessions.end(store.load("new")._baseline), wait))

    assert store.load() == store.load("new") == {}


def test_a_save_keeps_the_fields_of_every_save_that_intervenes(store):
    saving = store.sessions.save(store.load(page=1), "id", 60)

    assert store.run(interleaved(saving, partial(store.write, a=1), wait, partial(store.write, b=1), wait, wait))
    assert store.load() == {"user": "ann", "page": 1, "a": 1, "b": 1}


def test_a_save_that_keeps_losing_fails_and_can_be_repeated(store, monkeypatch):
    monkeypatch.setattr(module, "ATTEMPTS_MAX", 1)
    page = store.load(page=1)
    steps = store.sessions.save(page, "id", 60)

    with pytest.raises(Refused, match="repeat the page"):
        store.run(interleaved(steps, partial(store.write, a=1), wait, partial(store.write, a=2), wait))

    assert store.save(page)
    assert store.load() == {"user": "ann", "page": 1, "a": 2}


def test_a_second_save_neither_repeats_the_first_nor_undoes_what_that_merged(store):
    page = store.load(a=1)
    store.write(page=1)
    store.save(page)
    page["b"] = 1
    store.save(page)
    store.write(a=2)
    page["b"] = 2

    store.save(page)

    assert store.load() == {"user": "ann", "page": 1, "a": 2, "b": 2}


@pytest.mark.parametrize("session_id", ["id", "new"])
def test_a_save_keeps_the_expiry_of_a_page_that_changed_the_lifetime(store, session_id):
    page = store.load(page=1)
    store.save(store.load(lifetime=9), ttl_s=9)
    expires_ms = store.load()._baseline.expires_ms

    store.save(page, session_id)

    assert store.load(session_id) == {"user": "ann", "page": 1, "lifetime": 9}
    assert store.load(session_id)._baseline.expires_ms == expires_ms


def test_a_logout_before_either_write_of_a_save_is_not_undone(store):
    page = store.load(page=1)
    steps = store.sessions.save(page, "id", 60)

    assert not store.run(interleaved(steps, partial(store.write, page=2), wait, store.log_out, wait))
    assert not store.save(page)
    assert not store.save(page, "new")
    assert store.load() == store.load("new") == {}


@pytest.mark.parametrize("log_out", [Page.clear, lambda page: page.pop("user")])
def test_a_slow_logout_follows_a_chain_of_new_ids(store, monkeypatch, log_out):
    monkeypatch.setattr(module, "IN_TRANSIT_MS", -1_000)
    page = store.load()
    store.move("id", "second")
    store.move("second", "third")

    log_out(page)
    store.run(store.sessions.finish(page, "id", 60))

    assert "user" not in store.load("third")


@pytest.mark.parametrize("log_out", [Page.clear, lambda page: page.pop("user", None)])
@pytest.mark.parametrize(("delay_ms", "user"), [(0, None), (700, "ann")])
def test_a_logout_with_a_replaced_id_counts_only_briefly(
    store, zdynamo_simulation, monkeypatch, log_out, delay_ms, user
):
    monkeypatch.setattr(module, "IN_TRANSIT_MS", 300)
    store.move("id", "new")
    zdynamo_simulation.run(delay_ms)
    page = store.load()

    log_out(page)
    store.run(store.sessions.finish(page, "unused", 60))

    assert store.load("new").get("user") == user


def test_a_login_whose_id_was_replaced_gets_another_and_ends_the_former_user(store):
    page = store.load(user="bob")
    store.move("id", "new")

    assert store.run(store.sessions.finish(page, "id", 60)) == "generated"
    assert [store.load(each) for each in ("id", "new", "generated")] == [{}, {}, {"user": "bob", "page": 0}]


@pytest.mark.parametrize(
    ("changes", "session_id", "result"),
    [({"page": 1}, "id", {}), ({"page": 1}, "new", {}), ({"user": "bob"}, "new", {"user": "bob"})],
)
def test_only_a_login_outlasts_an_expiry_during_its_page(store, zdynamo_simulation, changes, session_id, result):
    store.save(store.load(), ttl_s=0.2)
    page = store.load(**changes)
    zdynamo_simulation.run(300)

    assert store.save(page, session_id) == bool(result)
    assert store.load(session_id) == result


def test_two_changes_of_the_id_leave_one_session(store):
    page = store.load()
    store.move("id", "first")

    assert store.save(page, "second")
    assert [store.load(each) for each in ("id", "first", "second")] == [{}, {}, {"user": "ann", "page": 0}]


def test_an_unknown_login_continues_if_another_page_replaces_its_new_id(store):
    store.save(Page({"cart": 1}), "visitor")
    page = store.load("visitor")
    store.save(page, "first")
    store.move("first", "second")
    page["who"] = 7

    assert store.save(page, "first")
    assert [store.load(each) for each in ("first", "second", "generated")] == [{}, {}, {"cart": 1, "who": 7}]


def test_an_emptied_session_is_absent_except_for_the_pages_that_have_loaded_it(store):
    store.save(Page({"notice": 1, "lifetime": 9}), "visitor")
    emptying = store.load("visitor")
    slow = store.load("visitor", user="bob")
    del emptying["notice"]

    assert store.run(store.sessions.finish(emptying, "visitor", 60)) is None
    assert store.load("visitor")._baseline.version == 0
    assert store.run(store.sessions.finish(slow, "visitor", 60)) == "visitor"
    assert store.load("visitor") == {"user": "bob", "lifetime": 9}


def test_an_unchanged_session_keeps_the_data_and_expiry_of_a_concurrent_save(store, zdynamo_simulation):
    page = store.load()
    store.save(store.load(page=1), ttl_s=0.2)

    assert store.save(page)

    assert store.load()["page"] == 1
    zdynamo_simulation.run(300)
    assert store.load() == {}


def test_a_renewal_does_not_conflict_with_other_pages(store):
    page = store.load()

    store.save(store.load(), ttl_s=900)

    assert store.run(store.sessions.is_current(page))


@pytest.mark.parametrize("ttl_s", [0.2, 0, -1])
def test_an_unchanged_save_applies_a_shorter_or_ended_lifetime(store, zdynamo_simulation, ttl_s):
    assert store.save(store.load(), ttl_s=ttl_s)

    zdynamo_simulation.run(300)
    assert store.load() == {}


@pytest.mark.parametrize(
    ("stored_s", "skipped_s", "saved_s"),
    [(50, [49.6, 50, 50.4], [-1, 0, 49.3, 50.6]), (86_400, [86_399.1, 86_459], [86_398.8, 86_461])],
)
def test_only_a_save_that_hardly_moves_the_expiry_can_be_skipped(store, stored_s, skipped_s, saved_s):
    store.save(store.load(), ttl_s=stored_s)
    page = store.load()

    assert [ttl_s for ttl_s in skipped_s + saved_s if store.sessions.can_skip_save(page, ttl_s)] == skipped_s
    assert not store.sessions.can_skip_save(store.load(page=1), stored_s)
    store.save(page, ttl_s=1)
    assert not store.sessions.can_skip_save(page, stored_s)


def test_a_worker_whose_clock_has_stopped_still_renews_a_session(store, zdynamo_simulation, monkeypatch):
    store.save(store.load(), ttl_s=60)
    page = store.load()
    monkeypatch.setattr(time, "time_ns", lambda: (page._baseline.expires_ms - 60_000) * 10**6)

    zdynamo_simulation.run(700)

    assert not store.sessions.can_skip_save(page, ttl_s=60)


def test_a_new_session_never_replaces_another(store):
    assert not store.save(Page({"page": 1}))
    assert store.load()["page"] == 0


def test_every_call_fails_without_a_majority(store, zdynamo_simulation):
    page = store.load(page=1)
    zdynamo_simulation.kill("a")
    zdynamo_simulation.kill("b")

    for steps in store.sessions.load("id"), store.sessions.save(page, "id", 60), store.sessions.delete("id"):
        with pytest.raises(RequestError):
            store.run(steps)


def test_a_new_id_does_not_take_over_a_copy_whose_session_has_ended(store):
    def log_out_and_move():
        store.log_out()
        assert not store.save(later, "later")

    later = store.load()
    steps = store.sessions.save(store.load(), "first", 600)

    # The first page stores its copy, links it, and tries to delete the former ID.
    store.run(interleaved(steps, wait, wait, log_out_and_move, *[wait] * 7))

    assert store.load("later") == store.load("first") == {}


def test_a_logout_that_tests_for_a_right_removes_one_that_an_unknown_user_has_just_received(store):
    store.save(Page({"who": "ann"}), "other")
    logout = store.load("other")
    grant = store.load("other")
    grant["is_admin"] = grant["who"] == "ann"
    store.save(grant, "other")

    assert "is_admin" not in logout
    del logout["who"]
    store.save(logout, "other")

    assert store.load("other") == {}
