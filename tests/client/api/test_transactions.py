"""`transact`, `run_transaction` and atomic reads, on a simulated cluster."""

from contextlib import suppress
from dataclasses import dataclass
from itertools import count
from random import Random

import pytest

from zdynamo import Append, Check, Delete, Expire, Increment, Put, errors
from zdynamo.client.api.steps import Pause
from zdynamo.client.api.transactions.busy_keys import BUSY_KEYS_MAX, BUSY_MS, BusyKeys
from zdynamo.client.api.transactions.calls import is_unchanged
from zdynamo.client.api.transactions.methods import calls_of, runs_of, transact
from zdynamo.client.engine.calls import Call
from zdynamo.client.engine.outcomes import raw_outcome
from zdynamo.client.values import value_of
from zdynamo.protocol.client import Absent, DescribeCluster
from zdynamo.protocol.levels import OLDEST
from zdynamo.protocol.transactions import KeyOperation
from zdynamo.simulation.simulator import Simulation
from zdynamo.testkit.virtual_client import VirtualClient

LINEARIZABLE = {"consistency": "linearizable"}
pytestmark = pytest.mark.zdynamo(partitions=8, buckets={"bank": LINEARIZABLE, "log": LINEARIZABLE})
PROMPT_MS = 300  # Well below the time after which a reservation lapses.


@dataclass
class Order:
    item: str


class Declined(Exception):
    pass


@pytest.fixture
def db(zdynamo_simulation):
    bank = zdynamo_simulation.client().bucket("bank")
    bank.put_many({"alice": 10, "bob": 0})
    return bank


@pytest.fixture
def other(zdynamo_simulation):
    return zdynamo_simulation.client().bucket("bank")


def balances(db):
    return [found.value for found in db.get_many(["alice", "bob"], atomic=True).values()]


def transfer(tx):
    if (balance := tx.get("alice").value) < 10:
        raise Declined
    tx.put("alice", balance - 10)
    tx.put("bob", tx.get("bob").value + 10)
    return {"left": balance - 10}


def test_operations_in_several_buckets_take_effect_and_have_their_results(db):
    db.put_many({"cart": ["tea"], "session": "s"})
    bob = db.get("bob").version

    results = db.transact([
        Increment("alice", -3, minimum=0), Put("order", "tea", version=0), Append("events", "paid;", bucket="log"),
        Delete("cart"), Expire("session", 60_000), Check("bob", version=bob),
    ])  # fmt: skip

    found = db.get_many(["alice", "order", ("log", "events"), "cart", "session", "bob"], atomic=True)
    assert [each.value for each in found.values()] == [7, "tea", "paid;", None, "s", 0]
    assert [each.version for each in results] == [each.version for each in found.values()]
    assert ([each.value for each in results], results.is_replay) == ([7, 1, 5, 1, 1, 1], False)
    assert found["session"].expires_ms > 0
    assert db.transact([Check("bob", version=bob)]) == results[-1:]


@pytest.mark.parametrize(
    ("operation", "error", "cause"),
    [
        (Increment("alice", -11, minimum=0), errors.ConditionFailed, "below the minimum of 0"),
        (Put("alice", 1, version=0), errors.ConditionFailed, "must be absent"),
        (Check("nobody", version=5), errors.ConditionFailed, "has no value, but must have version 5"),
        (Put("nobody", 1, keep_ttl=True), errors.ConditionFailed, "no value whose TTL"),
        (Append("alice", "x"), errors.WrongType, "cannot be appended"),
    ],
)
def test_a_failed_operation_is_named_and_nothing_is_written(db, operation, error, cause):
    with pytest.raises(error, match=f"operation 1 .*'{operation.key}'.*{cause}") as raised:
        db.transact([Increment("bob"), operation])

    failed = raised.value
    assert (failed.index, failed.bucket, failed.key, failed.may_be_applied) == (1, "bank", operation.key, False)
    assert balances(db) == [10, 0]


def test_a_repetition_after_a_lost_response_returns_the_first_results(zdynamo_simulation, db, other):
    payment = [Increment("alice", -10, minimum=0), Increment("bob", 10)]
    zdynamo_simulation.lose_response(bucket="bank")

    with pytest.raises(errors.OutcomeUnknown, match="same idempotency key"):
        db.transact(payment, idempotency_key="9")
    results = other.transact(payment, idempotency_key="9")

    assert ([each.value for each in results], results.is_replay) == ([0, 10], True)
    assert balances(db) == [0, 10]


