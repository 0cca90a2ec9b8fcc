"""Completes attempts: a coordinator's own, and those whose coordinators are slow, gone, or younger than a waiter.

Nothing is retried here. The waiting commands and the sweep call again for as long as an intent or a record remains.
"""

from collections.abc import Iterator

from zdynamo.common.plurals import counted
from zdynamo.core.context import NodeContext, Service
from zdynamo.core.events import Effect
from zdynamo.core.records.register import Intent, decode_register
from zdynamo.core.transactions.procedures import Procedure, Procedures
from zdynamo.protocol.keyspace import RECORDS_BUCKET, partition_of, split_storage_key
from zdynamo.protocol.steps import Decide, Decided, Finish, KeyStep, Release, StepDone, TransactionRecord

STEP_DEADLINE_MS = 5_000  # Of the steps for which no client waits.
FINISH_DELAY_MS = 100  # Nothing waits for a Finish, so those of this period share their messages and fsyncs.
BLOCKED_KEYS_MAX = 1_000  # Further ones are not reported.
OVERLAP_MS = 1_000  # After this time, a repeated call starts another procedure, because a message may have been lost.


class Resolutions(Service):
    """The resolver of this node's proposer (`linearizable/waiting.py`)."""

    def __init__(self, context: NodeContext, procedures: Procedures) -> None:
        super().__init__(context)
        self._procedures = procedures
        self._began_at_ms: dict[tuple[bytes, bytes], int] = {}  # The work in progress, by storage key and attempt.
        self._finishes: list[KeyStep] = []
        self._timer = context.timers.add(lambda: procedures.run(self._finish_records()))
        self._blocked: dict[bytes, Intent] = {}  # The intents whose latest fence has failed, by storage key.

    def statistics(self) -> dict[str, int]:
        self._forget_released()
        return {"transactions.blocked_keys": len(self._blocked)}

    def notices(self) -> Iterator[str]:
        self._forget_released()
        if self._blocked:
            placement = self._placement
            keys = {intent.record_key for intent in self._blocked.values()}
            partitions = {partition_of(RECORDS_BUCKET.encode(), key, placement.partitions) for key in keys}
            remedy = placement.remedy_for({owner for each in partitions for owner in placement.readers[each]})
            blocked = counted(len(self._blocked), "key is", "keys are")
            yield f"{blocked} held by transactions whose records are unavailable: {remedy or 'see the other notices'}"

    def resolve(self, key: bytes, intent: Intent) -> list[Effect]:
        """Fence the attempt of an intent, and then release its storage key."""
        return self._begin((key, intent.attempt_id), self._resolve(key, intent))

    def conclude(self, key: bytes, record: TransactionRecord) -> list[Effect]:
        """Complete a committed record that the sweep has found, unless the node is overloaded."""
        if self._pending.is_full(self._limits):
            return []
        self._counters["transactions.swept"] += 1
        return self._begin((key, record.attempt_id), self.complete(split_storage_key(key)[2], record))

    async def complete(self, record_key: bytes, record: TransactionRecord) -> None:
        """Apply the intents of a committed record, and finish it only if all of them are gone."""
        releases = [
            KeyStep(record.request, "", STEP_DEADLINE_MS, bucket, key, Release(record.attempt_id, number))
            for bucket, key, number in record.intents
        ]
        responses = await self._procedures.ask(releases)
        unreleased = {step.bucket for step, each in zip(releases, responses, strict=True) if type(each) is not StepDone}
        if all(self._is_dropped(bucket, record.layout) for bucket in unreleased):
            finish = Finish(record.attempt_id)
            self._finishes.append(KeyStep(record.request, "", STEP_DEADLINE_MS, RECORDS_BUCKET, record_key, finish))
            self._timer.by(self._step.now_ms + FINISH_DELAY_MS)

    async def _finish_records(self) -> None:
        finishes, self._finishes = self._finishes, []
        self._procedures.send(finishes)

    async def _resolve(self, key: bytes, intent: Intent) -> None:
        attempt_id = intent.attempt_id
        fence = Decide(attempt_id, intent.issued_ms)
        [decided] = await self._procedures.ask(
            [KeyStep(attempt_id, "", STEP_DEADLINE_MS, RECORDS_BUCKET, intent.record_key, fence)]
        )
        if type(decided) is not Decided:
            if len(self._blocked) < BLOCKED_KEYS_MAX:
                self._blocked[key] = intent
            return
        self._blocked.pop(key, None)
        _, name, user_key = split_storage_key(key)
        bucket, record = name.decode(), decided.record
        intents = record.intents if record and record.attempt_id == attempt_id else ()
        number = next((each[2] for each in intents if each[1] == user_key and each[0] == bucket), 0)
        self._counters["transactions.resolved_commits" if number else "transactions.resolved_aborts"] += 1
        release = Release(attempt_id, number)
        await self._procedures.ask([KeyStep(attempt_id, "", STEP_DEADLINE_MS, bucket, user_key, release)])

    def _forget_released(self) -> None:
        """Forget the blocked keys that another node has released."""
        fetch = self._replica.fetch
        self._blocked = {key: each for key, each in self._blocked.items() if decode_register(fetch(key)).intent == each}

    def _is_dropped(self, bucket: str, active_in_layout: int) -> bool:
        """Return True if a bucket's drop has begun. In an earlier layout, it could also be awaiting its creation."""
        is_open = self._buckets.kind_of(bucket) == "linearizable" and not self._buckets.unavailable(bucket)
        return not is_open and self._placement.layout > active_in_layout

    def _begin(self, work: tuple[bytes, bytes], procedure: Procedure) -> list[Effect]:
        if self._step.now_ms < self._began_at_ms.get(work, -OVERLAP_MS) + OVERLAP_MS:
            procedure.close()
            return []
        return self._procedures.run(self._track(work, procedure))

    async def _track(self, work: tuple[bytes, bytes], procedure: Procedure) -> None:
        began_at_ms = self._began_at_ms[work] = self._step.now_ms
        await procedure
        if self._began_at_ms.get(work) == began_at_ms:
            del self._began_at_ms[work]
