"""The rules that all session stores share, without a framework, on a simulated cluster."""

import json
import time
from functools import partial

import pytest

from zdynamo import Client
from zdynamo.errors import Refused, RequestError
from zdynamo.web import sessions as module
from zdynamo.web.fields import CLEARED
from zdynamo.web.sessions import Baseline, Sessions

pytestmark = pytest.mark.zdynamo(partitions=2, buckets={"web-sessions": {"consistency": "linearizable"}})


@pytest.fixture
def db(zdynamo_simulation):
    return zdynamo_simulation.client(deadline_ms=500)


@pytest.fixture
def sessions(db):
    return Sessions(
        Client,
        {"client": db, "bucket": "web-sessions"},
        framework="x",
        encode=lambda data: json.dumps(data).encode(),
        decode=json.loads,
        expiry_field="lifetime",
    )


@pytest.fixture
def baseline(db, sessions):
    db._run(sessions.save(Baseline("id"), {"page": 0}, 60, set()))
    return db._run(sessions.load("id"))[1]


def save_other(db, sessions, baseline, data):
    assert db._run(sessions.save(baseline, data, 60, set()))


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


def test_a_save_keeps_the_fields_of_every_save_that_intervenes(db, sessions, baseline):
    def add(name):
        return lambda: db._run(sessions.save(baseline, {"page": 0, name: 1}, 60, set()))

    saving = sessions.save(baseline, {"page": 1}, 60, set())

    assert db._run(interleaved(saving, add("a"), wait, add("b"), wait, wait))
    assert db._run(sessions.load("id"))[0] == {"page": 1, "a": 1, "b": 1}


def test_a_save_that_keeps_losing_fails_and_can_be_repeated(db, sessions, baseline, monkeypatch):
    monkeypatch.setattr(module, "ATTEMPTS_MAX", 2)
    other = partial(save_other, db, sessions, baseline, {"page": 0, "a": 1})

    with pytest.raises(Refused, match="repeat the page"):
        db._run(interleaved(sessions.save(baseline, {"page": 1}, 60, set()), other, wait, other, wait, wait))

    assert db._run(sessions.save(baseline, {"page": 1}, 60, set()))
    assert db._run(sessions.load("id"))[0] == {"page": 1, "a": 1}


@pytest.mark.parametrize(
    ("own", "assigned", "other", "result"),
    [
        ({"page": False}, set(), {"page": 2}, {"page": False}),
        ({}, set(), {"page": 2, "a": 1}, {"a": 1}),
        ({"page": 0, "a": 1}, {"a"}, {}, {"a": 1}),
        ({"page": 0}, {"page"}, {"page": 2}, {"page": 0}),
        ({"page": 0}, {"page"}, {}, {}),
        ({}, {CLEARED}, {"page": 0, "a": 1}, {}),
    ],
)
def test_a_later_save_applies_only_what_its_page_wrote(db, sessions, baseline, own, assigned, other, result):
    save_other(db, sessions, baseline, other)

    assert db._run(sessions.save(baseline, own, 60, set(assigned)))

    assert repr(db._run(sessions.load("id"))[0]) == repr(result)


def test_a_second_save_neither_repeats_the_first_nor_undoes_what_that_merged(db, sessions, baseline):
    assigned = {"a"}
    save_other(db, sessions, baseline, {})
    saved = db._run(sessions.save(baseline, {"page": 0, "a": 1}, 60, assigned))
    saved = db._run(sessions.save(saved, {"page": 0, "a": 1, "b": 1}, 60, assigned))
    save_other(db, sessions, baseline, {"page": 0, "a": 2})

    db._run(sessions.save(saved, {"page": 0, "a": 1, "b": 2}, 60, assigned))

    assert db._run(sessions.load("id"))[0] == {"a": 2, "b": 2}


def test_repeating_a_save_whose_response_was_lost_keeps_a_later_logout(db, sessions, baseline):
    db._run(sessions.save(baseline, {"page": 0, "a": 1}, 60, {"a"}))
    save_other(db, sessions, baseline, {})

    assert db._run(sessions.save(baseline, {"page": 0, "a": 1}, 60, {"a"}))

    assert db._run(sessions.load("id"))[0] == {"a": 1}


def test_a_save_keeps_the_expiry_of_a_page_that_changed_the_lifetime(db, sessions, baseline):
    db._run(sessions.save(baseline, {"page": 0, "lifetime": 9}, 9, set()))
    _, other = db._run(sessions.load("id"))

    db._run(sessions.save(baseline, {"page": 1}, 60, set()))

    assert db._run(sessions.load("id"))[1].expires_ms == other.expires_ms