def test_a_repetition_of_a_failure_fails_although_it_could_now_succeed(db):
    payment = [Increment("alice", -20, minimum=0), Increment("bob", 20)]
    with pytest.raises(errors.ConditionFailed):
        db.transact(payment, idempotency_key="9")
    db.put("alice", 50)

    with pytest.raises(errors.ConditionFailed, match="earlier call"):
        db.transact(payment, idempotency_key="9")


def test_an_idempotency_key_belongs_to_its_bucket_and_operations(db):
    db.transact([Increment("bob")], idempotency_key="9")

    with pytest.raises(errors.IdempotencyKeyReused) as raised:
        db.transact([Increment("bob", 2)], idempotency_key="9")
    elsewhere = db.transact([Increment("bob")], bucket="log", idempotency_key="9")

    assert raised.value.may_be_applied
    assert (balances(db), elsewhere.is_replay) == ([10, 1], False)


@pytest.mark.slow
def test_an_idempotency_key_is_kept_for_its_retention(zdynamo_simulation, db):
    def pay():
        return db.transact([Increment("bob")], idempotency_key="9", retention_ms=3_600_000).is_replay

    replays = [pay()]
    for _ in range(2):
        zdynamo_simulation.run(100)
        zdynamo_simulation.skip_time(3_000_000)
        replays.append(pay())

    assert replays == [False, True, False]


@pytest.mark.parametrize(
    ("call", "error", "message"),
    [
        (lambda db: db.transact(Put(str(each), 1) for each in count()), errors.InvalidArgument, "than 1250 keys"),
        (lambda db: db.get_many(map(str, count()), atomic=True), errors.InvalidArgument, "than 1250 keys"),
        (lambda db: db.transact([Put("bob", bytes(4 * 2**20))]), errors.InvalidArgument, "at most 4194304"),
        (lambda db: db.transact([Put("bob", 1), Delete(b"bob")]), errors.InvalidArgument, "'bob' .* twice"),
        (lambda db: db.transact([Put("bob", 1), Put("k" * 5000, 1)]), errors.InvalidArgument, "5000 bytes"),
        (lambda db: db.transact([]), errors.InvalidArgument, "no operations"),
        (lambda db: db.transact(Put("bob", 1)), TypeError, "must be a list"),
        (lambda db: db.transact(transfer), TypeError, "to run_transaction"),
        (lambda db: db.transact([("bob", 1)]), TypeError, "zdynamo.Put"),
        (lambda db: db.transact([Put("bob", 1), Check("alice")]), TypeError, "pass the version"),
        (lambda db: db.transact([Put("bob", 1, version=None)]), TypeError, "version is None"),
        (lambda db: db.transact([Put("bob", 1)], idempotency_key=""), errors.InvalidArgument, "idempotency key"),
        (lambda db: db.transact([Put("bob", 1)], retention_ms=1), ValueError, "pass idempotency_key"),
        (lambda db: db.transact([Put("bob", 1), Put("k", 1, bucket="default")]), errors.Refused, "linearizable"),
        (lambda db: db.get_many(["k"], bucket="default", atomic=True), errors.Refused, "linearizable"),
        (lambda db: db.get_many(["bob"], atomic=True, r=1), ValueError, "omit them"),
        (lambda db: db.run_transaction(lambda tx: tx.get("k"), bucket="default"), errors.Refused, "linearizable"),
        (lambda db: db.run_transaction(lambda tx: tx.put("bob", 1, keep_ttl=True)), ValueError, "get the key"),
        (lambda db: db.run_transaction(lambda tx: (tx.put("bob", 1) for _ in "a")), TypeError, "generator"),
        (lambda db: db.run_transaction(lambda tx: tx).put("bob", 1), RuntimeError, "has ended"),
        (lambda db: db.run_transaction(lambda tx: tx.put("bob", 1) or tx, idempotency_key="9"), TypeError, "plain"),
    ],
)
def test_bad_input_is_refused_promptly_and_changes_nothing(zdynamo_simulation, db, call, error, message):
    began_ms = zdynamo_simulation.time_ms

    with pytest.raises(error, match=message):
        call(db)

    assert zdynamo_simulation.time_ms - began_ms < PROMPT_MS
    assert balances(db) == [10, 0]


