"""A lease lasts for its duration, whatever the wall clocks do, and then ends."""

import pytest
from support.owners import KEY, Owners
from support.steps import StepOwners

from zdynamo.core.replica import leases
from zdynamo.core.replica.leases import ROUNDING_MS, SAVE_MS
from zdynamo.protocol.client import KEEP_TTL, ConditionFailed, Mutated
from zdynamo.protocol.levels import OLDEST
from zdynamo.protocol.linearizable import LeaseReport

HOUR_MS = 3_600_000
TTL_MS = 600_000  # Longer than the minute for which nodes doubt a step.
SKEW_MS = 500
SHORT_MS = 4_000  # A lease that includes the skew.


def write(owners, operation, **fields):
    request = owners.mutate("a", operation, issued_ms=owners.now("a").wall_ms, ttl_ms=TTL_MS, is_lease=True, **fields)
    response = owners.run(request, "abc")
    assert type(response) is Mutated
    return response.version


def acquire(owners):
    return write(owners, "put", value=b"holder", version=0)


def assert_ends_after(owners, ms, among):
    owners.advance(ms - 1)
    assert owners.read(among) == b"holder"
    owners.advance(1)
    assert owners.read(among) is None


@pytest.mark.parametrize("among", ["abc", "bc"], ids=["same proposer", "other proposer"])
@pytest.mark.parametrize("step_ms", [0, 5_000, TTL_MS // 2, 2 * HOUR_MS])
def test_a_step_forward_does_not_shorten_a_lease(step_ms, among):
    owners = Owners()
    owners.advance(HOUR_MS)
    acquire(owners)

    owners.step_clocks(step_ms)

    assert_ends_after(owners, TTL_MS + SKEW_MS, among)


def test_a_renewal_counts_although_the_clocks_were_behind():
    owners = Owners()
    token = acquire(owners)
    owners.step_clocks(-HOUR_MS)
    owners.advance(TTL_MS // 3)

    write(owners, "touch", version=token)
    owners.step_clocks(0)

    assert_ends_after(owners, TTL_MS + SKEW_MS, "abc")


def test_nodes_that_restart_after_a_step_do_not_count_the_time_that_they_have_not_saved():
    owners = Owners()
    owners.advance(HOUR_MS)
    acquire(owners)
    owners.advance(1_000)

    owners.step_clocks(HOUR_MS)
    for name in "abc":
        owners.cut_power(name)

    assert_ends_after(owners, TTL_MS + SKEW_MS, "abc")


def test_a_proposer_that_has_missed_a_renewal_counts_from_when_it_learns_of_it():
    owners = Owners()
    token = acquire(owners)
    owners.step_clocks(HOUR_MS)
    owners.advance(TTL_MS - 1_000)
    renewal = owners.mutate(
        "a", "touch", issued_ms=owners.now("a").wall_ms, version=token, ttl_ms=TTL_MS, is_lease=True
    )
    assert type(owners.run(renewal, "ab")) is Mutated
    owners.step_clocks(2 * HOUR_MS)
    owners.advance(TTL_MS - 1_000)

    assert owners.read("cb") == b"holder"


def test_a_failed_acquisition_does_not_prolong_a_lease():
    owners = Owners()
    acquire(owners)
    owners.advance(TTL_MS // 2)

    owners.run(owners.put("a", b"waiter", version=0, ttl_ms=TTL_MS, is_lease=True), "abc")

    assert_ends_after(owners, TTL_MS // 2 + SKEW_MS, "abc")


def test_a_step_forward_expires_other_keys_a_minute_late():
    owners = Owners()
    owners.run(owners.put("a", b"holder", ttl_ms=TTL_MS), "abc")

    owners.step_clocks(HOUR_MS)

    assert_ends_after(owners, 60_000, "abc")


def change(owners, operation="put", **fields):
    request = owners.mutate("a", operation, issued_ms=owners.now("a").wall_ms, **fields)
    assert type(owners.run(request, "abc")) is Mutated


def test_a_redis_lock_that_a_transaction_creates_has_a_lease():
    owners = StepOwners()
    held = owners.hold(1, value=b"holder", ttl_ms=TTL_MS, is_lock=True)
    owners.release(1, held.number)

    owners.step_clocks(HOUR_MS)

    assert_ends_after(owners, TTL_MS, "abc")


@pytest.mark.parametrize("step_ms", [0, HOUR_MS])
@pytest.mark.parametrize("renewals", [0, 2])
def test_the_lease_of_a_redis_lock_is_exactly_its_ttl(renewals, step_ms):
    owners = Owners()
    for _ in range(1 + renewals):
        owners.advance(TTL_MS // 2)
        change(owners, value=b"holder", ttl_ms=TTL_MS, is_lock=True)

    owners.step_clocks(step_ms)

    assert_ends_after(owners, TTL_MS, "abc")


@pytest.mark.parametrize("among", ["abc", "bc"], ids=["same proposer", "other proposer"])
def test_a_restart_does_not_prolong_a_redis_lock(among):
    owners = Owners()
    change(owners, value=b"hold", ttl_ms=TTL_MS, is_lock=True)
    change(owners, "append", value=b"er")

    owners.advance(TTL_MS - 1_000)
    for name in "abc":
        owners.cut_power(name)

    assert_ends_after(owners, 1_000, among)


def test_an_owner_that_learns_of_a_redis_lock_late_does_not_prolong_it():
    owners = Owners()
    owners.run(owners.put("a", b"holder", ttl_ms=TTL_MS, is_lock=True), "ab")

    owners.advance(TTL_MS - 1_000)

    assert_ends_after(owners, 1_000, "cb")


def test_a_new_ttl_gives_no_lease_to_a_value_without_one():
    owners = Owners()
    change(owners, value=b"session")
    change(owners, value=b"session", ttl_ms=TTL_MS, is_lock=True)

    owners.advance(TTL_MS - 1)
    for name in "abc":
        owners.cut_power(name)
    owners.advance(1)

    assert owners.read("abc") is None


@pytest.mark.parametrize("among", ["abc", "bc"], ids=["same proposer", "other proposer"])
@pytest.mark.parametrize(
    "fields", [{"operation": "append", "value": b"er"}, {"value": b"holder", "ttl_ms": KEEP_TTL}], ids=["append", "put"]
)
@pytest.mark.parametrize(("kind", "lease_ms"), [("is_lock", TTL_MS), ("is_lease", TTL_MS + SKEW_MS)])
def test_a_write_that_keeps_the_ttl_keeps_the_rest_of_the_lease(fields, among, kind, lease_ms):
    owners = Owners()
    change(owners, value=b"hold", ttl_ms=TTL_MS, **{kind: True})
    owners.step_clocks(HOUR_MS)
    owners.advance(TTL_MS // 3)

    change(owners, **fields)

    assert_ends_after(owners, lease_ms - TTL_MS // 3, among)


@pytest.mark.parametrize("step_ms", [0, 5_000, HOUR_MS])
def test_a_get_reports_the_rest_of_a_lease(step_ms):
    owners = Owners()
    change(owners, value=b"holder", ttl_ms=TTL_MS, is_lock=True)
    owners.step_clocks(step_ms)
    owners.advance(1_000)

    assert owners.run(owners.get("a"), "abc").lease_left_ms == TTL_MS - 1_000


def run(owners, ms, among):
    """Let these nodes run, and deliver their reports to each other."""
    for _ in range(ms // SAVE_MS):
        owners.advance(SAVE_MS, among)
        owners.flow(among, LeaseReport)
        owners.in_flight.clear()


def acquire_briefly(owners, among="abc", key=b"k"):
    put = owners.put("a", b"holder", key, version=0, ttl_ms=SHORT_MS - SKEW_MS, is_lease=True)
    assert type(owners.run(put, among)) is Mutated


@pytest.mark.parametrize("step_ms", [0, HOUR_MS])
def test_a_lease_ends_on_time_although_all_machines_keep_restarting(step_ms):
    owners = Owners()
    acquire_briefly(owners)
    owners.step_clocks(step_ms)

    for _ in range(3):
        run(owners, SHORT_MS // 4, "abc")
        for name in "abc":
            owners.cut_power(name)

    assert_ends_after(owners, SHORT_MS // 4, "abc")


def test_an_owner_that_was_down_learns_from_reports_how_much_of_a_lease_has_passed():
    owners = Owners()
    acquire_briefly(owners)
    run(owners, SHORT_MS // 2, "c")
    for name in "ab":
        owners.cut_power(name)

    run(owners, SAVE_MS, "abc")

    assert_ends_after(owners, SHORT_MS // 2 - SAVE_MS + ROUNDING_MS, "ab")


def test_the_report_of_an_earlier_renewal_does_not_shorten_a_lease():
    owners = Owners()
    acquire_briefly(owners)
    owners.advance(SHORT_MS // 2)
    renewal = owners.mutate("a", "touch", ttl_ms=SHORT_MS - SKEW_MS, is_lease=True)
    assert type(owners.run(renewal, "ab")) is Mutated

    run(owners, SAVE_MS, "abc")

    assert owners.run(owners.get("a"), "ab").lease_left_ms == SHORT_MS - SAVE_MS


@pytest.mark.parametrize("acquired_among", ["abc", "ab"], ids=["restarted", "missed the lease"])
def test_a_vote_ends_a_lease_that_its_proposer_has_not_counted(acquired_among):
    owners = Owners()
    acquire_briefly(owners, acquired_among)
    run(owners, SHORT_MS, "ab")
    owners.cut_power("c")

    assert owners.read("cb") is None


def test_a_write_that_needs_no_prepare_asks_the_voters_about_an_overdue_lease():
    owners = Owners()
    acquire_briefly(owners)
    run(owners, SHORT_MS // 4, "ab")
    owners.cut_power("c")
    assert type(owners.run(owners.put("c", b"early", version=0), "cb")) is ConditionFailed

    owners.advance(SHORT_MS - SHORT_MS // 4)

    assert type(owners.run(owners.put("c", b"next", version=0), "cb")) is Mutated


def test_reports_cover_more_leases_than_a_page_in_turn(monkeypatch):
    monkeypatch.setattr("zdynamo.core.linearizable.lease_reports.PAGE_LEASES_MAX", 2)
    owners = Owners()
    for key in (b"1", b"2", b"3"):
        acquire_briefly(owners, key=key)

    for _ in range(2):
        owners.advance(SAVE_MS, "a")

    pages = [[key[-1:] for key, _ in report.bounds] for *_, report in owners.take("ab", LeaseReport)]
    assert pages == [[b"1", b"2"], [b"3", b"1"]]


def test_no_report_is_sent_at_level_6():
    owners = Owners()
    owners.adopt("abc", level=OLDEST)
    acquire_briefly(owners)

    owners.advance(SAVE_MS, "abc")

    assert owners.take("abc", LeaseReport) == []


def test_a_released_lease_leaves_no_entry_and_no_periodic_work():
    owners = Owners()
    acquire_briefly(owners)

    change(owners, "delete")
    run(owners, SHORT_MS, "abc")

    saved = owners.stores["b"].get(leases.TIME_KEY)
    run(owners, 2 * SAVE_MS, "abc")
    assert owners.stores["b"].get(leases.TIME_KEY) == saved
    assert [store.get(leases.KEY + KEY) for store in owners.stores.values()] == [None] * 3
