"""The commands that wait for held keys, and the decision to have an intent resolved.

An intent is resolved immediately if an older Hold waits for it (wound-wait), and otherwise once it is due. A
transaction therefore waits only for older ones or for the patience, so there is no deadlock, and the oldest finishes.

A waiting command has no receipt, and keeps its deadline and its share of the admission limits. It joins the proposal
that releases its key. It is also submitted again at each timeout, because another proposer may have released the key.

A key is *blocked* if its intent has outlasted a request to resolve it, as during an outage of the record's partition.
The commands of blocked keys are shed early, so that they leave most of the admission limits to other keys.

After a Release, the waiting single calls run first, and then the oldest Hold, all in the same write.
"""

from collections.abc import Callable
from functools import partial
from operator import attrgetter
from typing import Any, Protocol

from zdynamo.core.context import NodeContext, Service
from zdynamo.core.events import Effect
from zdynamo.core.linearizable.commands import Command
from zdynamo.core.linearizable.proposals import Proposal
from zdynamo.core.linearizable.steps import is_blocked, rank_of, record_in
from zdynamo.core.pending import Operation
from zdynamo.core.records.register import Intent
from zdynamo.core.timers import NEVER
from zdynamo.protocol.client import OutcomeUnknown, Overloaded, Refused
from zdynamo.protocol.cluster import NodeId
from zdynamo.protocol.peer import DataAnswer
from zdynamo.protocol.steps import Hold, TransactionRecord

RESOLVE_AGAIN_MS = 250  # The interval between requests to resolve the same intent.
BLOCKED_SHARE = 1 / 4  # Of each admission limit. It is low because the forwarding nodes count those commands too.
HELD = "a transaction has held the key until the deadline: retry, and run zdynamo status if this persists"


class Resolver(Protocol):
    """Completes the work of a coordinator. A call may be repeated while an earlier one is in progress."""

    def resolve(self, key: bytes, intent: Intent) -> list[Effect]:
        """Fence the attempt of an intent, and then release its storage key."""
        ...

    def conclude(self, key: bytes, record: TransactionRecord) -> list[Effect]:
        """Release the intents of the committed record under a storage key, and then finish it."""
        ...


class WaitQueue(Operation):
    """The commands that wait for one intent. It remains until the intent is due, even if they all give up."""

    answer_type = type(None)
    requests = 0  # The commands count individually.

    def __init__(self, key: bytes, intent: Intent, resolve_at_ms: int) -> None:
        super().__init__()
        self.held_key = key
        self.intent = intent
        self.resolve_at_ms = self.due_ms = resolve_at_ms
        self.is_resolving = False
        self.is_blocked = False
        self.commands: list[Command] = []


