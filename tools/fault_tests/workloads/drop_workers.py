"""The load thread that repeatedly fills a bucket, drops it and creates it again.

Each life of the bucket is a *generation*. The generations alternate between eventual and linearizable consistency, and
reuse the same keys with different values.
"""

import random
from functools import partial

from fault_tests.experiment.history import DROPPED, DropCheck, Recorder
from fault_tests.experiment.plan import DropPlan
from fault_tests.workloads.workers import PATIENCE_SECONDS, PacedWorker, repeat
from zdynamo.client import Client


class DropWorker(PacedWorker):
    """Replaces one generation with the next in each step. It repeats every request until the request succeeds."""

    def __init__(self, db: Client, recorder: Recorder, plan: DropPlan, seed: int) -> None:
        """Fill the first generation. Raises: RequestError."""
        super().__init__("drops", random.Random(f"{seed}/drops"), plan.every_s, PATIENCE_SECONDS * 1000)
        self._db = db
        self._recorder = recorder
        self._plan = plan
        self._generation = 0
        self._create()
        self._written = self._fill()

    def step(self) -> None:
        before, begin_ms = read_dropped_bucket(self._db, self._plan), self._recorder.now_ms()
        repeat(partial(self._db.drop_bucket, DROPPED, force=True))
        end_ms = self._recorder.now_ms()
        self._generation += 1
        self._create()
        after = read_dropped_bucket(self._db, self._plan)
        self._recorder.add(DropCheck(begin_ms, end_ms, self._written, before, after))
        self._written = self._fill()

    def _create(self) -> None:
        if self._generation % 2:
            repeat(partial(self._db.create_bucket, DROPPED, consistency="linearizable"))
        else:
            repeat(partial(self._db.create_bucket, DROPPED, pr=2, pw=2))  # Also strict in the previous release.

    def _fill(self) -> list[str]:
        """Put half of the keys, and return their values."""
        keys = self._random.sample(self._plan.key_names, (self._plan.keys + 1) // 2)
        values = {key: f"{key} of generation {self._generation}" for key in keys}
        for key, value in values.items():
            repeat(partial(self._db.put, key, value, bucket=DROPPED))
        return sorted(values.values())


def read_dropped_bucket(db: Client, plan: DropPlan) -> list[str]:
    """Return the distinct values of all keys. Raises: RequestError."""
    found = (repeat(partial(db.get, key, bucket=DROPPED)) for key in plan.key_names)
    return sorted({value for each in found for value in each.siblings})
