"""Sends the steps of large transactions in chunks, one for each first owner and set of voters.

Like a client's chunk, this is only a shortcut (`chunks.py`). A step can be repeated, so any step without a prompt
result is then routed alone, where it meets every refusal, wait and failover. A chunk's timeout grows with earlier
delays of its proposer, so a late chunk also pings the owners, and ends once the proposer lags behind another one.
"""

from collections import defaultdict
from collections.abc import Callable, Sequence
from functools import partial
from operator import attrgetter
from typing import Any

from zdynamo.core.buckets.operations import bucket_refusal
from zdynamo.core.component import Handlers
from zdynamo.core.context import NodeContext, Service
from zdynamo.core.coordinator.dispatch import Route
from zdynamo.core.events import Effect, Send
from zdynamo.core.linearizable.chunks import LinearizableChunks, Respond
from zdynamo.core.linearizable.commands import Command
from zdynamo.core.linearizable.steps import assign_step
from zdynamo.core.pending import Operation
from zdynamo.protocol.client import CHUNK_KEYS_MAX
from zdynamo.protocol.cluster import NodeId
from zdynamo.protocol.keyspace import BUCKET_BYTES_MAX, partition_of, storage_key
from zdynamo.protocol.steps import STEP_RESPONSES, Decide, KeyStep, RunSteps, StepsRun

CHUNK_STEPS_MIN = 3  # Fewer steps would save little, and need another round trip whenever a key is busy.
RECHECK_MS = 50  # The interval at which a late chunk compares the pings of its owners.

Receive = Callable[[int, Any], list[Effect]]  # Takes the index and the response of a step.

_deadline_of: Callable[[KeyStep], int] = attrgetter("deadline_ms")


class StepChunk(Operation):
    """Some of the steps of one round, which share a proposer."""

    answer_type = StepsRun
    owners: tuple[NodeId, ...]  # The proposer is the first.
    timeout_at_ms: int

    def __init__(self, steps: Sequence[KeyStep], indexes: list[int], receive: Receive, now_ms: int) -> None:
        super().__init__()
        self.steps = [steps[index] for index in indexes]
        self.indexes = indexes
        self.receive = receive
        self.requests = len(indexes)
        self.sent_at_ms = now_ms


