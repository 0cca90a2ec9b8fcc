"""The lease logic of locks, with scripted outcomes and an explicit clock."""

import pytest

from zdynamo import errors
from zdynamo.client.api.locking.leases import Lease, LockRequests
from zdynamo.client.api.steps import Pause, Steps
from zdynamo.client.engine.outcomes import DeadlinePassed, NoNodeReached
from zdynamo.protocol.client import (
    Absent,
    ConditionFailed,
    Found,
    Get,
    Mutated,
    OutcomeUnknown,
    QuorumNotMet,
    Refused,
    SiblingValue,
)
from zdynamo.protocol.linearizable import version_context

ID = bytes(16)
GRANTED = Mutated(ID, 7, 1)
DELETED = Mutated(ID, 0, 1)
TAKEN = ConditionFailed(ID, version_context(9, b"key"))
HELD = Found(ID, version_context(9, b"key"), (SiblingValue("text/plain", b"ada", 0, 60_000),))
FREE = Absent(ID, version_context(0, b"key"))
UNRESERVED = (FREE, FREE)  # The lock and its reservation.
UNKNOWN = OutcomeUnknown(ID, 2, 1)
NO_QUORUM = QuorumNotMet(ID, 2, 1)


class Holder:
    """Runs the steps of a lock with a TTL of 900 ms, and records when each request is sent."""

    def __init__(self, wait_ms: int | None = None) -> None:
        self.now_ms = 0
        self.sent: list[tuple[int, str]] = []
        self.calls: list = []
        self.requests = LockRequests("job", "locks", 900, wait_ms, "me", 5_000, lambda: self.now_ms, lambda: 1.0)

    def run(self, steps: Steps, *script):
        """Answer each call with the next outcome, or `(delay_ms, outcome)`. The whole script must be used."""
        remaining, outcome = list(script), None
        try:
            while True:
                step = steps.send(outcome)
                if isinstance(step, Pause):
                    self.now_ms += step.ms
                    continue
                self.calls.append(step)
                self.sent.append((self.now_ms, "get" if isinstance(step.request, Get) else step.request.operation))
                entry = remaining.pop(0)
                delay_ms, outcome = entry if isinstance(entry, tuple) else (0, entry)
                self.now_ms += delay_ms
        except StopIteration as ended:
            return ended.value
        finally:
            assert not remaining

    def acquire(self, *script) -> Lease:
        return self.run(self.requests.acquire(self.requests.begin()), *script)

    @property
    def operations(self) -> list[str]:
        return [operation for _, operation in self.sent]


def test_every_write_of_a_lock_is_conditional():
    holder = Holder()

    lease = holder.acquire(GRANTED)
    holder.run(holder.requests.renew(lease), GRANTED)
    holder.run(holder.requests.release(lease), Mutated(ID, 0, 1))

    requests = [call.request for call in holder.calls]
    assert [(each.operation, each.version, each.value, each.ttl_ms, each.is_lease) for each in requests] == [
        ("put", 0, b"me", 900, True),
        ("touch", 7, b"", 900, True),
        ("delete", 7, b"", -1, False),
    ]
    assert (lease.token, lease.remaining_ms, lease.loss) == (7, 0, "")
    assert [call.skips_queue for call in holder.calls] == [False, True, True]


def test_an_acquisition_counts_the_ttl_from_its_first_send():
    assert Holder().acquire((600, GRANTED)).remaining_ms == 300


def test_a_renewal_counts_the_ttl_from_its_first_send():
    holder = Holder()
    lease = holder.acquire((100, GRANTED))

    holder.run(holder.requests.renew(lease), (600, GRANTED))

    assert (lease.remaining_ms, holder.calls[-1].deadline_ms) == (300, 800)


def test_a_lease_that_expired_before_its_response_is_renewed_before_it_is_returned():
    holder = Holder(wait_ms=0)

    lease = holder.acquire((900, GRANTED), (50, GRANTED))

    assert (holder.operations, lease.token, lease.remaining_ms) == (["put", "touch"], 7, 850)


def test_a_late_lease_that_another_client_has_taken_is_not_returned():
    with pytest.raises(errors.LockTimeout, match="is held and"):
        Holder(wait_ms=0).acquire((2_000, GRANTED), TAKEN, NO_QUORUM)  # The holder cannot be read.


