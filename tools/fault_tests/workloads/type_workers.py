"""Load threads for counters, sets, maps and merged values, and the final reading and emptying of their keys.

Workers remove only members and fields that they have read, so a removal cannot conceal a lost add.
"""

import random
import sys
import time
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, suppress
from functools import partial
from typing import Any

from fault_tests.experiment.convergence import READ_ATTEMPTS, REPLICAS, RETRY_SECONDS
from fault_tests.experiment.history import COUNTER, MAP, MERGE, SET, Reaping, Recorder, TypeCall
from fault_tests.experiment.plan import TypesPlan
from fault_tests.workloads.clients import LoadClient
from fault_tests.workloads.workers import PacedWorker, running
from zdynamo.client import Client
from zdynamo.errors import RequestError

CREATE_DEADLINE_MS = 30_000
OWNERS = 2  # The pr and pw of strict operations.
STRICT_SHARE = 0.75  # Of the writes to sloppy buckets.
MEMBERS = 8  # Workers remove members and fields above this number.
EMPTIED = 0.03  # The share of reads after which the worker removes everything that it read.
IDS_MAX = 100  # After this many IDs, a worker deletes its counter and starts another.
ID_ATTEMPTS = 3  # Attempts in one step. A later step repeats an ID that is still unacknowledged.
REPEATED = 0.25  # The share of increments that repeat an acknowledged ID.
REAP_SECONDS = 120.0


class TypeWorker(PacedWorker):
    """Runs and records one operation at a time. Workers may share a client."""

    def __init__(
        self, number: int, db: Client, recorder: Recorder, plan: TypesPlan, deadline_ms: int, seed: int
    ) -> None:
        rng = random.Random(f"{seed}/types/{number}")
        super().__init__(f"types-{number}", rng, plan.workers / plan.rate, (ID_ATTEMPTS + 2) * deadline_ms)
        self._number = number
        self._db = db
        self._recorder = recorder
        self._keys = plan.keys
        self._is_sloppy = plan.sloppy
        self._names = 0  # Members and fields added.
        self._ids = 0  # Acknowledged IDs.
        self._merged = Counter[str]()  # This worker's count in each merged value.

    def step(self) -> None:
        key = f"shared-{self._random.randrange(self._keys)}"
        steps: list[Callable[[], object]] = [
            partial(self._increment, key),
            self._increment_with_id,
            partial(self._merge, key),
            partial(self._read_count, key),
            *(partial(step, bucket, key) for step in (self._add, self._remove) for bucket in (SET, MAP)),
        ]
        self._random.choice(steps)()

    def _increment(self, key: str) -> None:
        pw = self._choose_pw()
        self._write(COUNTER, key, "increment", partial(self._db.counter_add, key, bucket=COUNTER, pw=pw), pw)

    def _increment_with_id(self) -> None:
        key, used = self._exact_key(), self._ids % IDS_MAX
        is_repeated = used and self._random.random() < REPEATED
        name = str(self._random.randrange(used) if is_repeated else used)
        add = partial(self._db.counter_add, key, bucket=COUNTER, id=name, pw=OWNERS)
        attempts = (self._write(COUNTER, key, "increment", add, OWNERS, name) for _ in range(ID_ATTEMPTS))
        if any(call.outcome == "ok" for call in attempts) and not is_repeated:
            self._ids += 1
            if key != self._exact_key() and read(self._db, self._recorder, COUNTER, key).outcome == "ok":
                self._write(COUNTER, key, "delete", partial(self._db.delete, key, bucket=COUNTER), None)

    def _exact_key(self) -> str:
        return f"exact-{self._number}-{self._ids // IDS_MAX}"

    def _merge(self, key: str) -> None:
        """Raise this worker's entry in a value that `zdynamo.merge.counts` merges. The bucket is strict."""
        entry = {self.name: self._merged[key] + 1}
        update = partial(self._db.update, key, lambda counts: (counts or {}) | entry, bucket=MERGE)
        self._merged[key] += self._write(MERGE, key, "increment", update, OWNERS).outcome != "nothing"

    def _read_count(self, key: str) -> None:
        read(
            self._db, self._recorder, *self._random.choice([(COUNTER, key), (COUNTER, self._exact_key()), (MERGE, key)])
        )

    def _add(self, bucket: str, key: str) -> None:
        names = [f"{self._number}.{self._names + offset}" for offset in range(self._random.randint(1, 2))]
        self._names += len(names)
        pw = self._choose_pw()
        if bucket == SET:
            add = partial(self._db.set_update, key, bucket=SET, add=names, pw=pw)
        else:
            add = partial(self._db.map_update, key, {name: name for name in names}, bucket=MAP, pw=pw)
        self._write(bucket, key, "add", add, pw, *names)

    def _remove(self, bucket: str, key: str) -> None:
        seen = read(self._db, self._recorder, bucket, key).names
        count = len(seen) if self._random.random() < EMPTIED else len(seen) - MEMBERS
        if count > 0:
            names, pw = self._random.sample(seen, count), self._choose_pw()
            self._write(bucket, key, "remove", partial(_remove, self._db, bucket, key, names, pw), pw, *names)

    def _choose_pw(self) -> int | None:
        return OWNERS if self._is_sloppy and self._random.random() < STRICT_SHARE else None

    def _write(
        self, bucket: str, key: str, action: Any, send: Callable[[], object], pw: int | None, *names: str
    ) -> TypeCall:
        begin_ms, is_strict = self._recorder.now_ms(), bool(pw) or not self._is_sloppy
        call = TypeCall(bucket=bucket, key=key, action=action, names=names, strict=is_strict, begin_ms=begin_ms)
        try:
            send()
        except RequestError as error:
            call.outcome = "unknown" if error.may_be_applied else "nothing"
        call.end_ms = self._recorder.now_ms()
        self._recorder.add(call)
        return call


