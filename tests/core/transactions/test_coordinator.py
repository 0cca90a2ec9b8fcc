from itertools import pairwise

import pytest
from msgspec.structs import replace
from support.nodes import WALL_MS, LoneNode, responses, view
from support.owners import BUCKET
from support.transactions import Coordinators, operation, puts

from zdynamo.core.transactions.coordinator import PATIENCE_MS
from zdynamo.core.transactions.resolver import FINISH_DELAY_MS
from zdynamo.protocol.client import (
    Absent,
    Found,
    Get,
    IdempotencyKeyReused,
    KeyOperation,
    OutcomeUnknown,
    Overloaded,
    QuorumNotMet,
    Refused,
    Stale,
    Transact,
    Transacted,
    TransactionFailed,
)
from zdynamo.protocol.levels import NEWEST, OLDEST
from zdynamo.protocol.linearizable import TIME_MS_MAX
from zdynamo.protocol.peer import Forwarded
from zdynamo.protocol.refusals import RefusalCause
from zdynamo.protocol.steps import Decide, Decided, Finish, Hold, Release
from zdynamo.protocol.transactions import TRANSACTION_BYTES_MAX, TRANSACTION_KEYS_MAX

B_OWNS_NOTHING = "ac", "abc"  # It then cannot propose a step itself if the owners fail.
WITHDRAWAL = (operation("put", b"x", value=b"paid"), operation("increment", b"y", by=-1, minimum=0))
INCREMENTS = (operation("increment", b"x", by=1), operation("increment", b"y", by=1))
GETS = (operation("get", b"x"), operation("get", b"y"))


def deposit(owners):
    assert type(owners.transact([operation("increment", b"y", by=1)], via="a")) is Transacted


def answer_withheld(owners, failure, count=100):
    """Respond to up to `count` of b's withheld steps in place of their proposers. Return those steps."""
    taken = []
    while len(taken) < count and (forwards := owners.take_withheld()):
        taken += forwards
        owners.deliver([(to, "b", Forwarded(each.request, failure)) for _, to, each in forwards])
        owners.settle()
    return taken


@pytest.mark.parametrize("via", "ab")
def test_a_transaction_changes_all_keys_and_leaves_only_a_finished_record(via):
    owners = Coordinators()

    response = owners.transact([operation("put", b"x", value=b"1"), operation("increment", b"y", by=7)], via)
    owners.wait(FINISH_DELAY_MS)

    assert [result for _, result in response.results] == [1, 7]
    assert (owners.intents(), owners.values()) == ([], [b"1", b"\x07"])
    [record] = owners.record_registers()
    assert (record.sweep_at_ms, record.expires_ms > 0) == (0, True)
    assert all(node.idle and not node._pending.bytes_in_flight for node in owners.nodes.values())


def test_a_single_node_commits_a_transaction():
    owners = Coordinators("a")

    assert type(owners.transact(puts(b"1"), via="a")) is Transacted
    assert owners.values() == [b"1", b"1"]


def test_nothing_is_decided_before_every_key_is_held():
    owners = Coordinators()
    owners.withheld = Hold
    request = owners.begin(puts(b"1"))

    first, _ = owners.take_withheld()
    owners.deliver([first])
    owners.settle()

    assert (len(owners.intents()), owners.sent(Decide), owners.response(request)) == (1, [], None)


def test_the_response_does_not_wait_for_the_releases_but_the_finish_does():
    owners = Coordinators(*B_OWNS_NOTHING)
    owners.withheld = Release

    response = owners.transact(puts(b"1"))
    answer_withheld(owners, QuorumNotMet(bytes(16), 2, 1))
    owners.wait(FINISH_DELAY_MS)

    assert (type(response), owners.sent(Finish)) == (Transacted, [])


def test_a_failed_condition_names_the_first_such_operation_and_changes_nothing():
    owners = Coordinators()

    response = owners.transact([*WITHDRAWAL, operation("check", b"z", version=7)])

    assert (type(response), response.index, response.reason) == (TransactionFailed, 1, "")
    assert (owners.intents(), owners.values()) == ([], [None, None])