@pytest.mark.parametrize(("other", "result"), [({"page": 2}, {"page": 2, "a": 1}), (None, {"a": 1})])
def test_a_new_id_takes_over_the_current_state_of_the_session(db, sessions, baseline, other, result):
    db._run(sessions.save(baseline, other, 60, set()) if other else sessions.delete("id"))
    data = {"page": 0, "a": 1}

    assert db._run(sessions.take(baseline, data, set()))

    assert data == result
    assert db._run(sessions.load("id")) is None


@pytest.mark.parametrize("event", [None, "logout", "discarded save", "second successor ends"])
def test_a_new_id_keeps_the_fields_that_its_successors_have_left(db, sessions, baseline, event):
    db._run(sessions.take(baseline, {"page": 0}, set()))
    db._run(sessions.link(baseline, "new", set()))
    db._run(sessions.save(Baseline("new"), {"page": 0, "user": 7}, 600, set()))
    data = {"page": 0}

    if event == "logout":
        db._run(sessions.delete("id"))
    elif event == "discarded save":
        db._run(sessions.save(baseline, {}, 60, set()))
    elif event:
        db._run(sessions.link(baseline, "absent", set()))
    db._run(sessions.take(baseline, data, set()))

    assert data == ({} if event else {"page": 0})


def test_a_logout_before_either_write_of_a_save_is_not_undone(db, sessions, baseline):
    steps = interleaved(
        sessions.save(baseline, {"page": 1}, 60, set()),
        lambda: db._run(sessions.save(baseline, {"page": 2}, 60, set())),
        wait,
        lambda: db._run(sessions.delete("id")),
        wait,
        wait,
    )

    assert db._run(steps) is None
    assert db._run(sessions.save(baseline, {"page": 3}, 60, set())) is None
    assert db._run(sessions.load("id")) is None


def test_an_unchanged_session_keeps_the_data_and_expiry_of_a_concurrent_save(
    db, sessions, baseline, zdynamo_simulation
):
    db._run(sessions.save(baseline, {"page": 1}, 0.2, set()))

    assert db._run(sessions.save(baseline, {"page": 0}, 60, set()))

    assert db._run(sessions.load("id"))[0] == {"page": 1}
    zdynamo_simulation.run(300)
    assert db._run(sessions.load("id")) is None


@pytest.mark.parametrize("ttl_s", [0.2, 0, -1])
def test_an_unchanged_save_applies_a_shorter_or_ended_lifetime(db, sessions, baseline, zdynamo_simulation, ttl_s):
    assert db._run(sessions.save(baseline, {"page": 0}, ttl_s, set()))

    zdynamo_simulation.run(300)
    assert db._run(sessions.load("id")) is None


@pytest.mark.parametrize(
    ("stored_s", "skipped_s", "saved_s"),
    [(50, [49.6, 50, 50.4], [-1, 0, 49.3, 50.6]), (86_400, [86_399.1, 86_459], [86_398.8, 86_461])],
)
def test_only_a_save_that_hardly_moves_the_expiry_can_be_skipped(db, sessions, stored_s, skipped_s, saved_s):
    db._run(sessions.save(Baseline("id"), {}, stored_s, set()))
    _, baseline = db._run(sessions.load("id"))

    assert [ttl_s for ttl_s in skipped_s + saved_s if sessions.can_skip_save(baseline, {}, ttl_s)] == skipped_s
    assert not sessions.can_skip_save(baseline, {"page": 1}, stored_s)
    assert not sessions.can_skip_save(db._run(sessions.save(baseline, {}, 1, set())), {}, stored_s)


def test_a_worker_whose_clock_has_stopped_still_renews_a_session(
    db, sessions, baseline, zdynamo_simulation, monkeypatch
):
    monkeypatch.setattr(time, "time_ns", lambda: (baseline.expires_ms - 60_000) * 10**6)

    zdynamo_simulation.run(700)

    assert not sessions.can_skip_save(baseline, {"page": 0}, ttl_s=60)


def test_a_new_session_never_replaces_another(db, sessions, baseline):
    assert db._run(sessions.save(Baseline("id"), {"page": 1}, 60, set())) is None
    assert db._run(sessions.load("id"))[0] == {"page": 0}


def test_every_call_fails_without_a_majority(db, sessions, baseline, zdynamo_simulation):
    zdynamo_simulation.kill("a")
    zdynamo_simulation.kill("b")

    for steps in sessions.load("id"), sessions.save(baseline, {}, 60, set()), sessions.delete("id"):
        with pytest.raises(RequestError):
            db._run(steps)
