"""The clients of a bank: transactions in both spellings and atomic reads, beside single calls and ranges.

Every write appends its label to a journal, as `checks/serializability.py` requires. Half of the transactions have an
idempotency key, and other clients repeat those after an error, and sometimes after a success.
"""

from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from itertools import count
from random import Random
from typing import Any

from zdynamo.client.api.linearizable import make_append, make_compare_and_set
from zdynamo.client.api.steps import Pause, Steps, StepsTo
from zdynamo.client.api.transactions.busy_keys import BusyKeys
from zdynamo.client.api.transactions.calls import State, TransactionCalls
from zdynamo.client.api.transactions.runs import Run, Runs
from zdynamo.client.engine.calls import Submission
from zdynamo.client.engine.outcomes import answer_of
from zdynamo.client.values import encode_value
from zdynamo.errors import IdempotencyKeyReused, RequestError
from zdynamo.protocol.client import ANY_VERSION, ConditionFailed, Mutate, Mutated, Transacted
from zdynamo.protocol.linearizable import version_in
from zdynamo.protocol.transactions import KeyOperation, TransactionFailed
from zdynamo.simulation.checks.client_invariants import Violation
from zdynamo.simulation.checks.serializability import Access, Call, Outcome, Value
from zdynamo.simulation.linearizable.recorder import Recorder
from zdynamo.simulation.ranges import RangeReader
from zdynamo.simulation.scripts import DEFAULT_DEADLINE_MS, RETRY_MS, call
from zdynamo.simulation.simulator import Simulation
from zdynamo.simulation.transactions.operations import (
    ACCOUNTS,
    BANK,
    KEYS,
    LEDGER,
    LOG,
    PAGES,
    SCRATCH,
    SLOTS,
    change_of,
    operation,
    place_of,
    value_of,
)
from zdynamo.simulation.virtual_driver import VirtualDriver

CREDIT = 5  # How far an account may be overdrawn. Transfers often reach this limit.
DEADLINES_MS = (60, 300, 800, 1_500)
TTLS_MS = (0, 0, 0, 50, 600)
RETENTION_MS = 86_400_000  # Longer than any clock error.
CALLS_MAX = 3  # With one idempotency key.
REPEATED_RATIO = 0.3  # The share of stored outcomes that another client requests again.
TURN_MS_MAX = 4_000  # For a call on busy keys in a healthy cluster. A starved one would last until its deadline.
OPPOSITES = {"is": "is not", "at least": "below"}

Response = tuple[Outcome, list[Access]]  # A definite outcome, and the conditions that it implies.
Send = Callable[[Call, bytes], StepsTo[Response]]  # Makes one call with an idempotency key. Raises: RequestError.


class Declined(Exception):
    """Raised by the function of a transfer that would overdraw its account."""


class TransactionWorkload:
    """The history of all sessions."""

    def __init__(self, simulation: Simulation) -> None:
        self.simulation = simulation
        self.history: list[Call] = []
        self.outcomes: list[tuple[str, str]] = []
        self.coverage: Counter[str] = Counter()
        self.violations: list[Violation] = []
        self.ranges = RangeReader()
        self.busy_keys = BusyKeys()  # Shared, as by the threads of one client.
        self.labels = (f"t{number}" for number in count(1))
        self.now = Recorder(simulation).now


