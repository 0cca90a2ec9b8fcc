"""The shortcut for a *single* command: one that finds its key idle, and needs only one read or one native write.

Such a command is a batch of one that cannot have a conflict, so it needs no queue. It marks its key as busy in
`Context.queues`, and the jobs that arrive meanwhile wait for it as they would for any batch.
"""

from collections.abc import Callable
from time import perf_counter

from msgspec import Struct

from zdynamo.client.engine.outcomes import Outcome
from zdynamo.gateways.redis.commands import Operation, apply
from zdynamo.gateways.redis.commands.expiry import uses_clock
from zdynamo.gateways.redis.database.context import Context, time_for
from zdynamo.gateways.redis.database.failures import check_write_right, error_in, failure_of, report_bug
from zdynamo.gateways.redis.database.native import TYPED_WRITES, NativeWrite, native_write
from zdynamo.gateways.redis.database.requests import Target
from zdynamo.gateways.redis.replies import CommandError, Reply
from zdynamo.protocol.client import ConditionFailed, Mutated

OnResult = Callable[["Reply | CommandError"], None]


class Single(Struct):
    """One operation in the shortcut."""

    context: Context
    target: Target
    operation: Operation
    on_result: OnResult  # Called once, after `start` and within the timeout. It must not raise.
    native: NativeWrite | None = None  # None for a read.
    sent_at_s: float = 0.0  # Only for a write.

    def start(self) -> bool:
        """Send the request, or return False if the operation must use the key's queue. Raises: CommandError."""
        context, target = self.context, self.target
        if target in context.queues or uses_clock(self.operation.arguments):
            return False
        if self.operation.writes:
            if self.operation.arguments[0].lower() in TYPED_WRITES:  # After `WrongType`, it needs the queue.
                return False
            time_ms = context.clock.now_ms()
            native = self.native = native_write(target, (self.operation,), time_ms)
            if native is None or context.hot_keys.delay_ms(hash((target.bucket, target.key)), time_ms):
                return False
            check_write_right(context.client, target.token, target.bucket)
            self.sent_at_s = perf_counter()
            context.client.send(native.request, context.timeout_ms, self._on_outcome)
        else:
            context.client.send(target.read(), context.timeout_ms, self._on_outcome)
        context.queues[target] = None
        return True

    def _on_outcome(self, outcome: Outcome) -> None:
        context, target = self.context, self.target
        result: Reply | CommandError
        try:
            if self.native is None:
                target.version_in(outcome)
                state = context.cache.state_in(target, outcome)
                result = apply(self.operation, state, time_for(outcome, context.clock))[1]
            else:
                result = self._result_of_write(self.native, outcome)
        except CommandError as failure:
            result = failure
        except Exception as error:
            result = report_bug(error)
        if queue := context.queues.pop(target):
            context.queues[target] = queue
            queue.resume()
        self.on_result(result)

    def _result_of_write(self, native: NativeWrite, outcome: Outcome) -> "Reply | CommandError":
        if type(outcome) is Mutated:
            context, target, latency_ms = self.context, self.target, (perf_counter() - self.sent_at_s) * 1000
            context.hot_keys.record(hash((target.bucket, target.key)), latency_ms, context.clock.now_ms())
        elif type(outcome) is not ConditionFailed:
            return failure_of(error_in(outcome), self.target.bucket)
        return native.replies(outcome)[0]