def read(db: Client, recorder: Recorder, bucket: str, key: str, owners: int = 0) -> TypeCall:
    """Read a key with a strict quorum, and record the call. A final read passes the number of all `owners`."""
    call = TypeCall(bucket=bucket, key=key, action="get", begin_ms=recorder.now_ms(), is_final=bool(owners))
    try:
        value = db.get(key, bucket=bucket, r=owners or OWNERS, pr=owners or OWNERS).value
    except RequestError:
        call.outcome, value = "nothing", None
    call.end_ms = recorder.now_ms()
    if value and bucket in (COUNTER, MERGE):
        call.total = value if bucket == COUNTER else sum(value.values())
    elif value:  # Each field's value is its name, so a wrong value counts as a name that was never added.
        names = (name if bucket == SET or value[name] == name else f"{name}={value[name]}" for name in value)
        call.names = tuple(map(sys.intern, names))
    recorder.add(call)
    return call


def _remove(db: Client, bucket: str, key: str, names: Sequence[str], pw: int | None) -> None:
    (db.set_update if bucket == SET else db.map_update)(key, bucket=bucket, remove=names, pw=pw)


def create_typed_buckets(db: Client) -> None:
    """Create the counter, set and map buckets, unless they exist. Raises: RequestError."""
    for bucket in (COUNTER, SET, MAP):
        db.create_bucket(bucket, conflict=bucket, deadline_ms=CREATE_DEADLINE_MS)


def type_load(
    plan: TypesPlan, clients: Sequence[LoadClient], recorder: Recorder, deadline_ms: int, seed: int
) -> AbstractContextManager[None]:
    """Create the buckets, and return a context within which the workers run. Raises: RequestError."""
    create_typed_buckets(clients[0].client)
    dbs = [clients[number % len(clients)].client for number in range(plan.workers)]
    return running([TypeWorker(number, db, recorder, plan, deadline_ms, seed) for number, db in enumerate(dbs)])


def read_typed_keys(db: Client, recorder: Recorder) -> None:
    """Record the final value of every key of the workload, retrying failed reads."""
    owners = min(REPLICAS, len(db.members()))
    for bucket, key in _keys_in(recorder):
        for _ in range(READ_ATTEMPTS):
            if read(db, recorder, bucket, key, owners).outcome == "ok":
                break
            time.sleep(RETRY_SECONDS)


def empty_typed_keys(db: Client, recorder: Recorder) -> None:
    """Delete the counters and remove all members and fields. Record whether the replicas then reap every key."""
    keys = [(bucket, key) for bucket, key in _keys_in(recorder) if bucket != MERGE]
    owners = min(REPLICAS, len(db.members()))
    for bucket, key in keys:
        for _ in range(READ_ATTEMPTS):
            with suppress(RequestError):
                if found := db.get(key, bucket=bucket, r=owners):
                    if bucket == COUNTER:
                        db.delete(key, bucket=bucket, r=owners)
                    else:
                        _remove(db, bucket, key, list(found.value), OWNERS)
                break
            time.sleep(RETRY_SECONDS)
    started, left = time.monotonic(), dict.fromkeys(keys, "")
    while left and time.monotonic() < started + REAP_SECONDS:
        time.sleep(RETRY_SECONDS)
        left = {key: remains for key in left if (remains := _describe_remains(db, *key))}
    problems = [f"{bucket}/{key} was emptied, but {remains}" for (bucket, key), remains in left.items()]
    recorder.add(Reaping(len(keys), round(time.monotonic() - started, 1), problems))


def _describe_remains(db: Client, bucket: str, key: str) -> str:
    """Describe why the key does not count as reaped, or return "" if no replica stores it."""
    try:
        replicas = db.explain(key, bucket).replicas
    except RequestError as error:
        return f"its replicas cannot be inspected: {error}"
    for replica in replicas:
        if not replica.reachable:
            return "a replica is unreachable"
        if replica.digest:
            return f"a replica stores {len(replica.siblings)} siblings: {replica.waits or 'the record is live'}"
    return ""


def _keys_in(recorder: Recorder) -> list[tuple[str, str]]:
    return sorted({(line.bucket, line.key) for line in recorder.lines if isinstance(line, TypeCall)})