class Session:
    """A simulated user that performs one action at a time. It is also the `Submitter` of its scripts."""

    def __init__(
        self, workload: TransactionWorkload, drivers: Sequence[VirtualDriver], journal: str, random: Random
    ) -> None:
        """Create a session that uses the first of the `drivers`, and the others for repetitions."""
        self._deadlines_ms: Sequence[int] = (DEFAULT_DEADLINE_MS,)
        self._workload = workload
        self._drivers = drivers
        self._driver = drivers[0]
        self._journal = journal
        self._random = random
        self._values: dict[tuple[str, int], Value] = {}  # By key and version, the values that this session has read.

    def submit(self, *calls: Submission[Any]) -> None:
        self._driver.submit(*calls)

    def steps(self, until_ms: int, think_ms: int) -> Steps:
        """Perform random actions, some of which have short deadlines."""
        self._deadlines_ms = DEADLINES_MS
        actions: dict[Callable[[], Steps], int] = {
            self.transfer: 6, self._transfer_by_function: 5, self._change_slots: 4, self._write_pages: 1,
            self._audit: 1, self._read_some: 5, self._get: 5, self._write_log: 3, self._read_range: 2,
        }  # fmt: skip
        while self._workload.simulation.time_ms < until_ms:
            yield Pause(self._random.random() * think_ms)
            with suppress(RequestError):  # A read has failed.
                yield from self._random.choices(list(actions), list(actions.values()))[0]()

    def read_all(self) -> Steps:
        """Read all keys atomically, until that succeeds."""
        while True:
            with suppress(RequestError):
                return (yield from self._read(*KEYS))
            yield Pause(RETRY_MS)

    def keep_paying(self, is_done: Callable[[], bool]) -> Steps:
        """Make transfers without a pause."""
        while not is_done():
            yield from self._take_turn(self.transfer)

    def compete(self) -> Steps:
        """Make one call of each kind that needs the accounts, while other sessions keep paying."""
        reads = partial(self._read, *ACCOUNTS), partial(self._read, ACCOUNTS[0]), self._audit
        for action in (partial(self.transfer, len(ACCOUNTS)), self._transfer_by_function, *reads):
            yield from self._take_turn(action)

    def _take_turn(self, action: Callable[[], StepsTo[Any]]) -> Steps:
        simulation = self._workload.simulation
        began_ms = simulation.time_ms
        with suppress(RequestError):
            yield from action()
        if (waited_ms := simulation.time_ms - began_ms) > TURN_MS_MAX:
            what = f"a call on busy accounts began at {began_ms} ms, and took {waited_ms} ms"
            self._workload.violations.append(Violation("bounded-wait", what))

    def transfer(self, accounts: int = 2) -> Steps:
        """Pay other accounts from one, and sometimes write to the bucket that is being dropped."""
        payer, *payees = self._random.sample(ACCOUNTS, accounts)
        amount = self._random.randint(1, CREDIT)
        operations = [operation(payer, "increment", by=-amount * len(payees), minimum=-CREDIT)]
        operations += [operation(payee, "increment", by=amount) for payee in payees]
        if accounts == 2 and self._random.random() < 0.2:
            operations.append(KeyOperation(SCRATCH, payer.encode(), "put", ttl_ms=self._random.choice(TTLS_MS)))
        yield from self._transact(operations)

    def _change_slots(self) -> Steps:
        """Create, replace or delete one slot, on the condition that it and another slot are unchanged."""
        one, other = self._random.sample(SLOTS, 2)
        versions = yield from self._read(one, other)
        value, ttl_ms = next(self._workload.labels), self._random.choice(TTLS_MS)
        put = operation(one, "put", value, version=versions[0], ttl_ms=ttl_ms)
        is_delete = versions[0] and self._random.random() < 0.7
        change = operation(one, "delete", version=versions[0]) if is_delete else put
        yield from self._transact([change, operation(other, "check", version=versions[1])], journal=LOG)

    def _write_pages(self) -> Steps:
        value = next(self._workload.labels)
        yield from self._transact([operation(key, "put", value) for key in PAGES])

    def _transact(self, operations: list[KeyOperation], journal: str = "") -> Steps:
        label = next(self._workload.labels)
        operations = [*operations, operation(journal or self._journal, "append", f"{label} ")]
        checked = [each for each in operations if each.bucket != SCRATCH]
        conditions = [condition for each in checked for condition in self._conditions(each)]
        accesses = conditions + [change_of(each) for each in checked if each.operation != "check"]

        def send(record: Call, key: bytes) -> StepsTo[Response]:
            record.runs[label] = accesses
            response = yield from self._calls().send(operations, idempotency_key=key, retention_ms=RETENTION_MS)
            if type(response) is TransactionFailed:
                (failed,) = self._conditions(operations[response.index])
                self._workload.coverage["replays of a failure"] += response.is_replay
                return "not committed", [failed._replace(action=OPPOSITES[failed.action])]
            committed = answer_of(response, Transacted)
            self._workload.coverage["replays of transact"] += committed.is_replay
            results = zip(operations, committed.results, strict=True)
            return "committed", [Access(each.key.decode(), "is", value) for each, (_, value) in results if each.by]

        yield from self._write("transact", send, may_repeat=True)

    def _conditions(self, each: KeyOperation) -> list[Access]:
        key = each.key.decode()
        if each.minimum is not None:
            return [Access(key, "at least", each.minimum - each.by)]
        return [] if each.version == ANY_VERSION else [Access(key, "is", self._values[key, each.version])]

    def _transfer_by_function(self) -> Steps:
        """Run a function that chooses its payee, and whether to create or delete a slot, by what it has read."""
        payer, *others = self._random.sample(ACCOUNTS, len(ACCOUNTS))
        amount, slot = self._random.randint(1, CREDIT), self._random.choice(SLOTS)

        def function(record: Call, run: Run) -> Steps:
            balance = (yield from _read_in(run, payer)) or 0
            payee, label = others[balance % len(others)], next(self._workload.labels)
            run.write(operation(payee, "put", ((yield from _read_in(run, payee)) or 0) + amount))
            if balance - amount < -CREDIT:
                raise Declined
            run.write(operation(payer, "put", balance - amount))
            if amount % 2:
                is_taken = yield from _read_in(run, slot)
                run.write(operation(slot, "delete") if is_taken else operation(slot, "put", f"by-{label}"))
            run.write(operation(self._journal, "put", f"{(yield from _read_in(run, self._journal)) or ''}{label} "))
            record.runs[label] = [*_observed_in(run), *map(change_of, run.writes.values())]
            return label

        yield from self._write("run_transaction", partial(self._run, function), may_repeat=True)

    def _audit(self) -> Steps:
        """Run a function that reads the accounts one by one, and writes nothing."""

        def function(record: Call, run: Run) -> Steps:
            for account in ACCOUNTS:
                yield from _read_in(run, account)

        yield from self._write("read-only function", partial(self._run, function))

    def _run(self, function: Callable[[Call, Run], Steps], record: Call, key: bytes) -> StepsTo[Response]:
        """Drive a function as the clients' `run_transaction` does. The function returns its label, if it writes."""
        runs = Runs(self._calls(), key, RETENTION_MS, self._workload.busy_keys)
        while not runs.has_result:
            run = yield from runs.begin()
            self._workload.coverage["runs that reserve their keys"] += bool(run.ticket)
            try:
                result = yield from function(record, run)
            except (Declined, RequestError) as error:
                if (yield from runs.confirm(error)):
                    if isinstance(error, RequestError):
                        raise
                    return "not committed", _observed_in(run)
            else:
                yield from runs.commit(result)
        self._workload.coverage["replays of run_transaction"] += runs.is_replay
        label = runs.result
        return "committed", [Access(self._journal, "ends with", f"{label} ")] if label else _observed_in(run)

    def _write_log(self) -> Steps:
        """Extend the shared journal with a single call: an append, or a put that requires an unchanged version."""
        label = next(self._workload.labels)
        request: Mutate = make_append(LOG, encode_value(f"{label} "), LEDGER)
        conditions = []
        if self._random.random() < 0.5:
            (version,) = yield from self._read(LOG)
            conditions = [Access(LOG, "is", found := self._values[LOG, version])]
            request = make_compare_and_set(LOG, encode_value(f"{found or ''}{label} "), LEDGER, version=version)

        def send(record: Call, key: bytes) -> StepsTo[Response]:
            record.runs[label] = [*conditions, Access(LOG, "append", f"{label} ")]
            outcome = yield call(request, self._random.choice(self._deadlines_ms))
            if isinstance(outcome, ConditionFailed):
                return "not committed", [conditions[0]._replace(action="is not")]
            answer_of(outcome, Mutated)
            return "committed", []

        yield from self._write("single write", send)

    def _write(self, kind: str, send: Send, *, may_repeat: bool = False) -> Steps:
        """Record a call together with its repetitions. Only a definite response settles an unknown outcome."""
        workload, random = self._workload, self._random
        record = Call(workload.now(), outcome="not committed")
        workload.history.append(record)
        key = next(workload.labels).encode() if may_repeat and random.random() < 0.5 else b""
        response = None
        for _ in range(CALLS_MAX if key else 1):
            try:
                response = yield from send(record, key)
                workload.coverage["unknown outcomes settled by a repetition"] += record.outcome == "unknown"
                record.outcome, record.observed = response
                break
            except RequestError as error:
                assert not isinstance(error, IdempotencyKeyReused), f"a repetition was not recognized: {record}"
                record.outcome = "unknown" if error.may_be_applied else record.outcome
                self._driver = random.choice(self._drivers)
        record.returned = workload.now()
        workload.outcomes.append((kind, record.outcome if response or record.outcome == "unknown" else "refused"))
        is_stored = key and response and (kind == "transact" or record.outcome == "committed")
        if is_stored and random.random() < REPEATED_RATIO:
            self._driver = random.choice(self._drivers)
            with suppress(RequestError):
                if (again := (yield from send(record, key))) != response:
                    workload.violations.append(Violation("truthful-outcomes", f"a repetition had {again}: {record}"))
        self._driver = self._drivers[0]

    def _get(self) -> Steps:
        """Get keys one after another, which must not show a transaction and then miss it."""
        for key in self._random.sample((*ACCOUNTS, *SLOTS, LOG), 2):
            yield from self._read(key)

    def _read_some(self) -> Steps:
        yield from self._read(*self._random.choice((ACCOUNTS, ACCOUNTS, (*SLOTS, LOG), PAGES, (*ACCOUNTS, *SLOTS))))

    def _read(self, *keys: str) -> StepsTo[list[int]]:
        """Read keys atomically, and return their versions. Raises: RequestError."""
        called = self._workload.now()
        states = yield from self._calls().read_atomically([place_of(key) for key in keys])
        self._record_read("get" if len(keys) == 1 else "atomic read", called, dict(zip(keys, states, strict=True)))
        versions = [version_in(state.context) or 0 for state in states]
        self._values.update(zip(zip(keys, versions, strict=True), map(value_of, states), strict=True))
        return versions

    def _read_range(self) -> Steps:
        """Read a range, which amounts to a separate get of each key that it spans."""
        called, keys = self._workload.now(), [key.encode() for key in (*SLOTS, *PAGES)]
        reads = yield from self._workload.ranges.read(BANK, keys, self._random, self._random.choice(self._deadlines_ms))
        for key, found in reads.items():
            self._record_read("key of a range", called, {key.decode(): found})

    def _record_read(self, kind: str, called: float, states: Mapping[str, State | None]) -> None:
        observed = [Access(key, "is", value_of(state)) for key, state in states.items()]
        self._workload.history.append(Call(called, self._workload.now(), "committed", observed=observed))
        self._workload.outcomes.append((kind, "ok"))

    def _calls(self) -> TransactionCalls:
        return TransactionCalls(
            BANK,
            deadline_ms=self._random.choice(self._deadlines_ms),
            now_ms=lambda: self._workload.simulation.time_ms,
            known_topology=lambda: self._driver.newest_topology,
        )


def _read_in(run: Run, key: str) -> Steps:
    (state,) = yield from run.read([place_of(key)])
    return value_of(state)


def _observed_in(run: Run) -> list[Access]:
    return [Access(key.decode(), "is", value_of(state)) for (_, key), state in run.reads.items()]