def test_a_handle_of_another_client_is_refused(db, other):
    with pytest.raises(ValueError, match="another client"):
        db.transact([Put("bob", 1, bucket=other)])


def test_a_function_reads_its_own_writes_and_chooses_keys_from_its_reads(db):
    def record(tx):
        tx.put("bob", tx.get("bob").value + 1)
        tx.put(f"entry:{tx.get('bob').value}", "paid", bucket="log")
        tx.delete("alice")
        return tx.get("alice").exists

    assert db.run_transaction(record) is False
    assert (balances(db), db.get("entry:1", bucket="log").value) == ([None, 1], "paid")


def test_typed_handles_encode_their_values_and_keep_unknown_fields(db):
    orders = db.bucket("log", type=Order)
    db.put("1", {"item": "tea", "gift": True}, bucket="log")

    db.run_transaction(lambda tx: tx.put("1", Order(tx.get("1", bucket=orders).value.item * 2), bucket=orders))
    orders.transact([Put("2", Order("milk")), Put("bob", 5, bucket=db)])

    assert db.get("1", bucket="log").value == {"item": "teatea", "gift": True}
    assert [each.value for each in orders.get_many(["2", (db, "bob")], atomic=True).values()] == [Order("milk"), 5]


@pytest.mark.parametrize(
    "interfere",
    [
        lambda db: db.put("bob", 0),
        lambda db: db.expire("bob", 60_000),
        lambda db: db.put("frozen", True),
        lambda db: (db.put("frozen", True), db.delete("frozen")),
    ],
    ids=["put", "expire", "create", "create and delete"],
)
def test_a_function_runs_again_after_any_change_of_a_key_that_it_has_read(db, other, interfere):
    runs = []

    def count_up(tx):
        tx.get_many(["bob", "frozen"])
        tx.put("alice", tx.get("alice").value + 1)
        runs.append(runs or interfere(other))

    db.run_transaction(count_up)

    assert (len(runs), balances(db)) == (2, [11, 0])


@pytest.mark.parametrize("raises", [False, True])
def test_neither_a_result_nor_an_exception_stems_from_inconsistent_reads(db, other, raises):
    def audit(tx):
        if alice := tx.get("alice").value:
            other.run_transaction(transfer)
        total = alice + tx.get("bob").value
        if raises and total != 10:
            raise Declined
        return total

    assert db.run_transaction(audit) == 10


def test_a_repetition_returns_the_first_result_although_its_function_raises(zdynamo_simulation, db, other):
    zdynamo_simulation.lose_response()
    with pytest.raises(errors.OutcomeUnknown):
        db.run_transaction(transfer, idempotency_key="9")

    repetitions = [transfer, lambda tx: tx.get("alice").value, lambda tx: tx.put("bob", 99), lambda _: None]
    results = [other.run_transaction(function, idempotency_key="9") for function in repetitions]

    assert (results, balances(db)) == ([{"left": 0}] * 4, [0, 10])


def test_an_exception_leaves_the_idempotency_key_unused(db):
    db.put("alice", 5)
    with pytest.raises(Declined):
        db.run_transaction(transfer, idempotency_key="9")
    db.put("alice", 15)

    assert db.run_transaction(transfer, idempotency_key="9") == {"left": 5}


def test_a_second_run_reserves_its_keys_so_that_other_writes_wait(db, other):
    deposits = []

    def double(tx):
        tx.put("bob", 2 * tx.get("bob").value)
        deposits.append(other.submit_increment("bob"))
        db._sleep(50)

    db.run_transaction(double)

    assert [deposit.result() for deposit in deposits] == [1, 3]


@pytest.mark.parametrize("ending", ["commit", "raise", "return", "ignore", "fail"])
def test_no_reservation_outlasts_its_call(zdynamo_simulation, db, other, ending):
    runs = count()

    def change(tx):
        if next(runs) == 0:
            tx.put("alice", sum(each.value for each in tx.get_many(["alice", "bob"]).values()))
            other.put("bob", 0)
        elif ending != "ignore":
            tx.get("alice")
            if ending == "raise":
                raise Declined
            if ending == "fail":
                tx.get("k", bucket="default")
            if ending == "commit":
                tx.put("alice", 10)

    began_ms = zdynamo_simulation.time_ms
    with suppress(Declined, errors.Refused):
        db.run_transaction(change)

    assert (next(runs), balances(other)) == (2, [10, 0])
    assert zdynamo_simulation.time_ms - began_ms < 500


