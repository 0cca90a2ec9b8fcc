"""The results of dispatching a request, which tell the pipeline how to obtain the reply."""

from collections.abc import Callable, Coroutine
from typing import Any, TypeAlias, final

from msgspec import Struct

from zdynamo.redis.commands import Plan
from zdynamo.redis.database.requests import Condition
from zdynamo.redis.replies import Reply


@final
class Conditional(Struct, frozen=True):
    """A plan for one key that runs only if the key is unchanged. Otherwise the reply is a null array."""

    plan: Plan
    condition: Condition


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