def test_an_acquisition_gives_up_if_every_response_takes_longer_than_the_ttl():
    holder = Holder()

    with pytest.raises(errors.LockLost, match="increase ttl_ms"):
        holder.acquire(*[(900, GRANTED)] * 4, GRANTED)

    assert holder.operations == ["put", "touch", "touch", "touch", "delete"]


def test_a_waiter_polls_with_reads_and_writes_only_when_the_key_is_absent():
    holder = Holder()

    holder.acquire(TAKEN, *[HELD] * 6, *UNRESERVED, TAKEN, *UNRESERVED, GRANTED)

    assert holder.operations == ["put", *["get"] * 8, "put", "get", "get", "put"]
    assert sorted({at_ms for at_ms, _ in holder.sent}) == [0, 10, 30, 70, 150, 310, 560, 810, 1_060]


def test_a_waiter_reads_once_more_when_its_wait_ends():
    holder = Holder(wait_ms=50)

    with pytest.raises(errors.LockTimeout, match=r"'job' is held by 'ada' \(token 9, .*00:01:00Z\) .* 50 ms") as raised:
        holder.acquire(TAKEN, HELD, HELD, HELD)

    assert (holder.now_ms, raised.value.may_be_applied) == (50, False)


def test_a_waiter_outlasts_an_outage_and_its_own_unknown_write():
    outage = [NO_QUORUM, NoNodeReached(("a",)), DeadlinePassed(5_000, 1, "", is_read=True), Refused(ID, "later", True)]
    holder = Holder()

    lease = holder.acquire(UNKNOWN, *outage, Mutated(ID, 5, 1), DELETED, *outage, HELD, *UNRESERVED, GRANTED)

    deletions = [(call.request.version, call.replaces) for call in holder.calls[1:7]]
    assert (lease.token, deletions) == (7, [(0, holder.calls[0])] * 5 + [(5, None)])


@pytest.mark.parametrize(
    ("script", "error", "may_be_applied"),
    [
        ([UNKNOWN, TAKEN, HELD], errors.LockTimeout, False),
        ([UNKNOWN, GRANTED, NO_QUORUM], errors.OutcomeUnknown, True),
        ([UNKNOWN, NO_QUORUM], errors.OutcomeUnknown, True),
        ([UNKNOWN, Refused(ID, "never")], errors.Refused, True),
        ([TAKEN, NO_QUORUM], errors.QuorumNotMet, False),
        ([NO_QUORUM, TAKEN, HELD], errors.LockTimeout, False),
        ([Refused(ID, "never")], errors.Refused, False),
        ([NoNodeReached(("a",))], errors.Unreachable, False),
    ],
)
def test_a_failed_acquisition_reports_whether_it_may_have_taken_the_lock(script, error, may_be_applied):
    with pytest.raises(error) as raised:
        Holder(wait_ms=10).acquire(*script)

    assert raised.value.may_be_applied == may_be_applied


def test_automatic_renewal_runs_after_each_third_of_the_ttl_and_retries_failures():
    holder = Holder()
    lease = holder.acquire(GRANTED)

    holder.run(holder.requests.keep_renewed(lease, lambda: True), (20, GRANTED), NO_QUORUM, UNKNOWN, GRANTED, TAKEN)

    assert [at_ms for at_ms, _ in holder.sent] == [0, 300, 600, 700, 800, 1_100]
    assert lease.remaining_ms == 0
    assert holder.run(holder.requests.wait_lost(lease, None))


def test_a_renewal_that_succeeds_after_the_lease_expired_does_not_revive_it():
    holder = Holder()
    lease = holder.acquire((800, GRANTED))

    with pytest.raises(errors.LockLost, match="expired"):
        holder.run(holder.requests.renew(lease), (100, GRANTED))

    assert lease.remaining_ms == 0


def test_a_failed_renewal_neither_extends_nor_ends_the_lease():
    holder = Holder()
    lease = holder.acquire((100, GRANTED))

    with pytest.raises(errors.OutcomeUnknown):
        holder.run(holder.requests.renew(lease), (100, UNKNOWN))

    assert lease.remaining_ms == 700


