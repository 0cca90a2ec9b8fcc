"""The rules of Hold, Decide, Release and Finish on one register."""

import pytest
from msgspec import msgpack
from msgspec.structs import replace
from support.nodes import WALL_MS
from support.owners import BUCKET, KEY
from support.steps import RETENTION_MS, StepOwners, attempt_id

from zdynamo.core.linearizable.commands import Status
from zdynamo.core.linearizable.proposer import UNTRUSTED_CLOCK
from zdynamo.protocol.client import KEEP_TTL, Absent, Found, Get, Mutated, Refused, Stale
from zdynamo.protocol.steps import Failure, Finish, Held, HoldFailed, Release, StepDone


def with_value(value=b"old", **fields):
    owners = StepOwners()
    owners.run(owners.put("a", value, **fields), "abc")
    return owners


def finish(owners, attempt):
    return owners.ask(owners.key_step(Finish(attempt_id(attempt))))


def test_a_hold_changes_the_value_only_when_it_is_released_with_its_number():
    owners = with_value()

    held = owners.hold(1, value=b"new")
    assert owners.register("b").value == b"old"

    assert type(owners.release(1, held.number)) is StepDone
    assert owners.read("abc") == b"new"
    assert owners.register("b").version == owners.register("b").revision == held.version


@pytest.mark.parametrize("offset", [None, 1])
def test_a_release_without_the_number_of_the_intent_discards_it(offset):
    owners = with_value()
    before = owners.register("b")
    held = owners.hold(1, value=b"new")

    owners.release(1, held.number + offset if offset else 0)

    assert replace(owners.register("b"), stamp=before.stamp) == before


def test_a_late_hold_of_a_committed_attempt_is_not_applied_again():
    owners = StepOwners()
    held = owners.hold(1, "increment", by=5)
    owners.release(1, held.number)

    assert owners.hold(1, "increment", by=5).result == 10
    owners.release(1, held.number)

    assert msgpack.decode(owners.read("abc")) == 5


def test_a_release_leaves_the_intent_of_another_attempt():
    owners = with_value()
    held = owners.hold(1, value=b"new")

    owners.release(2, held.number)

    assert owners.register("b").intent.number == held.number


def test_a_repeated_hold_returns_the_same_number_and_result():
    owners = StepOwners()

    first, second = owners.hold(1, "increment", by=5), owners.hold(1, "increment", by=5)

    assert second == Held(second.request, first.number, first.version, 5)


@pytest.mark.parametrize(
    ("operation", "fields", "status"),
    [
        ("put", {"version": 0}, Status.CONDITION_FAILED),
        ("check", {"version": 0}, Status.CONDITION_FAILED),
        ("check", {"revision": 1}, Status.CONDITION_FAILED),
        ("increment", {"by": 1}, Status.NOT_AN_INTEGER),
    ],
)
def test_a_failed_hold_stores_no_intent(operation, fields, status):
    owners = with_value()

    failed = owners.hold(1, operation, **fields)

    assert failed == HoldFailed(failed.request, status, owners.register("b").version)
    assert owners.read("abc") == b"old"


@pytest.mark.parametrize("operation", ["check", "get"])
def test_a_key_that_is_only_read_is_held_too(operation):
    owners = with_value()

    held = owners.hold(1, operation)
    write = owners.begin(owners.mutation("put", value=b"new"))
    assert owners.response(write) is None

    owners.release(1, held.number)
    assert type(owners.response(write)) is Mutated
    assert (held.value and held.value.siblings[0].value) == (b"old" if operation == "get" else None)


@pytest.mark.parametrize(
    ("operation", "fields", "value", "ttl_ms"),
    [
        ("put", {"value": b"new"}, b"new", None),
        ("put", {"value": b"new", "ttl_ms": KEEP_TTL}, b"new", 9_000),
        ("append", {"value": b"er"}, b"older", 9_000),
        ("expire", {"ttl_ms": 50_000}, b"old", 50_000),
        ("delete", {}, b"", None),
    ],
)
def test_a_released_operation_has_the_effect_of_a_single_write(operation, fields, value, ttl_ms):
    owners = with_value(ttl_ms=9_000)

    owners.release(1, owners.hold(1, operation, **fields).number)

    register = owners.register("b")
    assert register.value == value
    assert register.expires_ms == pytest.approx(ttl_ms + WALL_MS + owners.time_ms if ttl_ms else 0, abs=10)


def test_a_hold_does_not_see_an_expired_value():
    owners = with_value(ttl_ms=100)
    owners.advance(200)

    assert type(owners.hold(1, "check", version=0)) is Held


def test_a_held_value_does_not_expire():
    owners = with_value(ttl_ms=100)
    held = owners.hold(1, "expire", ttl_ms=0)
    owners.advance(200)

    get = owners.begin(Get(owners.next_id(), "", 5_000, BUCKET, b"k"))
    owners.release(2)
    owners.release(1, held.number)

    assert type(owners.response(get)) is Found