def test_an_operation_on_the_wrong_type_of_value_states_the_reason():
    owners = Coordinators()
    owners.transact(puts(b"text"))

    assert "not an integer" in owners.transact(INCREMENTS).reason


def test_a_copy_of_a_committed_request_returns_the_same_results():
    owners = Coordinators()
    request = owners.begin(INCREMENTS)
    first = owners.response(request)

    second = owners.repeat(request)

    assert (second.results, second.is_replay) == (first.results, False)
    assert (owners.intents(), owners.values()) == ([], [b"\x01", b"\x01"])


def test_a_late_copy_of_a_failed_request_does_not_commit():
    owners = Coordinators()
    request = owners.begin(WITHDRAWAL)
    deposit(owners)

    assert type(owners.repeat(request)) is TransactionFailed
    assert owners.values() == [None, b"\x01"]


def test_a_fenced_attempt_restarts_with_a_new_id_and_its_ticket_and_more_patience():
    owners = Coordinators()
    owners.withheld = Decide
    request = owners.begin(INCREMENTS)
    assert owners.values() == [None, None]

    owners.resume()

    first, _, second, _ = owners.sent(Hold)
    assert (type(owners.response(request)), owners.values()) == (Transacted, [b"\x01", b"\x01"])
    assert first.attempt_id != second.attempt_id
    assert (second.ticket, second.patience_ms) == (first.ticket, 2 * first.patience_ms)


def test_a_waiter_completes_the_commit_of_a_silent_coordinator_after_the_patience():
    owners = Coordinators()
    owners.withheld = Decided
    owners.begin(puts(b"1"))
    began_ms = owners.time_ms

    assert owners.values() == [b"1", b"1"]
    assert PATIENCE_MS <= owners.time_ms - began_ms <= PATIENCE_MS + 200
    assert owners.nodes["a"].counters["transactions.resolved_commits"] == 2


def test_a_waiter_releases_nothing_until_its_fence_succeeds():
    owners = Coordinators(*B_OWNS_NOTHING)
    owners.withheld = Decided
    owners.begin(puts(b"1"))
    resolver = owners.nodes["b"]._proposer.waiting.resolver
    owners.withheld = (Decide, Decided)

    owners.apply("b", resolver.resolve(b"\0\0\x05exactx", owners.intents()[0]))
    owners.withheld = Decide
    assert answer_withheld(owners, Overloaded(bytes(16), 1))

    assert owners.values() == [b"1", b"1"]


def test_an_older_transaction_does_not_wait_for_a_younger_one():
    owners = Coordinators()
    ticket = owners.transact(GETS, via="c").ticket
    owners.advance(10)
    owners.withheld = Decide
    younger = owners.begin(puts(b"younger"))

    assert type(owners.transact(puts(b"older"), via="c", ticket=ticket)) is Transacted
    owners.resume()
    assert (type(owners.response(younger)), owners.values()) == (Transacted, [b"younger"] * 2)


def test_an_unanswered_decide_has_an_unknown_outcome_and_keeps_the_intents():
    owners = Coordinators(*B_OWNS_NOTHING)
    owners.withheld = Decide
    request = owners.begin(puts(b"1"))

    owners.deliver(answer_withheld(owners, OutcomeUnknown(request.request, 2, 1)))
    owners.settle()

    assert (type(owners.response(request)), owners.sent(Release)) == (OutcomeUnknown, [])
    assert owners.values() == [b"1", b"1"]


def test_a_refused_decide_does_not_settle_an_earlier_unknown_one():
    owners = Coordinators(*B_OWNS_NOTHING)
    owners.withheld = Decide
    request = owners.begin(puts(b"1"))

    answer_withheld(owners, OutcomeUnknown(request.request, 2, 1), count=2)  # Both owners.
    assert answer_withheld(owners, Overloaded(request.request, 1))

    assert (type(owners.response(request)), len(owners.intents())) == (OutcomeUnknown, 2)


