"""Transactions and atomic reads of busy keys take turns, and none starves."""

from collections import Counter
from random import Random

import pytest

from zdynamo import Increment
from zdynamo.client.api.steps import Pause
from zdynamo.client.api.transactions.methods import runs_of, transact
from zdynamo.client.values import encode_value, value_of
from zdynamo.protocol.transactions import KeyOperation
from zdynamo.testkit import simulate

BUCKET = "bank"


def new_bank(nodes=3):
    sim = simulate(nodes=nodes, partitions=8, membership={"heartbeat_ms": 500, "ping_ms": 1_000})
    sim.client().create_bucket(BUCKET, consistency="linearizable")
    return sim


def pay_with_transact(db, payer, payee):
    yield from transact(db, [Increment(payer, -1), Increment(payee)])


def pay_with_function(db, payer, payee, for_ms=0):
    """Yield the steps of `run_transaction`, for a function that works for some time after its reads."""
    runs = runs_of(db, None, None, None, None)
    while not runs.has_result:
        run = yield from runs.begin()
        for account, change in ((payer, -1), (payee, 1)):
            [state] = yield from run.read([(BUCKET, account.encode())])
            content_type, value = encode_value((value_of(state).value or 0) + change)
            run.write(KeyOperation(BUCKET, account.encode(), "put", value=value, content_type=content_type))
        yield Pause(for_ms)
        yield from runs.commit(None)


def keep_paying(sim, clients, pay, choose_accounts):
    """Start clients whose errors fail the test, and return the counts of their payments."""
    payments = Counter()

    def payer(db, number):
        while True:
            yield from pay(db, *choose_accounts(number))
            payments[number] += 1

    for number in range(clients):
        db = sim.client().bucket(BUCKET)
        db._run_in_background(payer(db, number))
    return payments


@pytest.mark.slow
@pytest.mark.parametrize("pay", [pay_with_transact, pay_with_function])
def test_sixteen_clients_that_pay_one_account_take_turns(pay):
    sim = new_bank()

    payments = keep_paying(sim, 16, pay, lambda number: (f"account{number}", "shop"))
    sim.run_until(lambda: payments.total() >= 64, 5_000)

    assert min(payments[number] for number in range(16)) >= 3


@pytest.mark.slow
def test_a_function_that_keeps_paying_a_busy_account_needs_one_reservation_and_one_commit():
    sim = new_bank()
    payments = keep_paying(sim, 8, pay_with_function, lambda number: (f"account{number}", "shop"))

    def attempts_until(total):
        sim.run_until(lambda: payments.total() >= total, 5_000)
        return sum(each.node.counters["transactions.attempts"] for each in sim.simulation.nodes.values())

    settled = attempts_until(24)

    assert attempts_until(48) - settled == 2 * 24


@pytest.mark.slow
def test_a_function_that_is_slower_than_a_first_reservation_does_not_starve():
    sim = new_bank()
    db = sim.client().bucket(BUCKET)
    payments = keep_paying(sim, 1, pay_with_transact, lambda _: ("alice", "shop"))
    runs = []

    def audit(tx):
        runs.append(tx.get("shop").value)
        sim.run(700)
        tx.put("audited", runs[-1])

    db.run_transaction(audit)

    assert len(runs) == 2
    assert payments.total()


@pytest.mark.slow
@pytest.mark.parametrize("pay", [pay_with_transact, pay_with_function])
@pytest.mark.parametrize(("nodes", "delay_ms"), [(3, (30, 35)), (5, (1, 60))], ids=["steady", "jitter"])
def test_atomic_reads_of_busy_keys_finish_on_a_slow_network(pay, nodes, delay_ms):
    sim, random = new_bank(nodes), Random(0)
    accounts = [f"account{number}" for number in range(8)]
    db = sim.client().bucket(BUCKET)
    db.put_many(dict.fromkeys(accounts, 0))
    sim.disturb(delay_ms=delay_ms)
    payments = keep_paying(sim, 6, pay, lambda _: random.sample(accounts, 2))

    totals = [sum(each.value for each in db.get_many(accounts, atomic=True).values()) for _ in range(6)]

    assert totals == [0] * 6
    assert len(payments) == 6
