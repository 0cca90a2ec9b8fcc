"""The rules that all session stores share, without a framework, on a simulated cluster."""

import json
import time

import pytest

from zdynamo import Client
from zdynamo.errors import RequestError
from zdynamo.web.sessions import Baseline, Sessions

pytestmark = pytest.mark.zdynamo(partitions=2, buckets={"web-sessions": {"consistency": "linearizable"}})


@pytest.fixture
def db(zdynamo_simulation):
    return zdynamo_simulation.client(deadline_ms=500)


@pytest.fixture
def sessions(db):
    return Sessions(
        Client, {"client": db}, framework="x", encode=lambda data: json.dumps(data).encode(), decode=json.loads
    )


@pytest.fixture
def baseline(db, sessions):
    db._run(sessions.save(Baseline("id"), {"page": 0}, ttl_s=60))
    return db._run(sessions.load("id"))[1]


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


def test_a_save_ends_after_two_requests_although_other_saves_keep_intervening(db, sessions, baseline):
    def save_other():
        assert db._run(sessions.save(baseline, {"page": 2}, ttl_s=60))

    assert db._run(interleaved(sessions.save(baseline, {"page": 1}, ttl_s=60), save_other, save_other))
    assert db._run(sessions.load("id"))[0] == {"page": 2}


def test_a_logout_before_either_request_of_a_save_is_not_undone(db, sessions, baseline):
    steps = interleaved(
        sessions.save(baseline, {"page": 1}, ttl_s=60),
        lambda: db._run(sessions.save(baseline, {"page": 2}, ttl_s=60)),
        lambda: db._run(sessions.delete("id")),
    )

    assert db._run(steps) is None
    assert db._run(sessions.save(baseline, {"page": 3}, ttl_s=60)) is None
    assert db._run(sessions.load("id")) is None


def test_an_unchanged_session_keeps_the_data_and_expiry_of_a_concurrent_save(
    db, sessions, baseline, zdynamo_simulation
):
    db._run(sessions.save(baseline, {"page": 1}, ttl_s=0.2))

    assert db._run(sessions.save(baseline, {"page": 0}, ttl_s=60))

    assert db._run(sessions.load("id"))[0] == {"page": 1}
    zdynamo_simulation.run(300)
    assert db._run(sessions.load("id")) is None


@pytest.mark.parametrize("ttl_s", [0.2, 0, -1])
def test_an_unchanged_save_applies_a_shorter_or_ended_lifetime(db, sessions, baseline, zdynamo_simulation, ttl_s):
    assert db._run(sessions.save(baseline, {"page": 0}, ttl_s))

    zdynamo_simulation.run(300)
    assert db._run(sessions.load("id")) is None


@pytest.mark.parametrize(
    ("stored_s", "skipped_s", "saved_s"),
    [(50, [49.6, 50, 50.4], [-1, 0, 49.3, 50.6]), (86_400, [86_399.1, 86_459], [86_398.8, 86_461])],
)
def test_only_a_save_that_hardly_moves_the_expiry_can_be_skipped(db, sessions, stored_s, skipped_s, saved_s):
    db._run(sessions.save(Baseline("id"), {}, ttl_s=stored_s))
    _, baseline = db._run(sessions.load("id"))

    assert [ttl_s for ttl_s in skipped_s + saved_s if sessions.can_skip_save(baseline, {}, ttl_s)] == skipped_s
    assert not sessions.can_skip_save(baseline, {"page": 1}, stored_s)
    assert not sessions.can_skip_save(db._run(sessions.save(baseline, {}, ttl_s=1)), {}, stored_s)


def test_a_worker_whose_clock_has_stopped_still_renews_a_session(
    db, sessions, baseline, zdynamo_simulation, monkeypatch
):
    monkeypatch.setattr(time, "time_ns", lambda: (baseline.expires_ms - 60_000) * 10**6)

    zdynamo_simulation.run(700)

    assert not sessions.can_skip_save(baseline, {"page": 0}, ttl_s=60)


def test_a_new_session_never_replaces_another(db, sessions, baseline):
    assert db._run(sessions.save(Baseline("id"), {"page": 1}, ttl_s=60)) is None
    assert db._run(sessions.load("id"))[0] == {"page": 0}


def test_every_call_fails_without_a_majority(db, sessions, baseline, zdynamo_simulation):
    zdynamo_simulation.kill("a")
    zdynamo_simulation.kill("b")

    for steps in sessions.load("id"), sessions.save(baseline, {}, ttl_s=60), sessions.delete("id"):
        with pytest.raises(RequestError):
            db._run(steps)