class StepChunks(Service):
    """Sends the steps of this node's coordinators, and serves the chunks of its peers."""

    def __init__(
        self, context: NodeContext, chunks: LinearizableChunks, route: Route, is_serving: Callable[[], bool]
    ) -> None:
        """Create the component. `is_serving` returns False while the node refuses forwarded requests."""
        super().__init__(context)
        self._chunks = chunks
        self._route = route
        self._is_serving = is_serving
        self._continuations = context.continuations

    def handlers(self) -> Handlers:
        return {RunSteps: self._on_run_steps, StepsRun: self._pending.on_response}

    def send(self, steps: Sequence[KeyStep], receive: Receive) -> list[Effect]:
        """Send steps to their proposers. `receive` is called once for each, by its deadline."""
        effects: list[Effect] = []
        if len(steps) < CHUNK_STEPS_MIN:  # Such as any Decide, whose failures must tell whether it may be applied.
            for index, step in enumerate(steps):
                effects += self._route(partial(receive, index), step, self._step.now_ms + step.deadline_ms)
            return effects
        for owners, indexes in self._divide(steps):
            owner = owners[0]
            chunk = StepChunk(steps, indexes, receive, self._step.now_ms)
            if len(indexes) < CHUNK_STEPS_MIN or not self._is_prompt(owner):
                effects += self._complete(chunk, [None] * len(indexes))
            elif owner == self._placement.me:
                effects += self._execute(chunk.steps, partial(self._on_executed_here, chunk))
            else:
                chunk.waiting = {owner}
                chunk.owners = owners
                chunk.timeout_at_ms = self._step.now_ms + self._timeout_ms(owner, chunk.steps)
                chunk.due_ms = min(chunk.timeout_at_ms, self._step.now_ms + RECHECK_MS)
                self._pending.add(chunk, self)
                effects.append(Send(owner, RunSteps(chunk.number, tuple(chunk.steps)), after=0))
        return effects

    def _divide(self, steps: Sequence[KeyStep]) -> list[tuple[tuple[NodeId, ...], list[int]]]:
        """Return the owners and the indexes of each chunk."""
        placement = self._placement
        readers = placement.readers
        groups: defaultdict[tuple[NodeId, frozenset[NodeId]], list[int]] = defaultdict(list)
        for index, step in enumerate(steps):
            assert type(step.step) is not Decide, "a Decide is sent alone"
            owners = readers[partition_of(step.bucket.encode(), step.key, placement.partitions, placement.grouped)]
            groups[owners[0], frozenset(owners)].append(index)
        return [
            ((first, *sorted(voters - {first})), indexes[start : start + CHUNK_KEYS_MAX])
            for (first, voters), indexes in groups.items()
            for start in range(0, len(indexes), CHUNK_KEYS_MAX)
        ]

    def _is_prompt(self, owner: NodeId) -> bool:
        is_doubted = owner in self._peer_timeouts.lost or owner in self._placement.suspects
        return not (is_doubted or self._placement.is_down(owner) or self._round_trips.is_delayed(owner))

    def _timeout_ms(self, owner: NodeId, steps: Sequence[KeyStep]) -> int:
        """Return how long a chunk may take: two round trips and its work, but at most half of the steps' time."""
        return min(2 * self._peer_timeouts.timeout_ms([owner], 0) + len(steps), min(map(_deadline_of, steps)) // 2)

    def _on_run_steps(self, sender: NodeId, message: RunSteps) -> list[Effect]:
        def respond(results: list[Any], fsync: int) -> list[Effect]:
            responses = tuple([each if type(each) in STEP_RESPONSES else None for each in results])
            return [Send(sender, StepsRun(message.request, responses), fsync)]

        return self._execute(message.steps, respond)

    def _execute(self, steps: Sequence[KeyStep], respond: Respond) -> list[Effect]:
        """Execute the steps that need only an `Accept`, unless any step would be refused alone."""
        placement, buckets, now_ms = self._placement, self._buckets, self._step.now_ms
        by_bucket = {step.bucket: step for step in steps}  # Those of one bucket have the same `known_layout`.
        is_ready = self._is_serving() and self._chunks.can_write and not placement.forming
        if not is_ready or self._pending.is_full(self._limits) or any(map(self._is_refused, by_bucket.values())):
            return respond([None] * len(steps), 0)
        expiries_ms = {name: buckets.of(name).expiry_ms for name in by_bucket}
        commands = []
        for step in steps:
            key = storage_key(step.bucket.encode(), step.key, placement.partitions, placement.grouped)
            command = Command(b"", step.request, key, key[0] << 8 | key[1], 0)
            assign_step(command, step, expiries_ms[step.bucket], now_ms)
            commands.append(command)
        due_ms = now_ms + self._timeout_ms(placement.me, steps)
        return self._chunks.execute(steps[0].request, commands, due_ms, respond)

    def _is_refused(self, step: KeyStep) -> bool:
        if len(step.bucket.encode()) > BUCKET_BYTES_MAX:
            return True
        return bucket_refusal(step, self._buckets.kind_of(step.bucket), self._buckets) is not None

    def _on_executed_here(self, chunk: StepChunk, results: list[Any], fsync: int) -> list[Effect]:
        self._continuations.add(partial(self._complete, chunk, results), after=fsync)
        return []

    def on_response(self, owner: NodeId, message: StepsRun, chunk: StepChunk) -> list[Effect]:
        if owner not in chunk.waiting or len(message.responses) != len(chunk.steps):
            return []
        self._pending.drop(chunk)
        return self._complete(chunk, message.responses)

    def on_failure(self, owner: NodeId, chunk: StepChunk, *, unavailable: bool = False) -> list[Effect]:
        return self._split(chunk)

    def on_timeout(self, chunk: StepChunk) -> list[Effect]:
        now_ms, peers = self._step.now_ms, self._placement.others_up(chunk.owners)
        lag_ms = self._round_trips.lag_ms(chunk.owners[0], peers, needed=1)
        if now_ms >= chunk.timeout_at_ms or lag_ms > self._limits.replica_timeout_ms:
            return self._split(chunk)
        self._pending.reschedule(chunk, min(chunk.timeout_at_ms, now_ms + RECHECK_MS))
        return self._round_trips.probe(peers)

    def _split(self, chunk: StepChunk) -> list[Effect]:
        if chunk.answered:
            return []
        self._pending.drop(chunk)
        return self._complete(chunk, [None] * len(chunk.steps))

    def _complete(self, chunk: StepChunk, results: Sequence[Any]) -> list[Effect]:
        """Route the steps that have no response, and deliver the responses of the others."""
        effects: list[Effect] = []
        for index, step, result in zip(chunk.indexes, chunk.steps, results, strict=True):
            if type(result) in STEP_RESPONSES:
                effects += chunk.receive(index, result)
            else:
                effects += self._route(partial(chunk.receive, index), step, chunk.sent_at_ms + step.deadline_ms)
        return effects