def wait_in_second_run(db, other, *, writes=True):
    """Run a function whose second run has to wait for `bob`."""
    runs, calls, bob = count(), calls_of(other, None, None), ("bank", b"bob")

    def release(ticket):
        yield Pause(50)
        yield from calls.send([KeyOperation(*bob, "check")], ticket=ticket)

    def change(tx):
        if next(runs) == 0:
            tx.put("alice", tx.get("alice").value)
            other.put("alice", 10)
            return
        other._run_in_background(release(other._run(calls.read_locked([bob], reserves=True, age_ms=100)).ticket))
        tx.put("bob" if writes else "alice", tx.get("bob").value)

    db.run_transaction(change)


def delays_other_writes(db, other):
    """Return True if a function reserves `bob` in its first run."""
    delays = []

    def change(tx):
        tx.put("bob", tx.get_many(["alice", "bob"])["bob"].value)
        if not delays:
            deposit = other.submit_increment("bob")
            db._sleep(50)
            delays.append(not deposit.done())

    db.run_transaction(change)
    return delays[0]


def test_a_first_run_reserves_a_key_until_it_no_longer_has_to_wait_for_it(db, other):
    wait_in_second_run(db, other)

    assert [delays_other_writes(db, other) for _ in range(2)] == [True, False]


@pytest.mark.parametrize(("writes", "after_ms"), [(False, 0), (True, BUSY_MS)])
def test_a_first_run_reserves_no_key_that_was_only_read_or_was_busy_long_ago(db, other, writes, after_ms):
    wait_in_second_run(db, other, writes=writes)
    db._sleep(after_ms)

    assert not delays_other_writes(db, other)


@pytest.mark.parametrize("names", [(b"alice", b"bob"), (b"bob", b"alice"), (b"bob", b"bob")])
def test_concurrent_reads_leave_no_reservation_with_another_ticket(zdynamo_simulation, db, other, names):
    wait_in_second_run(db, other)
    began_ms, runs, states = db._now_ms(), runs_of(db, None, None, None, None), []
    run = db._run(runs.begin())

    def read(name):
        states.append((yield from run.read([("bank", name)])))

    for name in names:
        db._run_in_background(read(name))
    zdynamo_simulation.run_until(lambda: len(states) == 2)
    db._run(runs.commit(None))

    assert (runs.has_result, bool(run.ticket), balances(other)) == (True, names[0] == b"bob", [10, 0])
    assert db._now_ms() - began_ms < PROMPT_MS


def test_the_oldest_busy_key_is_forgotten():
    busy, keys = BusyKeys(), range(BUSY_KEYS_MAX + 1)

    for key in keys:
        busy.record(key, 0, is_busy=True)

    assert busy.among(keys, 0) == set(keys[1:])


@pytest.mark.parametrize("method", ["submit_get", "submit_increment"])
def test_calls_that_wait_for_a_held_key_leave_the_health_of_nodes_and_the_window_unchanged(db, other, method):
    core = db._driver()._core
    other._run(calls_of(other, None, None).read_locked([("bank", b"bob")], reserves=True))
    began_ms = db._now_ms()

    for future in [getattr(db, method)("bob", deadline_ms=2_000) for _ in range(20)]:
        future.result()

    links = core._routes.links.values()
    assert db._now_ms() - began_ms > PROMPT_MS
    assert all(link.is_healthy for link in links)
    assert max(core._flow._window.latency_ms, *(ms for link in links for ms in link.peaks_ms.values())) < PROMPT_MS