def test_the_keys_are_released_at_once_if_the_only_decide_is_refused():
    owners = Coordinators(*B_OWNS_NOTHING)
    owners.withheld = Decide
    request = owners.begin(puts(b"1"))

    answer_withheld(owners, QuorumNotMet(request.request, 2, 1))

    assert (type(owners.response(request)), owners.intents()) == (QuorumNotMet, [])


def test_a_hold_with_an_unknown_outcome_commits_nothing():
    owners = Coordinators(*B_OWNS_NOTHING)
    owners.withheld = Hold
    request = owners.begin(puts(b"1"))
    owners.deliver([owners.in_flight.pop()])
    owners.settle()
    assert len(owners.intents()) == 1

    answer_withheld(owners, OutcomeUnknown(request.request, 2, 1))

    assert (type(owners.response(request)), owners.intents(), owners.values()) == (QuorumNotMet, [], [None, None])


def test_an_old_request_gets_a_time_that_succeeds():
    owners = Coordinators()
    request = owners.begin(puts(b"1"), issued_ms=WALL_MS - 3_600_000)
    stale = owners.response(request)
    assert (type(stale), owners.intents()) == (Stale, [])

    assert type(owners.repeat(replace(request, issued_ms=stale.issued_ms))) is Transacted


@pytest.mark.parametrize("issued_ms", [WALL_MS + 3_600_000, TIME_MS_MAX - 1])
def test_a_request_from_the_future_gets_a_time_that_succeeds_and_leaves_no_receipt(issued_ms):
    owners = Coordinators()
    request = owners.begin(puts(b"1"), issued_ms=issued_ms, idempotency_key=b"i")
    stale = owners.response(request)
    assert (type(stale), owners.intents()) == (Stale, [])

    assert type(owners.repeat(replace(request, issued_ms=stale.issued_ms))) is Transacted
    assert [each.kept_until_ms < WALL_MS + 120_000 for each in owners.record_registers()] == [True]


def test_an_idempotency_key_returns_the_first_results_and_memo():
    owners = Coordinators()
    first = owners.transact(INCREMENTS, idempotency_key=b"i", memo=b"first")

    second = owners.transact(INCREMENTS, via="c", idempotency_key=b"i", memo=b"second")

    assert (first.is_replay, second.is_replay, second.results, second.memo) == (False, True, first.results, b"first")
    assert (owners.intents(), owners.values()) == ([], [b"\x01", b"\x01"])


def test_a_repetition_whose_condition_now_fails_reports_the_commit():
    owners = Coordinators()
    deposit(owners)
    owners.transact(WITHDRAWAL, idempotency_key=b"i")

    assert type(owners.transact(WITHDRAWAL, idempotency_key=b"i")) is Transacted


def test_a_failed_repetition_keeps_the_first_call_from_committing():
    owners = Coordinators()
    first = owners.transaction(WITHDRAWAL, idempotency_key=b"i")
    assert type(owners.transact(WITHDRAWAL, idempotency_key=b"i")) is TransactionFailed
    deposit(owners)

    late = owners.repeat(first)

    assert (type(late), late.is_replay, owners.values()) == (TransactionFailed, True, [None, b"\x01"])


def test_a_conflict_of_a_rerunnable_transaction_leaves_its_key_unused():
    owners = Coordinators()
    key = {"idempotency_key": b"i", "may_rerun": True}
    assert type(owners.transact(WITHDRAWAL, **key)) is TransactionFailed
    assert type(owners.transact([], **key)) is Absent

    assert not owners.transact(puts(b"1"), memo=b"m", **key).is_replay

    assert [owners.transact(each, **key).memo for each in ([], puts(b"2"), WITHDRAWAL)] == [b"m"] * 3
    assert owners.values() == [b"1", b"1"]


