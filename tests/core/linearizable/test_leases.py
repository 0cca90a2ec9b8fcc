"""A lease lasts for its duration, whatever the wall clocks do, and then ends."""

import pytest
from support.owners import Owners

from zdynamo.protocol.client import KEEP_TTL, Mutated

HOUR_MS = 3_600_000
TTL_MS = 600_000  # Longer than the minute for which nodes doubt a step.
SKEW_MS = 500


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


def test_nodes_that_restart_after_a_step_count_a_lease_from_their_start():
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
