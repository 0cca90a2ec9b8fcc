"""Load threads that transfer money between accounts in transactions, and read all accounts atomically.

Each transfer also appends a unique label to its worker's journal, so the final journals show which took effect.
"""

import random
import time
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager
from functools import partial
from itertools import count
from typing import Any, Literal

from harness.disks import records_on

from fault_tests.experiment.history import BANK, BankCall, Recorder
from fault_tests.experiment.plan import BankPlan
from fault_tests.faults.cluster import ChaosCluster
from fault_tests.workloads.clients import LoadClient
from fault_tests.workloads.workers import PacedWorker, repeat, running
from zdynamo import Append, Increment
from zdynamo.client import Client
from zdynamo.core.records.record import decode_record
from zdynamo.core.records.register import decode_register, stamp_of
from zdynamo.errors import ConditionFailed, RequestError
from zdynamo.simulation.checks.serializability import Access, Call

CREDIT = 20  # How far an account may be overdrawn.
CALLS_MAX = 3  # With one idempotency key.
SWEEP_SECONDS = 30  # Enough for an abandoned transaction to become due, and for two rounds of the sweep.

Transfer = Callable[[Call, str, str, int, str | None], None]  # Takes the payer, payee, amount and idempotency key.


class Declined(Exception):
    """A transfer would overdraw its account."""


class BankWorker(PacedWorker):
    """Makes one transfer or atomic read at a time. Other clients repeat half of the transfers after an error."""

    def __init__(
        self, number: int, clients: Sequence[Client], recorder: Recorder, plan: BankPlan, deadline_ms: int, seed: int
    ) -> None:
        rng = random.Random(f"{seed}/bank/{number}")
        super().__init__(f"bank-{number}", rng, plan.workers / plan.rate, CALLS_MAX * deadline_ms)
        self._clients = clients
        self._recorder = recorder
        self._accounts = accounts_of(plan)
        self._journal = journals_of(plan)[number]
        self._labels = (f"{number}.{sequence}" for sequence in count())

    def step(self) -> None:
        roll = self._random.random()
        if roll < 0.35:
            self._transfer("transact", self._transact)
        elif roll < 0.7:
            self._transfer("run_transaction", self._run_transaction)
        else:
            self._recorder.add(_read(self._client(), self._accounts, self._recorder))

    def _transfer(self, kind: Literal["transact", "run_transaction"], transfer: Transfer) -> None:
        call = Call(self._recorder.now_ms(), outcome="not committed")
        payer, payee = self._random.sample(self._accounts, 2)
        amount, key = self._random.randint(1, CREDIT), self._random.choice((None, next(self._labels)))
        is_answered = False
        for _ in range(CALLS_MAX if key else 1):
            try:
                transfer(call, payer, payee, amount, key)
                call.outcome = "committed"
            except (ConditionFailed, Declined):
                call.outcome, call.observed = "not committed", [Access(payer, "below", amount - CREDIT)]
            except RequestError as error:
                call.outcome = "unknown" if error.may_be_applied else call.outcome
                continue
            is_answered = True
            break
        call.returned = self._recorder.now_ms()
        self._recorder.add(BankCall(kind, call, is_answered))

    def _transact(self, call: Call, payer: str, payee: str, amount: int, key: str | None) -> None:
        label = key or next(self._labels)
        call.runs[label] = self._accesses(payer, payee, amount, label)
        operations = [
            Increment(payer, -amount, minimum=-CREDIT),
            Increment(payee, amount),
            Append(self._journal, f"{label} "),
        ]
        results = self._client().transact(operations, bucket=BANK, idempotency_key=key)
        call.observed = [Access(payer, "is", results[0].value), Access(payee, "is", results[1].value)]

    def _run_transaction(self, call: Call, payer: str, payee: str, amount: int, key: str | None) -> None:
        def transfer(tx: Any) -> None:
            label = next(self._labels)
            call.runs[label] = self._accesses(payer, payee, amount, label)
            if (balance := (tx.get(payer).value or 0) - amount) < -CREDIT:
                raise Declined
            tx.put(payer, balance)
            tx.put(payee, (tx.get(payee).value or 0) + amount)
            tx.put(self._journal, f"{tx.get(self._journal).value or ''}{label} ")

        self._client().run_transaction(transfer, bucket=BANK, idempotency_key=key)

    def _accesses(self, payer: str, payee: str, amount: int, label: str) -> list[Access]:
        return [
            Access(payer, "at least", amount - CREDIT),
            Access(payer, "increment", -amount),
            Access(payee, "increment", amount),
            Access(self._journal, "append", f"{label} "),
        ]

    def _client(self) -> Client:
        return self._random.choice(self._clients)


def bank_load(
    plan: BankPlan, clients: Sequence[LoadClient], recorder: Recorder, deadline_ms: int, seed: int
) -> AbstractContextManager[None]:
    """Create the bucket, and return a context within which the workers run. Raises: RequestError."""
    shared = [each.client for each in clients]
    repeat(partial(shared[0].create_bucket, BANK, consistency="linearizable"))
    return running([BankWorker(number, shared, recorder, plan, deadline_ms, seed) for number in range(plan.workers)])


def accounts_of(plan: BankPlan) -> list[str]:
    return [f"account-{number}" for number in range(plan.accounts)]


def journals_of(plan: BankPlan) -> list[str]:
    return [f"journal-{number}" for number in range(plan.workers)]


def wait_for_sweep() -> None:
    time.sleep(SWEEP_SECONDS)


def read_bank(db: Client, plan: BankPlan, recorder: Recorder) -> BankCall:
    """Return the final state of all accounts and journals. Raises: RequestError."""
    call = repeat(partial(_read_or_raise, db, [*accounts_of(plan), *journals_of(plan)], recorder))
    return BankCall("atomic read", call, is_final=True)


def count_unfinished(cluster: ChaosCluster) -> int:
    """Count the intents and unfinished records on all disks. The nodes must be stopped."""
    stored = (each for name in cluster.names for each in records_on(cluster.child(name).data).values())
    return sum(bool(stamp_of(decode_record(each)) and decode_register(each).sweep_at_ms) for each in stored)


def _read(db: Client, keys: Sequence[str], recorder: Recorder) -> BankCall:
    called = recorder.now_ms()
    try:
        return BankCall("atomic read", _read_or_raise(db, keys, recorder))
    except RequestError:
        return BankCall("atomic read", Call(called, recorder.now_ms()), is_answered=False)


def _read_or_raise(db: Client, keys: Sequence[str], recorder: Recorder) -> Call:
    called = recorder.now_ms()
    found = db.get_many(keys, bucket=BANK, atomic=True)
    observed = [Access(key, "is", found[key].value) for key in keys]
    return Call(called, recorder.now_ms(), "committed", observed=observed)