@pytest.mark.parametrize(("held_ms", "outcome"), [(0, TAKEN), (900, GRANTED), (900, NO_QUORUM)])
def test_a_release_reports_a_lost_lease(held_ms, outcome):
    holder = Holder()
    lease = holder.acquire(GRANTED)
    holder.now_ms += held_ms

    with pytest.raises(errors.LockLost):
        holder.run(holder.requests.release(lease), outcome)


def test_a_renewal_that_is_overtaken_by_the_release_is_not_a_loss():
    holder = Holder()
    lease = holder.acquire(GRANTED)
    next(renewal := holder.requests.renew(lease))
    holder.run(holder.requests.release(lease), GRANTED)

    with pytest.raises(errors.LockLost, match="released"):
        renewal.send(TAKEN)

    holder.now_ms += 900
    assert not holder.run(holder.requests.wait_lost(lease, None))


def test_waiting_for_a_loss_ends_at_the_timeout_or_exactly_when_the_lease_expires():
    holder = Holder()
    lease = holder.acquire(GRANTED)

    early = holder.run(holder.requests.wait_lost(lease, 333)), holder.now_ms
    late = holder.run(holder.requests.wait_lost(lease, None)), holder.now_ms

    assert (early, late) == ((False, 333), (True, 900))


def test_waiting_with_a_margin_ends_while_the_lease_is_still_valid():
    holder = Holder()
    lease = holder.acquire(GRANTED)

    assert not holder.run(holder.requests.wait_lost(lease, 500, margin_ms=295))
    assert holder.run(holder.requests.wait_lost(lease, None, margin_ms=295))
    assert lease.remaining_ms == 295
    for margin_ms in (-1, 900):
        with pytest.raises(errors.Refused, match="use 0 to 899"):
            holder.run(holder.requests.wait_lost(lease, None, margin_ms))


@pytest.mark.parametrize("last", [GRANTED, TAKEN])
def test_a_release_is_repeated_until_a_node_responds_and_its_own_deletion_is_not_a_loss(last):
    holder = Holder()
    lease = holder.acquire(GRANTED)
    next(holder.requests.release(lease))  # Cancelled.
    with pytest.raises(errors.OutcomeUnknown):
        holder.run(holder.requests.release(lease), (900, UNKNOWN))

    holder.run(holder.requests.release(lease), last)
    holder.run(holder.requests.release(lease))

    assert (holder.operations, lease.remaining_ms, lease.loss) == (["put", "delete", "delete"], 0, "")


def test_a_loss_is_reported_once_and_the_deletion_is_still_repeated():
    holder = Holder()
    lease = holder.acquire(GRANTED)
    holder.now_ms += 900
    next(holder.requests.release(lease))  # Cancelled.

    with pytest.raises(errors.LockLost):
        holder.run(holder.requests.release(lease), NO_QUORUM)
    holder.run(holder.requests.release(lease), GRANTED)


def test_a_lost_lease_names_the_renewal_error_and_not_the_timeout_at_its_end():
    holder = Holder()
    lease = holder.acquire(GRANTED)
    timeout = DeadlinePassed(500, 1, "")
    holder.run(holder.requests.keep_renewed(lease, lambda: True), Refused(ID, "the token has expired"), (500, timeout))

    with pytest.raises(errors.LockLost, match="the last renewal failed: the token has expired") as raised:
        holder.run(holder.requests.release(lease), NO_QUORUM)

    assert raised.value.__cause__ is lease.renewal_error


def test_a_successful_renewal_clears_the_renewal_error():
    holder = Holder()
    lease = holder.acquire(GRANTED)
    with pytest.raises(errors.QuorumNotMet):
        holder.run(holder.requests.renew(lease), NO_QUORUM)
    assert isinstance(lease.renewal_error, errors.QuorumNotMet)

    holder.run(holder.requests.renew(lease), GRANTED)

    assert lease.renewal_error is None


@pytest.mark.parametrize("reservation", [NO_QUORUM, Found(ID, HELD.context, (SiblingValue("", b"junk", 0, 0),))])
def test_an_unreadable_reservation_does_not_keep_a_waiter_from_a_free_lock(reservation):
    assert Holder(wait_ms=10).acquire(TAKEN, FREE, reservation, GRANTED).token == 7