class Waiting(Service):
    """The wait queues of a proposer."""

    resolver: Resolver | None = None  # The node sets it, because a resolver sends steps to the proposer.

    def __init__(self, context: NodeContext, resume: Callable[[Command, DataAnswer | None], list[Effect]]) -> None:
        """Create empty queues. `resume` returns a command to the proposer, with a failure or for another proposal."""
        super().__init__(context)
        self._resume = resume
        self._continuations = context.continuations
        self.queues: dict[bytes, WaitQueue] = {}  # By storage key.

    def statistics(self) -> dict[str, int]:
        return {"transactions.waiting": sum(len(queue.commands) for queue in self.queues.values())}

    def since_ms(self) -> int:
        """Return the earliest time since which commands have been waiting for one key, or `NEVER`."""
        return min((queue.began_ms for queue in self.queues.values() if queue.commands), default=NEVER)

    def arrange(self, proposal: Proposal) -> bool:
        """Add the key's waiting commands to a batch, and order it. If all are blocked, queue them and return False."""
        intent = proposal.register.intent
        if intent and all(is_blocked(command, intent) for command in proposal.batch):
            self._add(proposal.key, intent, proposal.batch)
            proposal.batch = []
            return False
        if queue := self.queues.get(proposal.key):
            proposal.batch, queue.commands = queue.commands + proposal.batch, []
        proposal.batch.sort(key=attrgetter("rank"))
        return True

    def on_executed(self, proposal: Proposal) -> None:
        """Move the blocked commands of an executed batch to the key's queue."""
        intent = proposal.register.intent
        if intent is None:
            self._remove(proposal.key)
        elif blocked := [command for command in proposal.batch if command.response is None]:
            proposal.batch = [command for command in proposal.batch if command.response is not None]
            self._add(proposal.key, intent, blocked)

    def on_committed(self, proposal: Proposal, batch: list[Command]) -> None:
        """Have an unfinished record concluded if the sweep has rewritten it. Only now is it known to be committed."""
        register = proposal.register
        if not register.intent and any(command.is_rewrite for command in batch) and self.resolver:
            record = record_in(register)
            assert record, "only a record is due without an intent"
            self._continuations.add(
                partial(self.resolver.conclude, proposal.key, record),
                after=self._replica.votes.vote_fsync(proposal.key),
            )

    def _add(self, key: bytes, intent: Intent, commands: list[Command]) -> None:
        queue = self.queues.get(key)
        if queue is None or queue.intent.number != intent.number:
            since_ms = queue.began_ms if queue else self._step.now_ms
            commands = self._remove(key) + commands
            left_ms = min(intent.patience_ms, intent.due_ms - self._clock.wall_ms)  # Whatever the clocks say.
            queue = self.queues[key] = WaitQueue(key, intent, self._step.now_ms + left_ms)
            self._pending.add(queue, self)
            queue.began_ms = since_ms  # A busy key passes from one intent to the next.
        if queue.is_blocked and self._pending.exceeds(BLOCKED_SHARE, self._limits):
            commands = self._shed(commands)
        queue.commands += commands
        for command in commands:
            command.has_waited = True
        has_older = any(type(each.step) is Hold and each.rank < rank_of(intent) for each in commands)
        if not queue.is_resolving and (has_older or queue.resolve_at_ms <= self._step.now_ms):
            self._resolve(queue)
        self._pending.reschedule(queue, min([queue.due_ms, *(command.deadline_at_ms for command in commands)]))

    def _shed(self, commands: list[Command]) -> list[Command]:
        """Refuse commands after this step. Return those that must keep waiting, because they may have been applied."""
        for command in commands:
            if not command.may_be_applied:
                self._counters["requests.overloaded"] += 1
                self._continuations.add(partial(self._resume, command, Overloaded(command.request, RESOLVE_AGAIN_MS)))
        return [command for command in commands if command.may_be_applied]

    def _remove(self, key: bytes) -> list[Command]:
        queue = self.queues.pop(key, None)
        if queue is None:
            return []
        self._pending.drop(queue)
        return queue.commands

    def _resolve(self, queue: WaitQueue) -> None:
        """Call the resolver after this step, because its steps would otherwise interrupt a proposal."""
        queue.is_resolving = True
        queue.resolve_at_ms = queue.due_ms = self._step.now_ms + RESOLVE_AGAIN_MS
        for command in queue.commands:
            queue.due_ms = min(queue.due_ms, command.deadline_at_ms)
        if self.resolver:
            self._continuations.add(partial(self.resolver.resolve, queue.held_key, queue.intent))

    def on_timeout(self, queue: WaitQueue) -> list[Effect]:
        """Have an overdue intent resolved, fail the commands that have reached their deadlines, and retry the rest."""
        if self.queues.get(queue.held_key) is not queue:  # An earlier timeout of this step has replaced it.
            return []
        now_ms = self._step.now_ms
        commands, queue.commands = queue.commands, []
        if now_ms >= queue.resolve_at_ms:
            queue.is_blocked = queue.is_resolving
            if commands or not queue.is_resolving:
                self._resolve(queue)
            else:
                self._remove(queue.held_key)
        self._pending.reschedule(queue, queue.resolve_at_ms)
        effects: list[Effect] = []
        for command in commands:
            effects += self._resume(command, _failure(command) if command.deadline_at_ms <= now_ms else None)
        return effects

    def on_response(self, replica: NodeId, message: Any, queue: WaitQueue) -> list[Effect]:
        raise AssertionError("a queue waits for no peer")

    def on_failure(self, replica: NodeId, queue: WaitQueue, *, unavailable: bool = False) -> list[Effect]:
        raise AssertionError("a queue waits for no peer")


def _failure(command: Command) -> DataAnswer:
    if command.may_be_applied:
        return OutcomeUnknown(command.request, 1, 0, HELD)
    return Refused(command.request, HELD, retry=True)