@pytest.mark.parametrize("may_rerun", [False, True])
def test_an_idempotency_key_is_refused_for_other_operations(may_rerun):
    owners = Coordinators()
    owners.transact(puts(b"1"), idempotency_key=b"i")

    assert type(owners.transact(puts(b"2"), idempotency_key=b"i", may_rerun=may_rerun)) is IdempotencyKeyReused
    assert owners.values() == [b"1", b"1"]


@pytest.mark.parametrize("scope", [{"bucket": "other"}, {"token_name": "other"}])
def test_each_bucket_and_token_name_has_its_own_idempotency_keys(scope):
    owners = Coordinators()
    owners.transact(INCREMENTS, idempotency_key=b"i")

    assert not owners.transact(INCREMENTS, idempotency_key=b"i", **scope).is_replay


@pytest.mark.parametrize(("retention_ms", "kept_ms"), [(1, 60_000), (86_400_000, 86_400_000)])
def test_an_idempotency_key_is_kept_as_long_as_requested_and_at_least_a_minute(retention_ms, kept_ms):
    owners = Coordinators()

    owners.transact(INCREMENTS, idempotency_key=b"i", retention_ms=retention_ms)
    owners.wait(FINISH_DELAY_MS)

    [record] = owners.record_registers()
    assert kept_ms <= record.expires_ms - owners.now("a").wall_ms <= kept_ms + 1_000


def test_a_locked_read_returns_the_values_and_leaves_nothing():
    owners = Coordinators()
    owners.transact(puts(b"1", [b"x"]), via="a")

    response = owners.transact([*GETS, operation("check", b"z", version=0)])

    assert list(map(type, response.values)) == [Found, Absent]
    assert (owners.intents(), owners.sent(Decide)) == ([], [])


def test_a_locked_read_restarts_if_a_key_was_taken_from_it():
    owners = Coordinators()
    owners.withheld = Hold
    request = owners.begin(GETS)
    first, second = owners.take_withheld()
    owners.deliver([first])
    owners.resume()
    assert type(owners.transact(puts(b"1"), via="c", ticket=bytes(16))) is Transacted

    owners.deliver([second])
    owners.settle()

    assert list(map(type, owners.response(request).values)) == [Found, Found]


def test_a_locked_read_does_not_wait_for_a_transaction_that_began_after_its_call():
    owners = Coordinators()
    owners.withheld = Decide
    owners.begin(puts(b"1"))
    owners.advance(100)

    assert type(owners.transact(GETS, via="c", age_ms=200)) is Transacted


@pytest.mark.parametrize(("age_ms", "patience_ms"), [(0, PATIENCE_MS + 1), (700, 1_400), (2**62, 4_000)])
def test_the_patience_grows_with_the_age_of_the_call(age_ms, patience_ms):
    owners = Coordinators()

    owners.transact(GETS, reserves=True, age_ms=age_ms)

    assert [intent.patience_ms for intent in owners.intents()] == [patience_ms] * 2


def test_a_reservation_keeps_its_keys_for_the_transaction_with_its_ticket():
    owners = Coordinators()
    ticket = owners.transact(GETS, reserves=True).ticket
    owners.advance(10)
    other = owners.begin(puts(b"other"), via="c")
    assert owners.response(other) is None

    own = owners.transact([operation("put", b"x", version=0), operation("check", b"y", version=0)], ticket=ticket)

    assert (type(own), type(owners.response(other))) == (Transacted, Transacted)


def test_the_calls_that_wait_for_a_reservation_run_when_its_transaction_fails():
    owners = Coordinators()
    ticket = owners.transact(GETS, reserves=True).ticket
    get = owners.send("a", Get(owners.next_id(), "", 5_000, BUCKET, b"y"))
    owners.settle()

    own = owners.transact(WITHDRAWAL, ticket=ticket)

    assert (type(own), type(owners.response(get))) == (TransactionFailed, Absent)


def test_the_keys_of_an_unreserved_bucket_are_read_and_released():
    owners = Coordinators()

    response = owners.transact(GETS, reserves=True, unreserved=(BUCKET,))

    assert (list(map(type, response.values)), owners.intents()) == ([Absent, Absent], [])


