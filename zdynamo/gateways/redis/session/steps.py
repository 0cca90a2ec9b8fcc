"""The results of dispatching a request, which tell the pipeline how to obtain the reply."""

from collections.abc import Callable, Coroutine, Sequence
from itertools import islice
from typing import Any, TypeAlias, final

from msgspec import Struct

from zdynamo.gateways.redis.commands import Plan
from zdynamo.gateways.redis.database.requests import Conditions
from zdynamo.gateways.redis.replies import Reply


@final
class Conditional(Struct, frozen=True):
    """A plan that runs only if the watched keys are unchanged. Otherwise the reply is a null array."""

    plan: Plan
    conditions: Conditions


@final
class Barrier(Struct, frozen=True):
    """A command that runs after all earlier commands of its connection have finished, and before all later ones."""

    run: Callable[[], "Step | Coroutine[Any, Any, Step]"]
    writes: bool = False  # `run` itself may change data.


@final
class Hangup(Struct, frozen=True):
    """The last reply of a connection."""

    reply: Reply


Step: TypeAlias = "Reply | Plan | Conditional | Barrier | Hangup"


def join_plans(plans: Sequence[Plan], on_replies: Callable[[list[Reply]], Reply] = list) -> Plan:
    """Return one plan with the operations of all. Its reply is the result of `on_replies` for the plans' replies."""

    def combine(replies: Sequence[Reply]) -> Reply:
        remaining = iter(replies)
        return on_replies([each.combine(list(islice(remaining, len(each.operations)))) for each in plans])

    return Plan([operation for each in plans for operation in each.operations], combine)