def test_the_tombstone_of_a_released_delete_is_kept_like_one_with_a_receipt():
    owners = StepOwners()
    owners.release(1, owners.hold(1, value=b"x").number)

    owners.release(2, owners.hold(2, "delete").number)

    assert owners.register("b").kept_until_ms >= WALL_MS + owners.limits.receipt_ms


def test_only_a_reservation_is_replaced_by_a_hold_with_its_ticket():
    owners = with_value()
    owners.hold(1, "get", is_reservation=True)

    assert owners.hold(2, value=b"other") is None
    assert type(owners.hold(3, value=b"new", ticket=1)) is Held
    assert owners.hold(4, value=b"newer", ticket=1) is None


def test_a_step_is_not_answered_as_a_repetition_of_another_with_its_request_id():
    owners = with_value()
    first, second = owners.hold_step(1, value=b"x"), owners.hold_step(2, value=b"y")
    owners.propose("a", first)
    owners.propose("a", replace(second, request=first.request))
    owners.settle()

    owners.ask(owners.key_step(Release(attempt_id(1)), request=first.request))

    assert owners.register("b").intent.attempt_id == attempt_id(2)


def test_an_absent_key_reports_the_reaping_round():
    owners = StepOwners()
    for node in owners.nodes.values():
        node.replica.partitions[0].round = 4

    absent = owners.run(owners.get("a"), "abc")

    assert type(absent) is Absent
    assert absent.reaping_round == owners.hold(1, "get").value.reaping_round == 4


def test_the_first_decide_commits_its_attempt_and_every_later_one_returns_the_record():
    owners = StepOwners()

    responses = [owners.commit(1), owners.commit(1), owners.commit(2), owners.decide_attempt(1)]

    assert {(each.verdict, each.record) for each in responses} == {("recorded", owners.record(1))}


def test_a_fenced_attempt_never_commits_but_its_request_can():
    owners = StepOwners()
    assert owners.decide_attempt(1, request=9).record is None

    assert owners.commit(1).verdict == "fenced"
    assert owners.commit(2).record == owners.record(2)


@pytest.mark.parametrize("offset_ms", [-70_000, 70_000])
def test_a_fence_counts_whatever_the_clock_says(offset_ms):
    owners = StepOwners()
    owners.step_clocks(offset_ms)
    owners.advance(70_000)
    owners.issued_ms += 70_000
    owners.decide_attempt(1)
    owners.step_clocks(0)

    owners.commit(1)

    assert owners.register("b").version == 0


def test_a_fence_outlasts_the_record_of_another_request():
    owners = StepOwners()
    owners.decide_attempt(1, record=replace(owners.record(1, intents=()), retention_ms=100))
    owners.decide_attempt(2, request=2)
    owners.advance(200)

    assert owners.commit(2, request=2).record is None


def test_an_existing_record_wins_and_a_replayed_request_never_commits():
    owners = StepOwners()
    first = replace(owners.record(1, intents=()), retention_ms=100)
    owners.decide_attempt(1, record=first)

    replay = owners.commit(2, request=2)
    owners.advance(200)
    late = owners.commit(3, request=2)

    assert (replay.verdict, replay.record) == ("recorded", first)
    assert (late.verdict, late.record) == ("unknown", None)


def test_a_failure_binds_every_attempt_of_its_request_and_no_other_request():
    owners = StepOwners()
    failure = Failure(index=3, status=Status.CONDITION_FAILED, version=8)
    owners.decide_attempt(1, failure=failure)

    later = owners.commit(2)

    assert (later.verdict, later.failure, later.record) == ("failed", failure, None)
    assert owners.commit(3, request=2).verdict == "recorded"


def test_an_attempt_whose_fence_was_evicted_never_commits():
    owners = StepOwners(receipts_max=1)
    owners.decide_attempt(1)
    owners.issued_ms += 1
    owners.decide_attempt(2)
    owners.issued_ms -= 1

    stale = owners.commit(1)

    assert type(stale) is Stale
    assert stale.issued_ms > owners.register("b").horizon_ms
    assert owners.register("b").version == 0


def test_a_decide_from_the_future_is_stale_and_stays_fenced():
    owners = StepOwners()
    owners.issued_ms += 10_000

    assert type(owners.commit(1)) is Stale
    owners.advance(10_000)
    assert owners.commit(1).verdict == "fenced"


def test_a_record_expires_only_after_the_finish_of_its_own_attempt():
    owners = StepOwners()
    owners.commit(1)
    finish(owners, 2)
    owners.advance(2 * RETENTION_MS)
    assert owners.decide_attempt(1).record == owners.record(1)

    finish(owners, 1)
    assert owners.decide_attempt(1).record == owners.record(1, intents=())
    assert owners.nodes["b"].replica.tombstones.first_due(0, 2**45).key == KEY

    owners.advance(RETENTION_MS + 10)
    assert owners.decide_attempt(1).record is None


def test_a_proposer_without_a_trusted_clock_starts_no_retention():
    owners = StepOwners("abc", "abcde")
    owners.commit(1)
    owners.unconfirmed = "a"
    owners.cut_power("a")

    refusal = finish(owners, 1)

    assert refusal == Refused(refusal.request, UNTRUSTED_CLOCK, retry=True)