LARGE = bytes(TRANSACTION_BYTES_MAX // 2)


@pytest.mark.parametrize(
    ("operations", "fields", "reason"),
    [
        ([], {}, "has 0 operations: use 1 to 1250"),
        (puts(b"", [b"%d" % each for each in range(TRANSACTION_KEYS_MAX + 1)]), {}, "has 1251 operations"),
        (puts(LARGE), {}, "bytes of keys and values: use at most"),
        (puts(b"", [b"x", b"y", b"x"]), {}, "operations 0 and 2 have the same key"),
        (puts(b"", [b"x", b""]), {}, "in operation 1, the key has 0 bytes"),
        ([KeyOperation("", b"x", "delete")], {}, "the bucket's name has 0 bytes"),
        ([KeyOperation("b" * 256, b"x", "delete")], {}, "the bucket's name has 256 bytes"),
        ([operation("put", b"x", content_type="t" * 1_025)], {}, "the content type has"),
        ([operation("put", b"x", minimum=0)], {}, "accepts no minimum"),
        ([operation("put", b"x", version=-2)], {}, "version is -2"),
        ([operation("expire", b"x", ttl_ms=-2)], {}, "ttl_ms is -2"),
        ([operation("get", b"z"), *puts(b"")], {}, "a get or a reservation cannot"),
        (GETS, {"age_ms": -1}, "age_ms is -1"),
        (puts(b""), {"reserves": True}, "a get or a reservation cannot"),
        (puts(b""), {"issued_ms": 0}, "issued_ms is 0"),
        (puts(b""), {"idempotency_key": bytes(1_025)}, "the idempotency key has"),
        (puts(b""), {"retention_ms": 0}, "retention_ms is 0"),
        (puts(b""), {"memo": bytes(2**16 + 1)}, "the memo has"),
        (puts(b""), {"ticket": b"t"}, "the ticket has"),
    ],
)
def test_an_invalid_transaction_is_refused_before_any_step(operations, fields, reason):
    owners = Coordinators()

    response = owners.transact(operations, **fields)

    assert (response.cause, response.retry, owners.steps) == (RefusalCause.INVALID_ARGUMENT, False, [])
    assert reason in response.reason


def test_an_ordinary_bucket_is_refused_before_any_step():
    owners = Coordinators()

    response = owners.transact([*puts(b""), KeyOperation("carts", b"x", "put")])

    assert (response.cause, owners.steps) == (RefusalCause.NOT_LINEARIZABLE, [])
    assert "zdynamo bucket create carts --consistency linearizable" in response.reason


def test_a_cluster_that_can_still_roll_back_refuses_transactions():
    owners = Coordinators()
    owners.adopt("abc", level=OLDEST)

    response = owners.transact(puts(b""))

    assert (type(response), owners.steps) == (Refused, [])
    assert "zdynamo upgrade finalize" in response.reason


def test_each_key_counts_as_a_request_but_an_idle_node_admits_any_transaction():
    owners = Coordinators(requests_max=6)
    keys = [b"%d" % each for each in range(7)]
    owners.withheld = Decide
    owners.begin(puts(b""))

    assert type(owners.transact(puts(b"", keys[:5]))) is Overloaded
    owners.resume()
    assert type(owners.transact(puts(b"", keys), via="a")) is Transacted


@pytest.mark.slow
@pytest.mark.parametrize("names", ["a", "abc"])
def test_the_largest_transaction_commits_in_one_attempt_and_leaves_capacity_for_others(names):
    owners = Coordinators(names)
    keys = [b"%d" % each for each in range(TRANSACTION_KEYS_MAX)]
    longest = [key.ljust(TRANSACTION_BYTES_MAX // len(keys)) for key in keys]
    requests = [owners.transaction(puts(b"", each)) for each in ([b"x", b"y"], longest, [b"v", b"w"])]

    for request in requests:
        owners.send("a", request)
    owners.wait(FINISH_DELAY_MS)

    assert [type(owners.response(each)) for each in requests] == [Transacted] * 3
    assert (owners.nodes["a"].counters["transactions.attempts"], owners.intents(longest)) == (3, [])


def test_a_locked_read_of_too_many_bytes_is_refused():
    owners = Coordinators(in_flight_bytes_max=2**16)
    owners.transact(puts(bytes(20_000)), via="a")

    assert "read at most 32768" in owners.transact(GETS).reason
    assert owners.intents() == []


def test_a_locked_read_is_refused_as_soon_as_its_values_exceed_the_limit():
    owners = Coordinators(in_flight_bytes_max=2**16)
    owners.transact(puts(bytes(40_000), [b"x"]), via="a")
    owners.withheld = Hold
    request = owners.begin(GETS)

    owners.deliver(owners.take_withheld()[:1])
    owners.resume()

    assert "read at most 32768" in owners.response(request).reason
    assert owners.intents() == []


def with_large_values(names="abc"):
    """Return owners and 20 keys, whose values together have twice the limit on bytes in flight."""
    owners, keys = Coordinators(names, in_flight_bytes_max=2**20), [b"%d" % each for each in range(20)]
    for key in keys:
        owners.run(owners.put("a", bytes(100_000), key), names)
    return owners, keys


@pytest.mark.parametrize(("names", "via"), [("abc", "a"), ("abc", "b"), ("a", "a")])
def test_the_steps_of_many_large_values_take_turns(names, via):
    owners, keys = with_large_values(names)
    counters, step = owners.nodes["a"].counters, owners.step
    proposals, bytes_in_flight = [counters["linearizable.proposals"]], []

    def observe(name, event):
        step(name, event)
        proposals.append(counters["linearizable.proposals"])
        bytes_in_flight.append(owners.nodes["a"]._pending.bytes_in_flight)

    owners.step = observe
    response = owners.transact([operation("append", key, value=b"!") for key in keys], via)

    assert max(bytes_in_flight) < 2**20
    assert max(later - earlier for earlier, later in pairwise(proposals)) <= 6
    assert (type(response), owners.intents(keys)) == (Transacted, [])
    assert owners.values(keys) == [bytes(100_000) + b"!"] * 20


def test_small_keys_do_not_wait_behind_large_ones_whose_calls_fail_as_overloaded():
    owners, keys = with_large_values()
    appends = [owners.mutation("append", key, value=b"!") for key in keys[:4]]
    for append in appends[:-1]:
        owners.send("a", append)
    owners.send("a", replace(appends[-1], deadline_ms=100))
    owners.in_flight.clear()

    assert type(owners.transact(puts(b"1"), via="a")) is Transacted
    owners.advance(100, "a")
    assert type(owners.response(appends[-1])) is Overloaded


def test_a_medium_value_does_not_wait_behind_large_ones():
    owners, keys = with_large_values()
    owners.run(owners.put("a", bytes(6_000), b"medium"), "abc")
    for key in keys[:3]:
        owners.send("a", owners.mutation("append", key, value=b"!"))
    owners.in_flight.clear()

    assert type(owners.transact([operation("append", b"medium", value=b"!")], via="a")) is Transacted


def test_the_values_of_locked_reads_count_towards_the_bytes_in_flight():
    owners, keys = with_large_values()
    owners.withheld = Release
    reads = [owners.begin([operation("get", key) for key in keys[start : start + 2]]) for start in range(0, 12, 2)]

    assert 1_000_000 <= owners.nodes["b"]._pending.bytes_in_flight < 2**20
    owners.resume()
    assert [type(owners.response(each)) for each in reads] == [Transacted] * 5 + [Overloaded]
    assert (owners.nodes["b"]._pending.bytes_in_flight, owners.intents(keys)) == (0, [])


def test_an_idempotency_key_has_no_outcome_in_a_cluster_without_linearizable_buckets():
    node = LoneNode(replace(view(), level=NEWEST))

    [response] = responses(node.submit(Transact(bytes(16), "", 1_000, "b", (), WALL_MS, idempotency_key=b"i")))

    assert type(response) is Absent