def test_a_cluster_below_level_7_is_refused_without_a_transaction_being_sent():
    simulation = Simulation(0, partitions=4)
    simulation.bootstrap_level = OLDEST
    simulation.start("a")
    simulation.run(3_000)
    db = VirtualClient(simulation, ("a",), random=Random(0), beside="", deadline_ms=5_000)
    sent = set()
    db._virtual_driver.on_send = lambda _host, _node, message: sent.add(type(message))

    for call in (lambda: db.transact([Delete("k")]), lambda: db.run_transaction(transfer), lambda: balances(db)):
        with pytest.raises(errors.Refused, match="zdynamo upgrade finalize"):
            call()

    assert sent == {DescribeCluster}


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["kill", "pause", "cut_power", "isolate"])
@pytest.mark.parametrize("after_ms", [3, 12])
def test_a_transfer_commits_once_although_its_coordinator_fails(zdynamo_simulation, db, fault, after_ms):
    sim = zdynamo_simulation
    coordinator = sim.owners("alice", bucket="bank")[0]
    began_ms = sim.time_ms
    sim.simulation.at(began_ms + after_ms, lambda: getattr(sim, fault)(coordinator))

    db.transact([Increment("alice", -1), Increment("bob")])

    assert after_ms < sim.time_ms - began_ms < 3_000
    assert balances(db) == [9, 1]


def test_a_function_that_outlasts_the_deadline_commits_nothing(zdynamo_simulation, db):
    def slow(tx):
        transfer(tx)
        zdynamo_simulation.run(300)

    with pytest.raises(errors.DeadlineExceeded) as raised:
        db.run_transaction(slow, deadline_ms=300)

    assert (raised.value.may_be_applied, balances(db)) == (False, [10, 0])


def test_transactions_follow_the_submitted_writes_of_their_thread(db):
    futures = [db.submit_put("alice", balance) for balance in range(15, 21)]
    db.run_transaction(transfer)
    futures += [db.submit_put("bob", balance) for balance in range(5)]
    db.transact([Increment("alice"), Increment("bob")])

    assert all(future.result() for future in futures)
    assert balances(db) == [11, 5]


def test_an_atomic_read_sees_one_moment_while_transfers_continue(zdynamo_simulation, db, other):
    def keep_paying():
        while True:
            yield from transact(other, [Increment("alice", -1), Increment("bob", 1)])

    stop = other._run_in_background(keep_paying())
    seen = [balances(db) for _ in range(5)]
    stop()

    assert {sum(each) for each in seen} == {10}
    assert seen[0] != seen[-1]


@pytest.mark.parametrize(("torn_passes", "is_locked"), [(0, False), (1, False), (3, True)])
def test_an_atomic_read_discards_the_passes_that_a_transfer_has_interrupted(db, torn_passes, is_locked):
    steps = calls_of(db, None, None).read_atomically([("bank", b"alice"), ("bank", b"bob")])
    performed = []

    def perform(step):
        performed.append(type(step))
        if type(step) is Call:
            return db._wait(step)
        first = db._wait(Call(step.requests[0], read=raw_outcome, deadline_ms=1_000))
        if len(performed) <= torn_passes:
            db.transact([Increment("alice", -1), Increment("bob")])
        return [first, db._wait(Call(step.requests[1], read=raw_outcome, deadline_ms=1_000))]

    def finish():
        outcome = None
        while True:
            outcome = perform(steps.send(outcome))

    with pytest.raises(StopIteration) as ended:
        finish()

    assert [value_of(state).value for state in ended.value.value] == [10 - torn_passes, torn_passes]
    assert (Call in performed) == is_locked


def test_values_that_are_known_to_be_too_large_are_not_held(db, monkeypatch):
    monkeypatch.setattr("zdynamo.client.api.transactions.calls.LOCKED_READ_BYTES_MAX", 150)
    db.put_many({"alice": bytes(100), "bob": bytes(100)})
    calls, keys = calls_of(db, None, None), [("bank", b"alice"), ("bank", b"bob")]
    db._run(calls.get(keys))

    with pytest.raises(errors.InvalidArgument, match="200 bytes: read at most 150"):
        next(calls.read_locked(keys))


@pytest.mark.parametrize(("later", "expected"), [((0, 3), True), ((7, 3), False), ((0, 4), False)])
def test_an_absent_key_is_unchanged_only_with_the_same_revision_and_reaping_round(later, expected):
    assert is_unchanged(Absent(b"", b"", 0, 3), Absent(b"", b"", *later)) is expected
    assert not is_unchanged(Absent(b"", b""), Absent(b"", b""))
